"""One quick test of each main command, on a real node. The other files test the details."""

import json

import pytest

from raftkv import connect
from tests.server.process import servers_in


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with servers_in(tmp_path_factory.mktemp("node")) as servers:
        yield servers.start().ready().endpoint


@pytest.fixture
def words(raftkv, node):
    """Runs a command that must succeed, and returns the words that it prints."""

    def run(line, stdin=""):
        done = raftkv(f"--endpoints={node}", *line.split(), stdin=stdin.encode())
        assert done.code == 0, done.err
        return done.out.decode().split()

    return run


def test_a_key_is_written_read_listed_and_deleted(words):
    assert words("put plain/key value") == ["OK"]
    assert words("get plain/key") == ["plain/key", "value"]
    assert "plain/key" in words("ls plain/")
    assert words("del plain/ --prefix") == ["1"]


def test_a_transaction_applies_the_branch_that_its_comparison_chooses(words):
    assert words("txn", stdin='version("txn") = "0"\n\nput txn new\n\nput txn old\n\n')[0] == "SUCCESS"
    assert words("get txn --print-value-only") == ["new"]


def test_history_shows_an_earlier_value_and_revert_restores_it(words):
    revision = json.loads("".join(words("put mode blue -w json")))["header"]["revision"]
    words("put mode green")

    assert {'"blue"', '"green"'} <= set(words("history mode"))
    words(f"revert mode {revision}")
    assert words("get mode --print-value-only") == ["blue"]


def test_an_export_is_imported_again(words):
    words("put moved/key value")
    exported = " ".join(words("export moved/"))
    words("del moved/key")

    words("import -", stdin=exported)

    assert words("get moved/key --print-value-only") == ["value"]


def test_a_key_ends_with_its_revoked_lease(words):
    lease = words("lease grant 60")[1]
    words(f"put leased value --lease {lease}")

    words(f"lease revoke {lease}")

    assert words("get leased") == []


def test_a_command_runs_under_a_lock_that_is_free_afterwards(words):
    assert words("lock deploy echo held") == ["held"]
    assert words("get deploy/ --prefix") == []


def test_the_jobs_of_a_queue_are_listed(words, node):
    with connect(node) as kv:
        kv.queue("mails").put("hello", id="first")

    assert "first" in " ".join(words("queue list mails"))


def test_a_user_gets_a_role(words):
    for line in ("user add ann --no-password", "role add reader", "user grant-role ann reader"):
        words(line)

    assert "reader" in words("user get ann")


def test_members_and_their_status_are_listed(words, node):
    assert "started," in words("member list")
    assert words("endpoint status")[0] == f"{node},"


def test_a_saved_snapshot_is_restored(words, tmp_path):
    words(f"snapshot save {tmp_path}/saved.db")

    words(f"snapshot restore {tmp_path}/saved.db --data-dir {tmp_path}/restored")

    assert any((tmp_path / "restored").iterdir())


@pytest.mark.usefixtures("busy_host")
def test_the_doctor_examines_a_single_node(raftkv, node):
    done = raftkv(f"--endpoints={node}", "doctor", "-w", "json")

    assert json.loads(done.out)["findings"]


def test_a_new_secret_gets_a_second_line_and_retires_the_first(raftkv, tmp_path):
    file = tmp_path / "cluster.secret"
    raftkv("secret", "create", str(file))
    created = file.read_text()

    assert [raftkv("secret", step, str(file)).code for step in ("add", "retire")] == [0, 0]
    assert len(file.read_text()) == len(created)
    assert file.read_text() != created
