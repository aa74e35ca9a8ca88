"""Tier five of the simulator: keys and leases end on time, across stops, hangs, elections and wrong clocks.

It runs whole nodes on the hardware of tier four. `tests.lifetimes` has the two bounds that it checks.
"""
