"""`raftkv bench` on real nodes of raftkv and etcd.

Evictable keys are those that a full store may delete. docs/glossary.md explains *namespace*. `production` runs three
members with TLS and users, called a *site*.
"""

import asyncio
import json
import os
import re
import shlex
import signal
import subprocess
import sys
import time
from contextlib import aclosing, contextmanager

import pytest

from raftkv import Limits, connect
from raftkv.lab.bench.observer import STRAGGLER_S, Observer
from raftkv.lab.bench.target import Metrics, Target
from raftkv.lab.bench.workloads import WORKLOADS
from raftkv.lab.cluster import SERVE, LocalCluster
from raftkv.pb import rpc_pb2
from raftkv.pb.evictable import EVICTABLE_LEASES
from raftkv.system.process import family_of
from tests.client.in_namespace import USER, add_namespace_user
from tests.needs import require
from tests.rigs.delay import listeners, relaying
from tests.rigs.production import production
from tests.state.auth.signing_in import PASSWORD
from tests.support import PROGRAM_S, WAIT_S, wait_for
from tests.versions.clusters import ask

pytestmark = pytest.mark.long

SMALL = ("bench", "--keys=100", "--callers=6", "--processes=1", "--duration=300ms")
SYSTEMS = ("raftkv", "etcd")
QUOTA = f"--quota-backend-bytes={32 << 20}"
SHIPPED = ("--limit-history", "--auto-compaction-retention=24h")
FLOOD = ("--workload=put", "--keys=10", "--value-size=33KB", "--duration=1m", "--batch", "--yes")


@contextmanager
def store(system="raftkv", *flags, nodes=1):
    if system == "etcd":
        require("etcd")
    command = ["etcd"] if system == "etcd" else SERVE
    with LocalCluster.temporary(nodes=nodes, proxy=False, command=command, flags=flags) as cluster:
        cluster.up()
        with connect(list(cluster.endpoints.values()), timeout=WAIT_S) as kv:
            yield cluster, kv


@pytest.fixture(scope="module")
def node():
    with store() as cluster_and_client:
        yield cluster_and_client


@pytest.fixture
def kv(node):
    _, kv = node
    kv.delete(prefix="")
    return kv


def at(kv):
    return f"--endpoints={','.join(kv.endpoints)}"


@pytest.fixture
def measure(raftkv):
    def run(*flags):
        done = raftkv(*SMALL, "-w=json", *flags)
        assert done.code == 0, done.err
        return json.loads(done.out)

    return run


def wait_for_writes(kv, count=5):
    revision = kv.status().revision
    wait_for(lambda: kv.status().revision >= revision + count)


@contextmanager
def running(kv, *flags):
    """Yield the process of a long run when it makes calls."""
    command = [sys.executable, "-m", "raftkv", *SMALL, at(kv), "--duration=2m", "--rate=100", "-w=json", *flags]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
        try:
            wait_for_writes(kv)
            yield process
        finally:
            process.kill()


def interrupted(process, number=signal.SIGINT):
    process.send_signal(number)
    out, err = process.communicate(timeout=WAIT_S)
    assert (process.returncode, "Traceback" in err) == (130, False), err
    return json.loads(out)


def removal_in(text):
    return shlex.split(re.findall(r"with: raftkv (.*)", text)[0])


# Figures


@pytest.mark.parametrize("workload", WORKLOADS)
def test_a_workload_gets_right_answers_and_leaves_no_key(kv, measure, workload):
    result = measure(at(kv), "--workload", workload)

    assert list(result["calls"]) == [*WORKLOADS[workload].percents, "all"]
    assert (result["errors"], result["stopped_early"], result["leader_changes"]) == ({}, "", [])
    assert kv.count(prefix="") == 0


@pytest.mark.parametrize("batch", [False, True])
def test_the_puts_of_all_processes_equal_the_new_revisions(kv, measure, batch):
    before = kv.status().revision

    result = measure(at(kv), "--workload=put", "--processes=2", f"--batch={batch}")

    puts = kv.status().revision - before - 2  # The keys are written and removed in one revision each.
    assert result["calls"]["put"]["count"] == sum(one["calls"]["count"] for one in result["timeline"]) == puts
    assert result["batched"] is batch


