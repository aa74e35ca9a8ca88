"""`raftkv cluster`, `demo` and `drill`: the flags and the output for `raftkv.lab`."""
