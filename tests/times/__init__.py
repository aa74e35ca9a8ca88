"""The wall time and CPU time of each test file, and the order of a parallel run that follows from them.

`.ci/run` writes `quick.tsv` and `long.tsv` to `.raftkv/times/`, and `make keep-times` copies them into this folder.
Outdated times cost only speed.
"""