def test_a_pause_of_the_server_shows_in_the_percentiles_of_one_caller(node, kv):
    cluster, _ = node
    with running(kv, "--workload=put", "--callers=1", "--command-timeout=1m") as process:
        cluster.pause("n1")
        time.sleep(1)
        cluster.resume("n1")
        wait_for_writes(kv, 110)

        puts = interrupted(process)["calls"]["put"]

    assert puts["count"] > 100  # The one call in flight is therefore above the p99.
    assert puts["p99_ms"] > 500


def test_the_wait_for_the_last_answers_counts_as_latency_but_not_as_duration(node, kv):
    cluster, _ = node
    with running(kv, "--rate=0", "--duration=3s", "--command-timeout=1m") as process:
        cluster.pause("n1")
        time.sleep(5)
        cluster.resume("n1")

        result = json.loads(process.communicate(timeout=WAIT_S)[0])

    assert result["seconds"] <= 3.75 < result["calls"]["all"]["longest_ms"] / 1000


@pytest.mark.parametrize(
    ("callers", "processes"),
    [(1, 1), (64, 2), pytest.param(10_000, 1, marks=[pytest.mark.before_release, pytest.mark.alone])],
)
def test_the_rate_is_that_of_the_new_revisions_or_the_run_is_too_short(kv, measure, callers, processes):
    before = kv.status().revision
    flags = (f"--callers={callers}", f"--processes={processes}", "--duration=1s", "--command-timeout=1m")

    result = measure(at(kv), "--workload=put", *flags)

    share = result["calls"]["put"]["per_s"] * result["seconds"] / (kv.status().revision - before - 2)
    assert result["seconds"] >= 1
    assert share < 1.01
    assert share > 0.9 or "too short" in result["warnings"][0]


def test_a_distant_endpoint_keeps_its_share_and_its_late_answers_add_no_period(kv, measure):
    (near,) = kv.endpoints
    with listeners(1) as (listener,), relaying({listener: int(near.rpartition(":")[2])}, 0.2):
        far = f"127.0.0.1:{listener.getsockname()[1]}"
        with connect(far, timeout=WAIT_S) as through_relay:
            through_relay.status()

        result = measure(f"--endpoints={near},{far}", "--workload=get", "--callers=2", "--rate=40", "--duration=1s")

    calls = result["calls_by_endpoint"]
    assert (calls[far] > 0, calls[near] <= 20 or "silent" in " ".join(result["warnings"])) == (True, True)
    assert result["calls"]["get"]["p99_ms"] > 300  # Calls have waited for the only caller of their endpoint.
    assert result["timeline"][-1]["at_s"] < result["seconds"]


async def test_a_client_of_a_run_does_not_search_for_a_nearer_member(kv):
    (near,) = kv.endpoints
    patient = Limits(stall_s=WAIT_S, connect_timeout_s=WAIT_S)
    with listeners(1) as (listener,), relaying({listener: int(near.rpartition(":")[2])}, 0.03):
        far = f"127.0.0.1:{listener.getsockname()[1]}"
        async with Target((far, near), WAIT_S).client(0, patient) as client:
            await client._sender.engine().connect_to_first()

            for _ in range(170):  # A search would have moved it after about 4 s.
                await client.get("a")

            assert client._sender.engine().address == far


async def test_a_hung_endpoint_is_waited_for_only_once(kv, monkeypatch):
    (healthy,) = kv.endpoints
    with listeners(1) as (listener,):
        hung = f"127.0.0.1:{listener.getsockname()[1]}"
        async with aclosing(Observer(Target((hung, healthy), 3 * WAIT_S), {})) as observer:
            await observer.refresh()
            monkeypatch.setattr("raftkv.lab.bench.observer.STRAGGLER_S", 3 * WAIT_S)

            await asyncio.wait_for(observer.refresh(), WAIT_S)

            assert observer.connected_endpoints() == {healthy}


def test_an_endpoint_without_calls_is_named(kv, measure, dead_endpoint):
    result = measure(f"{at(kv)},{dead_endpoint}")

    assert [one for one in result["warnings"] if "no calls" in one] == [f"{dead_endpoint} got no calls"]


def test_the_report_is_written_although_the_output_is_closed(kv, tmp_path):
    with running(kv, f"--report={tmp_path}/report.html") as process:
        process.stdout.close()
        process.terminate()
        process.wait(WAIT_S)

    assert "<svg" in (tmp_path / "report.html").read_text()


def test_a_pause_of_the_generator_is_not_blamed_on_the_store(kv):
    with running(kv, "--callers=1000") as process:
        (worker,) = (one for one in family_of(process.pid) if one.pid != process.pid)
        worker.send(signal.SIGSTOP)
        time.sleep(0.3)
        worker.send(signal.SIGCONT)
        wait_for_writes(kv, 30)

        assert interrupted(process)["generator"]["was_limit"]


