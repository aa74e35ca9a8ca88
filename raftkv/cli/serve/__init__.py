"""`raftkv serve`: reads flags from the command line, the environment and a file, and runs a node until a signal."""
