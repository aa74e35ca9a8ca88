"""Test that the last release of raftkv works with the current version.

The tests run nodes of both versions in one cluster, use clients of one version with nodes of the other, and open data
that a release has left behind. `releases.py` names the release, and takes its code from the history of this
repository. The files in `programs/` are users' programs, which the tests run with either version.
"""
