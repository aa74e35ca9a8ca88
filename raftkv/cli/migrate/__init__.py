"""Copies a running cluster to another one, and then all later changes: `raftkv migrate`, and the work of `make-mirror`."""
