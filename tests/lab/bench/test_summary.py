"""The versions of the servers in the summary of `raftkv bench`."""

from raftkv.lab.bench.summary import versions_text


def test_the_versions_of_a_mixed_cluster_are_listed_oldest_first():
    assert versions_text(["raftkv 0.10.0", "", "raftkv 0.9.0", "raftkv 0.10.0"]) == "raftkv 0.9.0, raftkv 0.10.0"


def test_servers_that_have_not_answered_have_an_unknown_version():
    assert versions_text(["", ""]) == "unknown version"
