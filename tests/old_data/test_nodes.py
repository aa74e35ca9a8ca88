"""Today's nodes serve the directories, snapshots and archives of every release.

docs/glossary.md explains *timeline*.
"""

import json
import sys

import pytest

import raftkv
from raftkv.cli.etcdctl.lease import renewed
from raftkv.version import CLUSTER_VERSION
from tests.backup import world
from tests.old_data.files import INITIAL_CLUSTER, PEER_URLS, data_at, digest, each_release, unpack
from tests.old_data.make import running, wait_until_stored
from tests.server.process import READY_LOG_LINE
from tests.versions.clusters import DEADLINE_S, wait_for_cluster_version
from tests.versions.contents import history_of
from tests.versions.test_member import applications, endpoint_of

pytestmark = pytest.mark.long


def start_cluster(servers, directory):
    """The stored peer URLs are the same in all tests, so the members listen elsewhere."""
    addresses = {name: f"127.0.0.1:{port}" for name, port in zip(PEER_URLS, servers.ports(3), strict=True)}
    dials = [f"--peer-dial={name}={address}" for name, address in addresses.items()]
    nodes = [
        servers.start(
            *("--name", name, "--initial-cluster", INITIAL_CLUSTER, "--initial-advertise-peer-urls", url),
            *("--listen-peer-urls", f"http://{addresses[name]}", *dials),
            data_dir=directory / name,
        )
        for name, url in PEER_URLS.items()
    ]
    for node in nodes:
        node.wait_for(READY_LOG_LINE)
    return nodes


def restored(servers, name, *words):
    done = world.raftkv(*words, "--data-dir", servers.directory / name, "--keep-revision", "--keep-leases")
    assert done.code == 0, done.err
    return data_at(servers.start(data_dir=servers.directory / name).ready().endpoint)


@each_release("keys")
@pytest.mark.parametrize("cluster", ["lagging", "never-run"])
def test_all_members_have_all_data_after_the_upgrade_and_after_a_crash(servers, tmp_path, release, cluster):
    expected = unpack(release, tmp_path, cluster)[cluster]

    for _ in range(2):
        nodes = start_cluster(servers, tmp_path / cluster)
        wait_for_cluster_version([node.endpoint for node in nodes], CLUSTER_VERSION)
        assert [data_at(node.endpoint) for node in nodes] == [expected] * 3
        with raftkv.connect(nodes[0].endpoint, timeout=DEADLINE_S) as kv:
            assert kv.put("new", "1").revision == expected["revision"] + 1
        expected = data_at(nodes[0].endpoint)
        for node in nodes:
            node.kill()


@each_release("keys")
def test_a_snapshot_is_restored_whole(servers, tmp_path, release):
    expected = unpack(release, tmp_path, "snapshot.db")["saved"]

    assert restored(servers, "restored", "snapshot", "restore", tmp_path / "snapshot.db") == expected


@each_release("keys")
def test_a_plain_restore_keeps_keys_and_history_repeats_no_revision_and_ends_the_leases(servers, tmp_path, release):
    expected = unpack(release, tmp_path, "snapshot.db")["saved"]
    saved_revision, data_dir = expected["revision"], servers.directory / "restored"

    assert world.raftkv("snapshot", "restore", tmp_path / "snapshot.db", "--data-dir", data_dir).code == 0

    endpoint = servers.start(data_dir=data_dir).ready().endpoint
    with raftkv.connect(endpoint, timeout=DEADLINE_S) as kv:
        history = history_of(kv, expected["compact_revision"] + 1, saved_revision)
        assert digest(kv.range(prefix="")) == expected["keys"]
        assert digest(kv.range(prefix="", revision=expected["compact_revision"])) == expected["oldest"]
        assert digest(event.item for event in history) == expected["history"]
        assert kv.put("counter", "new").revision > saved_revision + 10**9
        with pytest.raises(raftkv.Compacted):
            kv.get("counter", revision=saved_revision + 5)
        with pytest.raises(raftkv.Compacted), kv.watch("counter", revision=saved_revision + 5) as watch:
            watch.next(timeout=DEADLINE_S)
        assert set(map(str, kv.leases())) == expected["leases"].keys()
        assert {renewed(kv, lease, 0).TTL for lease in kv.leases()} == {0}


@each_release("archives")
@pytest.mark.parametrize("archive", ["plain", "encrypted"])
def test_an_archive_is_restored_whole(servers, tmp_path, release, archive):
    expected = unpack(release, tmp_path, archive, "key")["saved"]
    keys = ("--key-file", tmp_path / "key") if archive == "encrypted" else ()

    assert restored(servers, "restored", "backup", "restore", tmp_path / archive, *keys) == expected


@each_release("archives")
def test_a_backup_continues_its_archive_after_the_upgrade(servers, tmp_path, release):
    unpack(release, tmp_path, "lagging", "encrypted", "encrypted-work", "key")
    archive = (tmp_path / "encrypted", "--key-file", tmp_path / "key")
    endpoint = start_cluster(servers, tmp_path / "lagging")[0].endpoint
    flags = ("--work-dir", tmp_path / "encrypted-work", "--interval", "100ms")
    command = (sys.executable, "-m", "raftkv", "--endpoints", endpoint, "backup", "run", *archive, *flags)

    with running(*command), raftkv.connect(endpoint, timeout=DEADLINE_S) as kv:
        wait_until_stored([archive], kv.delete(prefix="user/").revision)

    assert restored(servers, "restored", "backup", "restore", *archive) == data_at(endpoint)
    assert len(json.loads(world.raftkv("backup", "status", *archive, "-w", "json").out)["timelines"]) == 1
    assert world.raftkv("backup", "verify", *archive).code == 0


@each_release("member")
def test_an_application_has_all_data_of_its_member(current_version, tmp_path, release):
    expected = unpack(release, tmp_path, "member")["member"]
    home = tmp_path / "member"

    with applications(current_version, [home]):
        assert data_at(endpoint_of(home)) == expected
