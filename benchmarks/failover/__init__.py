"""Faults of one member of three: the outage when the leader fails, and the harm of a fault that lasts."""
