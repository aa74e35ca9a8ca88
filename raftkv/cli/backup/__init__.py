"""`raftkv backup`, and `raftkv revert --prefix`. The mechanism is in `raftkv.backup`."""
