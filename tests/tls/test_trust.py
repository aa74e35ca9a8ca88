"""Commands and the library use the same TLS implementation: in one environment both can connect, or neither."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

import raftkv
from tests.support import WAIT_S
from tests.tls.certificates import Issued
from tests.tls.command import command
from tests.tls.servers import serving

KEYS = {
    "RSA": ["rsa:2048"],
    "P-256": ["ec", "-pkeyopt", "ec_paramgen_curve:P-256"],
    "P-384": ["ec", "-pkeyopt", "ec_paramgen_curve:P-384"],
    "P-521": ["ec", "-pkeyopt", "ec_paramgen_curve:P-521"],
    "Ed25519": ["ed25519"],
}


def self_signed(directory: Path, key_type: str) -> Issued:
    """A self-signed certificate for 127.0.0.1."""
    made = Issued(directory / "node.pem", directory / "node.key")
    words = ["openssl", "req", "-x509", "-newkey", *KEYS[key_type], "-nodes", "-days", "9", "-subj", "/CN=kitchen"]
    words += ["-addext", "subjectAltName=IP:127.0.0.1", "-keyout", str(made.key), "-out", str(made.cert)]
    subprocess.run(words, check=True, capture_output=True)
    return made


@pytest.mark.rotated
@pytest.mark.parametrize("key_type", KEYS)
def test_commands_and_library_accept_every_type_of_key(key_type: str, tmp_path: Path) -> None:
    own = self_signed(tmp_path, key_type)
    with serving("raftkv", tmp_path / "node", own=own) as url:
        with raftkv.connect(url, ca_cert=own.cert, timeout=WAIT_S) as kv:
            kv.put("soup", "hot")

        assert command("--endpoints", url, "--cacert", str(own.cert), "get", "soup").stdout == "soup\nhot\n"


@pytest.mark.long
def test_commands_and_library_trust_the_cas_named_in_the_environment(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("GRPC_DEFAULT_SSL_ROOTS_FILE_PATH", raising=False)
    own = self_signed(tmp_path, "P-256")
    with serving("raftkv", tmp_path / "node", own=own) as url:
        refused = command("--endpoints", url, "--dial-timeout=5s", "get", "soup")
        assert "CA that is not trusted here" in refused.stderr

        monkeypatch.setenv("SSL_CERT_FILE", str(own.cert))
        with raftkv.connect(url, timeout=WAIT_S) as kv:
            assert kv.get("soup") is None
        assert command("--endpoints", url, "get", "soup").returncode == 0


@pytest.mark.long
def test_without_verification_any_certificate_is_accepted(tmp_path: Path) -> None:
    with serving("raftkv", tmp_path / "node", own=self_signed(tmp_path, "P-256")) as url:
        done = command("--endpoints", url, "--insecure-skip-tls-verify", "put", "soup", "hot")

    assert (done.returncode, done.stdout) == (0, "OK\n")
