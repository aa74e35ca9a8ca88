"""A command with https:// endpoints sends no password to the plain URLs of a cluster that is turning TLS on.

The doctor is the health check `raftkv doctor`.
"""

import json

import pytest

from tests.certificate_files import Authority
from tests.server.process import servers_in

pytestmark = pytest.mark.long

ROOT = "--user=root:secret"


def test_commands_send_a_password_only_to_listed_urls_with_tls(tmp_path, raftkv):
    ca = Authority(tmp_path / "ca")
    cert, key = ca.issue("n1", hosts=["127.0.0.1"])
    with servers_in(tmp_path) as servers:
        first_plain, first_tls, first_peer, second_plain = servers.ports(4)
        plain, secure = f"http://127.0.0.1:{first_plain}", f"https://127.0.0.1:{first_tls}"
        peer = f"http://127.0.0.1:{first_peer}"
        servers.start(
            *("--name", "n1", "--listen-client-urls", f"{plain},{secure}", f"--cert-file={cert}", f"--key-file={key}"),
            *("--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer),
        ).ready()

        def over_tls(*words):
            return raftkv("--endpoints", secure, "--cacert", str(ca.file), *words)

        def asked(*login):
            listed = over_tls(*login, "endpoint", "status", "--cluster", "-w", "json")
            return {one["Endpoint"] for one in json.loads(listed.out)}

        assert asked() == {plain, secure}
        for words in ("user add root:secret", "user grant-role root root", "auth enable"):
            assert over_tls(*words.split()).code == 0
        assert asked(ROOT) == {secure}
        assert b"unencrypted" in raftkv("--endpoints", f"{secure},{plain}", ROOT, "get", "k").err

        servers.run(
            *("--name", "n2", "--join", plain, "--listen-client-urls", f"http://127.0.0.1:{second_plain}"),
            *("--listen-peer-urls", f"http://127.0.0.1:{servers.ports(1)[0]}"),
            environment={"RAFTKV_USER": "root:secret"},
        ).wait_for("is a voting member now")

        assert b"cannot ask n2: it lists only http://" in over_tls(ROOT, "endpoint", "health", "--cluster").err
        assert b"give n2 a certificate" in over_tls(ROOT, "doctor").out
