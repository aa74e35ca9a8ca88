"""`raftkv serve`: reads flags from the command line, the environment and a file. `raftkv.startup` runs the node."""
