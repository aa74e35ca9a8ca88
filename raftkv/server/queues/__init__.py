"""Calls that wait for a lock, an election or a job, built with the transactions, watches and leases that clients use."""