@pytest.mark.parametrize("system", SYSTEMS)
def test_a_run_continues_through_a_failover_and_marks_it(system, tmp_path):
    report = tmp_path / "report.html"
    with store(system, nodes=3) as (cluster, kv), running(kv, f"--report={report}", "--callers=60") as process:
        old = cluster.wait_for_leader()
        killed_at = time.monotonic()
        cluster.kill(old)
        new = cluster.wait_for_leader(other_than=old)
        wait_for_writes(kv, 100 + 50 * (time.monotonic() - killed_at))  # Overdue puts, and those of 2 s more.

        result = interrupted(process)

        assert new in [change["leader"] for change in result["leader_changes"]]
        assert f"{cluster.endpoint(old)} failed or was silent" in " ".join(result["warnings"])
        assert f"new leader {new}" in report.read_text()
        assert (result["calls"]["all"]["wrong"], kv.count(prefix="")) == (0, 0)


@pytest.mark.parametrize(
    ("words", "text"), [(SMALL, "did not answer"), (("check", "perf", "--duration=200ms"), "Throughput")]
)
def test_a_run_does_not_wait_for_the_timeout_of_a_dead_endpoint(kv, dead_endpoint, words, text):
    flags = (f"--endpoints={dead_endpoint},{kv.endpoints[0]}", "--command-timeout=1h")

    done = subprocess.run(
        [sys.executable, "-m", "raftkv", *words, *flags], capture_output=True, text=True, timeout=WAIT_S, check=False
    )

    assert text in done.stdout + done.stderr


def test_the_limit_is_awaited_while_no_endpoint_has_reported_one(node, kv):
    cluster, _ = node

    async def knows_limit():
        async with aclosing(Observer(Target(kv.endpoints, WAIT_S), {})) as observer:
            refreshing = asyncio.create_task(observer.refresh())
            await asyncio.sleep(1.5 * STRAGGLER_S)
            cluster.resume("n1")
            await refreshing
            return observer.knows_limit

    cluster.pause("n1")

    assert asyncio.run(knows_limit())


def test_wrong_answers_fail_the_run(kv):
    with running(kv, "--workload=d", "--keys=1", "--rate=500") as process:
        kv.delete(prefix="raftkv-bench/")
        wait_for_writes(kv, 10)

        process.terminate()
        out, err = process.communicate(timeout=WAIT_S)

    assert list(json.loads(out)["errors"]) == ["wrong: a key is missing"]
    assert (process.returncode, err.endswith("answers were wrong\n")) == (1, True)


# Comparisons


def test_a_result_of_etcd_stands_beside_this_one_and_its_text_stays_text(kv, etcd, raftkv, measure, tmp_path):
    saved, report = tmp_path / "<b>.json", tmp_path / "report.html"
    theirs = measure("--endpoints", etcd.endpoint, "--workload=e", "--batch", "--yes")
    odd = {"errors": {"<b>\x1b": 1}, "warnings": ["<b>\x1b"], "leader_changes": [{"at_s": 0, "leader": "<b>"}]}
    saved.write_text(json.dumps(theirs | odd), encoding="utf-16")

    done = raftkv(*SMALL, at(kv), "--workload=e", "--callers=2", f"--compare={saved}", f"--report={report}")

    assert (theirs["batched"], theirs["errors"]) == (False, {})
    assert re.search(rb"(?ms)^raftkv \d.*^etcd 3.*^scan +this run .*^scan +<b>.json ", done.out)
    assert b"warning: the settings differ: callers is 2, was 6\n" in done.err
    assert b"\x1b" not in done.out + done.err
    assert report.read_text().count('<g class="saved">') == 3
    assert not re.search("<b>|<script|src=|href=|url[(]", report.read_text())


@pytest.mark.parametrize(("added", "size"), [({"members": 3}, "3 members"), ({}, "unknown size")], ids=["new", "0.9"])
def test_a_comparison_names_both_clusters_and_warns_of_another_size(kv, raftkv, measure, tmp_path, added, size):
    saved = measure(at(kv))
    del saved["members"], saved["calls_by_endpoint"]
    (tmp_path / "old.json").write_text(json.dumps(saved | added))

    done = raftkv(*SMALL, at(kv), f"--compare={tmp_path}/old.json", f"--report={tmp_path}/report.html")

    for text in (done.out.decode(), (tmp_path / "report.html").read_text()):
        assert re.findall(f"a cluster of (.*?) at {kv.endpoints[0]}", text) == ["1 member", size]
    assert re.findall(b"differ: (.*)", done.err) == ([b"members is 1, was 3"] if added else [])


