"""The effects of the flags of `raftkv serve` on running nodes.

`test_every_flag.py` names the test of each flag. The other files have those tests that belong to no other topic.
"""
