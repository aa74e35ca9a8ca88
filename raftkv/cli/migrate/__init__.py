"""`raftkv migrate`: copies the keys and users of a running etcd cluster, and then all later changes."""
