"""`raftkv.testing`, as other projects use it in their tests."""

from __future__ import annotations

import subprocess
import sys

import pytest

import raftkv
import raftkv.testing

pytest_plugins = ["pytester"]

USING = """
import pytest
import raftkv

def test_a_key_can_be_put(raftkv_client: raftkv.Client) -> None:
    raftkv_client.put("k", "v")

def test_every_test_starts_with_an_empty_store(raftkv_client, raftkv_node) -> None:
    assert "k" not in raftkv_client
    assert raftkv_node.names == ("n1",)
    raftkv_client.put("k", "v")

@pytest.mark.asyncio
async def test_the_asyncio_client_has_an_empty_store_too(raftkv_async_client) -> None:
    assert await raftkv_async_client.count() == 0

@pytest.mark.parametrize("raftkv_namespace", ["shop/"])
@pytest.mark.asyncio
async def test_both_clients_can_have_a_namespace(raftkv_client, raftkv_async_client, raftkv_node) -> None:
    raftkv_client.put("k", "v")
    with raftkv_node.connect() as whole:
        assert "shop/k" in whole
    assert await raftkv_async_client.exists("k")
"""


@pytest.mark.long
def test_nodes_of_a_test_cluster_can_be_killed_cut_off_and_healed() -> None:
    with raftkv.testing.cluster(3) as c, c.connect() as kv:
        kv.put("k", "v")
        leader = c.leader
        c.kill(leader)
        assert kv.get("k", default=None).text == "v"  # type: ignore[union-attr]
        assert f"{leader}: killed" in repr(c)
        c.start(leader)

        alone, *others = c.names
        c.partition(alone, others)
        with c.connect(*others) as theirs:
            theirs.put("k", "2")
        c.heal()
        with c.connect(alone) as its:
            assert its.get("k", default=None).text == "2"  # type: ignore[union-attr]


@pytest.mark.long
def test_leader_never_returns_a_cut_off_node() -> None:
    with raftkv.testing.cluster(3) as c:
        for _ in range(3):
            old = c.leader
            rest = [name for name in c.names if name != old]
            c.partition(old, rest)
            assert c.leader in rest
            c.heal()


@pytest.mark.long
def test_breaking_nodes_without_naming_them_is_refused() -> None:
    with raftkv.testing.cluster(1) as c:
        for breaking in (c.kill, c.stop, c.pause, c.resume):
            with pytest.raises(raftkv.ConfigError, match=f"{breaking.__name__} needs the names of nodes: n1"):
                breaking()
        with pytest.raises(raftkv.testing.LabError, match="no node 'n2'"):
            c.kill("n2")
        assert c.leader == "n1"


@pytest.mark.long
def test_the_pytest_fixtures_give_each_test_an_empty_store(pytester: pytest.Pytester) -> None:
    pytester.makeconftest('pytest_plugins = ["raftkv.testing.fixtures"]')
    pytester.makepyfile(USING)

    pytester.runpytest_subprocess("-p", "no:cacheprovider").assert_outcomes(passed=4)


@pytest.mark.long
@pytest.mark.parametrize("module", ["lmdb"])
def test_raftkv_testing_names_the_missing_server_extra(module: str) -> None:
    program = f"""
import sys
sys.modules[{module!r}] = None
import raftkv.testing.fixtures
with raftkv.testing.cluster(1):
    pass
"""
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False, timeout=60)

    last = done.stderr.splitlines()[-1]
    assert last.startswith(
        "ModuleNotFoundError: raftkv.testing starts real nodes, which need the server extra: pip install"
    )


@pytest.mark.long
def test_a_test_cluster_ignores_the_variables_of_another_store(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("ALLOW_NONE_AUTHENTICATION", "no")
    monkeypatch.setenv("ETCD_ROOT_PASSWORD", "secret")

    with raftkv.testing.cluster(1) as cluster, cluster.connect() as kv:
        assert kv.count() == 0
