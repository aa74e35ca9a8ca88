"""Fuzzes raftkv's own parsers of input from the network, in one process and without sockets.

`targets.py` has a target for each family of parsers. A target takes any bytes, and fails if a parser raises anything
but its documented error, logs a bug, or disagrees with a second parser of the same format.

`make fuzz` runs each target for ten minutes under atheris, which mutates the inputs that reach new code.
`test_targets.py` runs each for a moment with seeded mutations, and with the inputs that have failed before.
"""
