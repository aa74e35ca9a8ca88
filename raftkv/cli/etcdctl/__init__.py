"""The commands that raftkv shares with etcdctl, with the same syntax, checks, output and exit codes.

One exception is the exit code for an invalid flag. docs/etcd-compatibility.md lists all differences.
"""