def test_equal_settings_cause_no_warning(kv, raftkv, measure, tmp_path):
    (tmp_path / "old.json").write_text(json.dumps(measure(at(kv))))

    done = raftkv(*SMALL, at(kv), f"--compare={tmp_path}/old.json")

    assert (done.code, b"differ" in done.err) == (0, False)


@pytest.mark.parametrize(
    ("flag", "text"),
    [
        ("--workload=g", "get, put, a, b"),
        ("--processes=7", "at most --callers"),
        ("--value-size=big", "4KB"),
        ("--value-size=1GB", "up to 64MB"),
        ("--report=missing/a.html", "writable directory"),
        ("--report=other.json", "FILE.html"),
        ("--compare=other.json", "version is missing"),
    ],
)
def test_a_wrong_flag_is_refused_before_any_call(raftkv, dead_endpoint, tmp_path, monkeypatch, flag, text):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "other.json").write_text("{}")

    (line,) = raftkv(*SMALL, "--endpoints", dead_endpoint, flag).err.decode().splitlines()

    assert text in line


# Beside an application


@pytest.mark.parametrize("key", ["app", "raftkv-bench0", "shop/a"])
@pytest.mark.parametrize("flags", [[], ["--namespace=shop/"]])
def test_full_speed_beside_other_keys_needs_a_confirmation(kv, raftkv, key, flags):
    revision = kv.put(key, "x").revision

    done = raftkv(*SMALL, at(kv), *flags)

    assert (done.code, b"--yes" in done.err, kv.status().revision) == (1, True, revision)
    assert f"a cluster of 1 member at {kv.endpoints[0]}" in done.err.decode()


@pytest.mark.parametrize("flag", ["--yes", "--rate=50"])
def test_a_confirmed_or_limited_run_leaves_other_keys_and_their_history(kv, measure, flag):
    revision = kv.put("app", "old").revision
    kv.put_many(dict.fromkeys(["app", "raftkv-bench/notes", "raftkv-bench0"], "new"))
    before = list(kv.range(prefix=""))

    measure(at(kv), flag, "--keys=4100")

    assert (list(kv.range(prefix="")), kv.get("app", revision=revision).text) == (before, "old")


@pytest.mark.parametrize(("number", "flag"), [(signal.SIGINT, "--rate=0"), (signal.SIGTERM, "--processes=2")])
def test_an_interrupted_run_prints_its_result_and_removes_its_keys(kv, number, flag):
    with running(kv, flag) as process:
        result = interrupted(process, number)

    assert (result["stopped_early"], kv.count(prefix="")) == ("it was interrupted", 0)


def test_a_run_that_is_interrupted_while_it_writes_its_keys_removes_them(kv):
    with running(kv, "--keys=300000") as process:
        process.terminate()

        assert (process.communicate(timeout=WAIT_S)[0], process.returncode, kv.count(prefix="")) == ("", 130, 0)


def test_a_killed_run_leaves_no_process_and_only_keys_that_the_printed_command_removes(kv, raftkv):
    namespace = "--namespace=it's mine/"
    with running(kv, "--processes=2", namespace) as process:
        family = family_of(process.pid)
        process.kill()
        (told,) = process.communicate(timeout=WAIT_S)[1].splitlines()
        wait_for(lambda: not any(one.alive for one in family))

    later = raftkv(*SMALL, at(kv), namespace)
    kv.put("it's mine/raftkv-bench/000000000000/a", "of another run")

    assert (later.code, removal_in(later.err.decode())) == (0, removal_in(told))
    assert (raftkv(*removal_in(told)).out, kv.count(prefix="")) == (b"100\n", 1)


def test_a_run_whose_store_is_gone_prints_its_result_and_how_to_remove_its_keys():
    with store() as (cluster, kv), running(kv, "--command-timeout=2s") as process:
        cluster.kill("n1")

        process.terminate()
        out, err = process.communicate(timeout=WAIT_S)

    assert (process.returncode, "Error: keys might be left" in err) == (1, True)
    assert json.loads(out)["calls"]["all"]["per_s"] > 0


