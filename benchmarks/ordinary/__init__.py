"""Loads of an ordinary day, in which requests rarely share a batch.

`workers` measures a few blocking processes, and `steady` a moderate rate from etcd's clients. Both also report what a
call costs the cluster (`costs`), because counts depend on the host much less than times do. `zones` delays the links
between the members.
"""
