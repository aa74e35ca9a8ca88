"""`raftkv cluster`, `demo` and `drill` (a failover test): the flags and the output for `raftkv.lab`."""
