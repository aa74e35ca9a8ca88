"""Tier ten: renewals of leases while one state machine, or all of them, are slow.

`owners` grant, renew and lose leases at random members, `run` adds backlogs, large batches, elections, snapshots, evictions and changes
of permissions, `shapes` adds txns that change their cost, and `promises` has the checks.
"""
