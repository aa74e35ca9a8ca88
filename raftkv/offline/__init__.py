"""Reads and changes the data directory of a stopped member, for the commands, the backup, and a node that starts."""
