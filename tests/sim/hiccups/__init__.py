"""Tier six of the simulator: a hiccup is a delay, never an error.

It runs whole nodes with their default timeouts, on the hardware of tier four. Within two seconds, any members pause,
their disks stall, their links drop packets, or the leadership is moved. Clients at every member never repeat a call.
No call may fail, and no watch, lease, waiting lock or campaign may end.
"""
