"""The commands that etcdctl has too, with its syntax, checks, output and exit codes.

An invalid flag has another exit code. docs/etcd-compatibility.md lists all differences.
"""