def test_a_user_with_one_prefix_measures_the_production_installation(raftkv, measure):
    with production(history=200) as site:
        _, *flags = site.etcdctl("shop")

        refused = raftkv(*SMALL, *flags)
        unconfirmed = raftkv(*SMALL, *flags, "--namespace=shop/")
        result = measure(*flags, "--namespace=shop/", "--workload=e", "--yes")
        check = raftkv(*flags, "--namespace=shop/", "check", "perf", "--duration=200ms")

        assert raftkv(*flags, "get", "--prefix", "shop/").out == b""
    assert (b"--namespace" in refused.err, b"--yes" in unconfirmed.err) == (True, True)
    assert b"raftkv-bench/; grant that, or else" in refused.err
    assert (result["members"], any(result["calls_by_endpoint"].values())) == (3, True)
    assert (result["tls"], result["errors"]) == (True, {})
    assert [server["name"] for server in result["servers"]] == ["n1", "n2", "n3"]
    assert (b"Throughput" in check.out, b"ERROR" in check.out) == (True, False)


def test_a_user_with_one_prefix_measures_etcd_and_no_password_is_printed(raftkv):
    password = PASSWORD.format(name=USER)
    with store("etcd") as (_, kv):
        add_namespace_user(kv.endpoints[0])

        done = raftkv(*SMALL, at(kv), f"--user={USER}:{password}", "--namespace=shop/", "--yes")

    assert (done.code, done.out[:7]) == (0, b"etcd 3.")
    assert password.encode() not in done.out + done.err


@pytest.mark.parametrize(
    ("server", "flags", "reason"),
    [
        (["etcd"], ["--space=1GB"], "70 %"),
        (["raftkv"], [], "half of the room"),
        (["raftkv", "--limit-history"], [], "10 %"),
        (["raftkv", *SHIPPED], [], "half of the room"),
        (["raftkv", *SHIPPED], ["--space=1GB"], "70 %"),
    ],
)
def test_a_run_stops_before_its_history_causes_an_alarm_or_a_compaction(measure, raftkv, server, flags, reason):
    with store(*server, QUOTA) as (_, kv):
        revision = kv.put("app", "old").revision
        kv.put("app", "new")

        result = measure(at(kv), *FLOOD, *flags)
        wait_for(lambda: kv.status().db_size_in_use > 33_000 * result["calls"]["put"]["count"])
        too_large = raftkv(*SMALL, at(kv), *FLOOD, *flags, "--keys=400")

        assert (reason in result["stopped_early"], result["errors"]) == (True, {})
        assert (too_large.code, b"this run may write" in too_large.err) == (1, True)
        assert (kv.maintenance.alarms(), kv.get("app", revision=revision).text, kv.count(prefix="")) == ((), "old", 1)


@pytest.mark.parametrize("system", SYSTEMS)
def test_check_perf_ends_early_only_if_it_could_fill_the_store(raftkv, system):
    with store(system, QUOTA) as (_, kv):
        small = raftkv(at(kv), "check", "perf", "--duration=200ms")
        large = raftkv(at(kv), "check", "perf", "--load=xl")

        assert [b"free space" in one.err for one in (small, large)] == [False, True]
        assert (b"PASS" in large.out, b"INCOMPLETE" in small.out) == (False, False)
        assert (large.code, large.out.split()[-1]) in ((0, b"INCOMPLETE"), (1, b"FAIL"))
        assert (b"Throughput" in large.out, kv.maintenance.alarms(), kv.count(prefix="")) == (True, (), 0)


@pytest.mark.parametrize(("flags", "count", "share"), [(SHIPPED, 481, b"89 %"), (["--limit-history"], 45, b"10 %")])
def test_check_perf_warns_that_it_displaces_history_and_gives_its_verdict(raftkv, flags, count, share):
    with store("raftkv", *flags, QUOTA) as (_, kv):
        line = (at(kv), "check", "perf", "--duration=1s")
        kv.put("app", "")
        assert b"history" not in raftkv(*line).err
        for _ in range(count):
            kv.put("app", bytes(60_000))
        wait_for(lambda: kv.status().db_size_in_use > count * 61_440)

        done = raftkv(*line)

        assert (share in done.err, b"ended" in done.err) == (True, False)
        assert done.out.split()[-1] in (b"PASS", b"FAIL")


