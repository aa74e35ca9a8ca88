"""Outages of a cluster with a tie-breaker, and the relay that makes its record distant."""
