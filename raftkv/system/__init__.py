"""What raftkv needs from the operating system. These modules know nothing of Raft or of keys."""