def test_a_retention_of_revisions_causes_a_warning_but_no_question(raftkv):
    warning = b"keeps its last 1,000 revisions"
    with store("raftkv", "--auto-compaction-mode=revision", "--auto-compaction-retention=1000") as (_, kv):
        line = (*SMALL, at(kv), "--rate=50")
        assert warning not in raftkv(*line).err
        kv.put("app", "")

        keyboard, terminal = os.openpty()
        with open(keyboard, "wb", buffering=0) as keys, open(terminal, "rb") as stdin:
            keys.write(b"n\n")
            command = [sys.executable, "-m", "raftkv", *line]
            typed = subprocess.run(command, stdin=stdin, capture_output=True, timeout=PROGRAM_S, check=False)
        assert (typed.returncode, warning in typed.stderr) == (0, True)

        scripted, at_full_speed = raftkv(*line), raftkv(*line, "--rate=0")
        assert (scripted.code, warning in scripted.err, at_full_speed.code) == (0, True, 1)
        assert warning in raftkv(at(kv), "check", "perf", "--duration=100ms").err


def test_runs_in_a_row_do_not_spend_the_same_room(raftkv):
    with store("raftkv", "--limit-history", QUOTA) as (_, kv):
        revision = kv.put("app", "old").revision
        kv.put("app", "new")

        codes = [raftkv(*SMALL, at(kv), *FLOOD, "--keys=30").code for _ in range(2)]

        assert (codes, kv.get("app", revision=revision).text) == ([0, 1], "old")


@pytest.mark.parametrize(
    ("quota_mb", "size"),
    [(32, ["--keys=1600", "--rate=80", "--duration=1s"]), pytest.param(200, [], marks=pytest.mark.before_release)],
)
def test_the_line_of_the_production_guide_displaces_old_history_only_with_consent(raftkv, quota_mb, size):
    with store("raftkv", *SHIPPED, f"--quota-backend-bytes={quota_mb}MB") as (_, kv):
        revisions = [kv.put("app", bytes(60_000)).revision for _ in range(int(0.88 * quota_mb * 2**20 / 61_440))]
        line = ("bench", at(kv), "--rate=500", "-w=json", *size)

        unbounded, unconfirmed = raftkv(*line, "--yes"), raftkv(*line, "--space=100MB")
        assert (b"--space 100MB" in unbounded.err, b"--yes" in unconfirmed.err) == (True, True)
        assert kv.status().revision == revisions[-1]
        done = raftkv(*line, "--space=100MB", "--yes")

        assert all(b"displaces up to 100MiB" in one.err for one in (unconfirmed, done))
        assert (done.code, json.loads(done.out)["stopped_early"], kv.maintenance.alarms()) == (0, "", ())
        assert kv.get("app", revision=revisions[len(revisions) // 4]) is not None


def test_a_run_that_may_displace_history_evicts_no_keys(measure, raftkv):
    with store("raftkv", *SHIPPED, QUOTA) as (cluster, kv):
        lease = EVICTABLE_LEASES[0]
        ask(
            cluster.endpoint("n1"),
            "Lease/LeaseGrant",
            rpc_pb2.LeaseGrantRequest(ID=lease, TTL=600),
            rpc_pb2.LeaseGrantResponse,
        )
        for number in range(410):
            kv.put(f"cache/{number}", bytes(60_000), lease=lease)

        result = measure(at(kv), *FLOOD, "--workload=d", "--space=1GB")
        check = raftkv(at(kv), "check", "perf", "--load=l")

        assert b"might evict keys." in check.err
        assert ("might evict keys" in result["stopped_early"], kv.count(prefix="cache/")) == (True, 410)
        assert b"free space" in raftkv(at(kv), "check", "perf", "--load=l", "--yes").err


def test_a_run_stops_when_an_application_fills_the_store():
    with store("raftkv", QUOTA) as (_, kv), running(kv) as process:
        for _ in range(23):
            kv.put("app", bytes(1 << 20))

        out, _ = process.communicate(timeout=WAIT_S)

    assert json.loads(out)["stopped_early"].startswith("the database has grown to")


def test_without_metrics_the_quota_comes_from_the_status_or_the_user(kv, etcd, raftkv, monkeypatch):
    monkeypatch.setattr(Target, "read_metrics", lambda *_: Metrics())
    at_etcd = ("--endpoints", etcd.endpoint, "--yes")
    has_quota = b"dbSizeQuota" in raftkv(*at_etcd[:2], "endpoint", "status", "-w=json").out  # Since etcd 3.6.

    assert raftkv(*SMALL, at(kv)).code == 0
    assert (b"--space 200MB" in raftkv(*SMALL, *at_etcd).err) is not has_quota
    assert raftkv(*SMALL, *at_etcd, "--space=10MB").code == 0
