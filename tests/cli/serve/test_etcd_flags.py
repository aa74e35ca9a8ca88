"""Every flag of etcd has an effect, or is reported as having none."""

from __future__ import annotations

import re
import subprocess

import pytest

from raftkv.cli.serve.command import serve
from raftkv.cli.serve.etcd_flags import FLAG_BY_NAME, FLAGS, GATES, Given, check_flags
from raftkv.errors import ConfigError
from tests.needs import needs

ETCD_3_4_TO_3_6 = """
name data-dir wal-dir snapshot-count heartbeat-interval election-timeout initial-election-tick-advance listen-peer-urls listen-client-urls
listen-client-http-urls max-snapshots max-wals quota-backend-bytes backend-bbolt-freelist-type backend-batch-interval backend-batch-limit
max-txn-ops max-request-bytes max-concurrent-streams enable-grpc-gateway grpc-keepalive-min-time grpc-keepalive-interval
grpc-keepalive-timeout socket-reuse-port socket-reuse-address raft-read-timeout raft-write-timeout initial-advertise-peer-urls
initial-cluster initial-cluster-state initial-cluster-token advertise-client-urls discovery discovery-fallback discovery-proxy discovery-srv
discovery-srv-name discovery-token discovery-endpoints discovery-dial-timeout discovery-request-timeout discovery-keepalive-time
discovery-keepalive-timeout discovery-insecure-transport discovery-insecure-skip-tls-verify discovery-cert discovery-key discovery-cacert
discovery-user discovery-password strict-reconfig-check pre-vote auto-compaction-retention auto-compaction-mode enable-v2 v2-deprecation
cert-file key-file client-cert-auth client-cert-file client-key-file client-crl-file client-cert-allowed-hostname trusted-ca-file auto-tls
peer-cert-file peer-key-file peer-client-cert-auth peer-trusted-ca-file peer-cert-allowed-cn peer-cert-allowed-hostname peer-auto-tls
peer-client-cert-file peer-client-key-file self-signed-cert-validity peer-crl-file cipher-suites cors host-whitelist tls-min-version
tls-max-version auth-token bcrypt-cost auth-token-ttl enable-pprof metrics listen-metrics-urls logger log-outputs log-level log-format
enable-log-rotation log-rotation-config-json debug log-package-levels proxy proxy-failure-wait proxy-refresh-interval proxy-dial-timeout
proxy-write-timeout proxy-read-timeout force-new-cluster unsafe-no-fsync config-file version feature-gates corrupt-check-time
compact-hash-check-time compaction-batch-limit compaction-sleep-interval watch-progress-notify-interval downgrade-check-time
warning-apply-duration warning-unary-request-duration memory-mlock bootstrap-defrag-threshold-megabytes max-learners
snapshot-catchup-entries enable-distributed-tracing distributed-tracing-address distributed-tracing-service-name
distributed-tracing-instance-id distributed-tracing-sampling-rate peer-skip-client-san-verification
experimental-initial-corrupt-check experimental-corrupt-check-time experimental-compact-hash-check-enabled
experimental-compact-hash-check-time experimental-enable-v2v3 experimental-backend-bbolt-freelist-type experimental-enable-lease-checkpoint
experimental-enable-lease-checkpoint-persist experimental-compaction-batch-limit experimental-compaction-sleep-interval
experimental-peer-skip-client-san-verification experimental-watch-progress-notify-interval experimental-downgrade-check-time
experimental-memory-mlock experimental-warning-apply-duration experimental-warning-unary-request-duration
experimental-txn-mode-write-with-shared-buffer experimental-bootstrap-defrag-threshold-megabytes experimental-stop-grpc-service-on-defrag
experimental-max-learners experimental-snapshot-catchup-entries experimental-wait-cluster-ready-timeout experimental-set-member-localaddr
experimental-enable-distributed-tracing experimental-distributed-tracing-address experimental-distributed-tracing-service-name
experimental-distributed-tracing-instance-id experimental-distributed-tracing-sampling-rate
"""

OPTIONS = {name.removeprefix("--") for option in serve.params for name in option.opts}


def test_every_flag_of_etcd_is_supported_or_listed_as_without_effect() -> None:
    known = OPTIONS | FLAG_BY_NAME.keys()

    assert set(ETCD_3_4_TO_3_6.split()) <= known
    assert not OPTIONS & FLAG_BY_NAME.keys()
    assert len(FLAG_BY_NAME) == len(FLAGS)


@needs("etcd")
def test_every_flag_of_the_installed_etcd_is_known() -> None:
    done = subprocess.run(["etcd", "--help"], capture_output=True, text=True, timeout=30)

    names = set(re.findall(r"^\s+--([a-z][\w-]*)", done.stdout + done.stderr, re.MULTILINE))

    assert len(names) > 50
    assert names <= OPTIONS | FLAG_BY_NAME.keys()


@pytest.mark.long
@pytest.mark.parametrize("flag", [flag for flag in FLAGS if flag.name != "feature-gates"], ids=lambda flag: flag.name)
def test_an_etcd_flag_without_effect_is_reported(flag: object) -> None:
    row = FLAG_BY_NAME[getattr(flag, "name", "")]
    asked = "false" if row.met == {"true"} else "true" if row.is_switch else "17"
    given = Given(f"--{row.name}", asked, "$ETCD_X")

    if row.refused:
        with pytest.raises(ConfigError) as raised:
            check_flags([given])
        told = str(raised.value)
        assert "$ETCD_X" in told
    else:
        (told,) = check_flags([given])

    assert f"--{row.name}" in told
    assert row.reason in told
    assert "\n" not in told


def test_an_ignored_etcd_flag_at_its_default_is_not_reported() -> None:
    defaults = {"pre-vote": "true", "proxy": "off", "discovery": "", "metrics": "basic"}

    assert check_flags(Given(f"--{name}", value) for name, value in defaults.items()) == []


def test_flags_ignored_for_the_same_reason_share_one_line() -> None:
    lines = check_flags(Given(f"--{name}", "5") for name in ("max-wals", "wal-dir", "max-snapshots", "max-wals"))

    assert lines == [
        "--max-wals, --max-snapshots have no effect here: files are deleted as soon as they are no longer needed",
        "--wal-dir has no effect here: the log is in the data directory",
    ]


def test_a_feature_gate_of_etcd_is_treated_like_the_flag_it_replaces() -> None:
    assert check_flags([Given("--feature-gates", "InitialCorruptCheck=true, LeaseCheckpoint=true")]) == []
    assert check_flags([Given("--feature-gates", "CompactHashCheck=true")]) == [
        "--feature-gates CompactHashCheck has no effect here: --corrupt-check-time sets how often members are compared"
    ]
    assert check_flags([Given("--feature-gates", "FastLeaseKeepAlive=true,PriorityRequest=false")]) == []
    assert len(check_flags([Given("--feature-gates", "FastLeaseKeepAlive=false,PriorityRequest=true")])) == 2
    with pytest.raises(ConfigError, match=f"'Bogus=true' is unknown; allowed are .*{', '.join(GATES)}"):
        check_flags([Given("--feature-gates", "Bogus=true")])


def test_a_boolean_flag_of_etcd_accepts_only_boolean_values() -> None:
    with pytest.raises(ConfigError, match=r"--pre-vote: 'maybe' is neither true nor false"):
        check_flags([Given("--pre-vote", "maybe")])
