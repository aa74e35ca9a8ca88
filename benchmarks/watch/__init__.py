"""The latency of watch events, and the memory of many watchers."""
