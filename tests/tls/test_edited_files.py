"""Clients and nodes read PEM files as editors save them."""

import os
import ssl
import textwrap
from datetime import UTC, datetime

import pytest

import raftkv
from raftkv.errors import ConfigError
from raftkv.net.certificates import Pair
from raftkv.net.client_tls import ClientTls
from raftkv.net.listeners.client_certificates import read_revocation_lists
from raftkv.net.listeners.tls_context import ServerPair, date_remark, make_context
from raftkv.net.pem import clean_pem_file
from raftkv.net.tls_config import TlsConfig
from raftkv.server.auth.jwt import tokens_of
from tests.certificate_files import Authority
from tests.support import PROGRAM_S
from tests.tls.certificates import Issued
from tests.tls.command import command
from tests.tls.servers import serving

EDITS = {
    "accent": lambda text: f"# Zürich root\n{text}# café, not ENCRYPTED".encode(),
    "Latin-1": lambda text: f"# Zürich root\n{text}".encode("latin-1"),
    "byte order mark": lambda text: text.encode("utf-8-sig"),
    "UTF-16": lambda text: f"# 東京\n{text}".replace("\n", "\r\n").encode("utf-16"),
    "UTF-16 BE": lambda text: f"\ufeff{text}".encode("utf-16-be"),
    "CR": lambda text: text.replace("\n", "\r").encode(),
    "trailing spaces": lambda text: text.replace("\n", " \t\n").encode(),
    "no-break spaces": lambda text: text.replace("\n", "\u00a0\n").encode(),
    "indented": lambda text: textwrap.indent(text, "    ").encode(),
    "no final newline": lambda text: text.rstrip().encode("utf-8-sig"),
}


def edit(how, *files):
    for file in files:
        file.write_bytes(EDITS[how](file.read_text()))


def shake_hands(client_context, server_context):
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    server_context.sslobject_class = ssl.SSLObject
    client = client_context.wrap_bio(down, up, server_hostname="127.0.0.1")
    server = server_context.wrap_bio(up, down, server_side=True)
    for side in (client, server):
        with pytest.raises(ssl.SSLWantReadError):
            side.do_handshake()
    client.do_handshake()
    server.do_handshake()


@pytest.mark.parametrize("how", EDITS)
def test_edited_files_accept_their_own_authority_and_refuse_a_foreign_one(tmp_path, how):
    ours, foreign, other = (Authority(tmp_path / name) for name in ("ours", "foreign", "other"))
    cert, key = ours.issue("node", hosts=["127.0.0.1"])
    strange_cert, strange_key = foreign.issue("stranger")
    edit(how, ours.file, foreign.file, other.file, cert, key)
    ours.file.write_bytes(other.file.read_bytes() + ours.file.read_bytes())
    node = make_context(TlsConfig(cert_file=cert, key_file=key, trusted_ca_file=ours.file), ServerPair(cert, key))

    shake_hands(ClientTls(ca_cert=ours.file, cert=cert, key=key).context(), node)

    with pytest.raises(ssl.SSLCertVerificationError):
        shake_hands(ClientTls(ca_cert=foreign.file, cert=cert, key=key).context(), node)
    with pytest.raises(ssl.SSLCertVerificationError):
        shake_hands(ClientTls(ca_cert=ours.file, cert=strange_cert, key=strange_key).context(), node)


@pytest.mark.parametrize("how", EDITS)
def test_edited_files_serve_for_revocations_dates_and_tokens(tmp_path, how):
    authority, revoked = Authority(tmp_path), tmp_path / "revoked.pem"
    cert, key = authority.issue("node")
    revoked.write_bytes(authority.revoke(cert))
    certificate = Pair.read(cert, key).certificate

    edit(how, cert, key, revoked)

    assert Pair.read(cert, key).certificate == certificate
    assert read_revocation_lists(revoked, flag="")[0][0].serial_number == certificate.serial_number
    assert date_remark(ServerPair(cert, key), datetime.now(UTC)) == ""
    assert tokens_of(f"jwt,sign-method=ES256,priv-key={key},pub-key={cert}")


@pytest.mark.parametrize("mark", ["#", "# ", "§", "  "])
def test_an_authority_that_is_commented_out_is_not_trusted(tmp_path, mark):
    ours, former = Authority(tmp_path / "ours"), Authority(tmp_path / "former")
    bundle = textwrap.indent(former.file.read_text(), mark) + ours.file.read_text()

    trusted = ClientTls(ca_cert=bundle.encode()).context().get_ca_certs(binary_form=True)

    assert trusted == [ssl.PEM_cert_to_DER_cert(ours.file.read_text())]


def test_openssl_gets_a_key_that_came_through_a_pipe(tmp_path):
    cert, key = Authority(tmp_path).issue("node", hosts=["127.0.0.1"])
    reader, writer = os.pipe()
    with open(writer, "wb") as pipe:
        pipe.write(key.read_bytes())

    with open(reader, "rb"), clean_pem_file(f"/dev/fd/{reader}") as file, open(file, "rb") as copy:
        ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER).load_cert_chain(cert, file)
        assert copy.read() == key.read_bytes()


def test_a_file_of_accents_alone_is_refused_in_one_line():
    with pytest.raises(ConfigError, match="holds no certificate"):
        ClientTls(ca_cert="Zürich".encode("utf-16"))


@pytest.mark.long
def test_node_client_and_command_run_on_files_in_utf_16(tmp_path):
    authority = Authority(tmp_path)
    cert, key = authority.issue("node", hosts=["127.0.0.1"])
    edit("UTF-16", authority.file, cert, key)

    with serving("raftkv", tmp_path / "node", own=Issued(cert, key), client_ca=authority.file) as url:
        with raftkv.connect(url, ca_cert=authority.file, cert=cert, key=key, timeout=PROGRAM_S) as kv:
            kv.put("soup", "hot")
        done = command(
            f"--endpoints={url}", f"--cacert={authority.file}", f"--cert={cert}", f"--key={key}", "get", "soup"
        )

    assert done.stdout == "soup\nhot\n"


@pytest.mark.long
def test_a_command_with_several_clients_takes_its_key_from_a_pipe(tmp_path):
    authority = Authority(tmp_path)
    cert, key = authority.issue("node", hosts=["127.0.0.1"])

    with serving("raftkv", tmp_path / "node", own=Issued(cert, key), client_ca=authority.file) as url:
        flags = f"--endpoints={url}", f"--cacert={authority.file}", f"--cert={cert}", "--key=/dev/stdin"
        done = command(*flags, "check", "perf", "--duration=200ms", stdin=key.read_text())

    assert "Throughput" in done.stdout, done.stderr
