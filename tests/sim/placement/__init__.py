"""Tier eight of the simulator: the leader and the voters find their places, and come to rest.

Both rules work over minutes, which whole nodes would make too expensive. Only the Raft cores, `Placement` and
`VoterWatch` are real here. Messages and saves take no time, so a distance is only a measurement.
`minority/test_placement.py` has the scripts with whole nodes.
"""
