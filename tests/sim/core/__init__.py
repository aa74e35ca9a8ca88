"""Tier one of the simulator: Raft cores (`raftkv.raft.Raft`), and the node's code for proposals, reads, retries and
recovery.

The disk, the network and the state machine are simulated. They fail in every way in which real ones may fail. A run
executes so little code besides the core that a thousand runs take less than a minute.
"""
