"""Tier nine of the simulator: the cluster survives every loss that its verdict allows.

    lasting faults of links, members and the record ─► rest ─► the leader's verdict ─► an allowed loss ─► a write
                                                                       green again ◄─ rest ◄─ everything heals ◄─┘

It runs the cores of tier eight. The verdict is that of the metrics: `VoterWatch.electorate`, from the profiles that have
reached the leader. The record and its probe are models. `tests/cli/diagnosis/test_doctor_verdict.py` has real ones, and
compares the metrics with the doctor.
"""
