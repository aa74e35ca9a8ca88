"""Mixes of requests from etcd's Go client, on a production installation. The Go program is in load/."""
