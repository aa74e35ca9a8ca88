"""The table that leads from python-etcd3's calls to ours."""

import ast

import pytest

import raftkv.testing
from tests.docs.page import ROOT, Page


@pytest.mark.long
def test_each_replacement_for_a_call_of_python_etcd3_returns_the_printed_result():
    _, *rows = ([cell.strip("`") for cell in cells] for _, cells in Page(ROOT / "docs/python-etcd3.md").table_rows)
    names = {"raftkv": raftkv}
    assert rows

    with raftkv.testing.cluster(1) as cluster:
        for _, call, result in rows:
            if result:
                assert eval(call, names) == ast.literal_eval(result), call
            else:
                exec(call.replace("127.0.0.1:2379", cluster.endpoints[0]), names)
