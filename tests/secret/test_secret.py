"""The text of a secret, its commands, and the certificates that follow from it.

The *secret* is a line of text from which members derive their certificates, and a *login* is a file with which an
application connects.
"""

from __future__ import annotations

import hashlib
import hmac
import ssl
import textwrap

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec

from raftkv.cli.certificate_directory import CertificateDirectory
from raftkv.errors import ConfigError
from raftkv.net.client_tls import ClientTls
from raftkv.net.pem import as_file
from raftkv.net.secret import PREFIX, Secret
from raftkv.net.secret_certificates import authorities_pem, login_pem, member_pem, root_tls
from tests.certificate_files import Authority
from tests.cli.serve.test_protection import configured
from tests.secret.members import command, succeeds
from tests.tls.test_edited_files import shake_hands

KNOWN = Secret((bytes(range(41)),))
LINE = KNOWN.text.strip()


def authority(kind):
    return x509.load_pem_x509_certificate(authorities_pem(KNOWN, kind))


@pytest.mark.parametrize(
    ("kind", "name", "public_x"),
    [
        (
            "member",
            "CN=raftkv member CA 8f9fe2d9e83a",
            0xFB04207B1CF3E287A044F689F7E45C8D59143B9AF9DDB72F45BEBFCD65FBBDF7,
        ),
        (
            "login",
            "CN=raftkv login CA 8f9fe2d9e83a",
            0xDAE3D6E01285459344A33AA079A11FE2C1AE9575B9CA1F33604B724F3E3B396A,
        ),
    ],
)
def test_the_derivation_never_changes(kind, name, public_x):
    found = authority(kind)

    assert LINE == "raftkv-secret-1-aaaqeayeaudaocajbifqydiob4ibceqtcqkrmfyydenbwha5dypsaijcemsckjrhfdenlho6"
    assert (found.subject.rfc4514_string(), found.public_key().public_numbers().x) == (name, public_x)


def test_the_key_of_a_ca_is_hkdf_sha256_as_in_rfc_5869():
    extracted = hmac.digest(PREFIX.encode(), KNOWN.seeds[0], hashlib.sha256)
    first = hmac.digest(extracted, b"member CA, P-256\x01", hashlib.sha256)
    second = hmac.digest(extracted, first + b"member CA, P-256\x02", hashlib.sha256)
    order = 0xFFFFFFFF00000000FFFFFFFFFFFFFFFFBCE6FAADA7179E84F3B9CAC2FC632551

    key = ec.derive_private_key(int.from_bytes((first + second)[:48]) % (order - 1) + 1, ec.SECP256R1())

    assert key.public_key() == authority("member").public_key()


@pytest.mark.parametrize(
    "content",
    [
        LINE.encode(),
        f"\ufeff{LINE}\r\n".encode(),
        f"{LINE}\r\n".encode("utf-16"),
        f"  {LINE}\u00a0 \n\n".encode(),
        f'"{LINE}"'.encode(),
        f"# production\n{LINE}\n".encode(),
        f"{LINE}\n{LINE}".encode(),
    ],
)
def test_a_secret_is_read_as_editors_and_shells_save_it(content):
    assert Secret.parse(content, "file") == KNOWN


def test_the_added_line_is_the_newer_one_in_either_order():
    first, second = KNOWN.with_successor().text.split()

    found = [Secret.parse(text, "file") for text in (f"{first}\n{second}", second + first)]

    assert found[0] == found[1]
    assert (first, found[0].newest().text.strip()) == (LINE, second)


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("", "is empty"),
        ("correct horse battery staple", "is not a secret of raftkv"),
        (LINE[:-8], "incomplete or has a wrong character"),
        (LINE[:-1], "incomplete or has a wrong character"),
        (f"{LINE[:30]}b{LINE[31:]}", "incomplete or has a wrong character"),
        (f"{PREFIX}aaaaaaa=", "incomplete or has a wrong character"),
        (PREFIX, "incomplete or has a wrong character"),
        (KNOWN.with_successor().text + KNOWN.with_successor().text, "has 3 secrets"),
        (f"{LINE}\n{Secret.create().text}", "two unrelated secrets; keep the one in use, and run raftkv secret add"),
    ],
    ids=lambda value: value[:17],
)
def test_a_damaged_secret_is_refused_without_being_quoted(text, reason):
    with pytest.raises(ConfigError, match=f"^file: .*{reason}") as refusal:
        Secret.parse(text, "file")

    assert LINE[20:28] not in str(refusal.value)
    assert "horse" not in str(refusal.value)


@pytest.mark.parametrize(
    ("line", "reason"),
    [
        (f"--secret-file={LINE}", "--secret-file: .* allowed: the path"),
        ("--secret-file=", "--secret-file: is empty"),
        ("RAFTKV_SECRET=", r"\$RAFTKV_SECRET: is empty"),
        ("--secret-file=missing", "--secret-file: missing: No such file"),
        (f"RAFTKV_SECRET={LINE} --cert-file=c --key-file=k", "--cert-file: cannot be combined with a secret"),
        (f"RAFTKV_SECRET={LINE} --peer-auto-tls", "--peer-auto-tls: cannot be combined with a secret"),
        ("RAFTKV_SECRET_FILE=", r"\$RAFTKV_SECRET_FILE: is empty"),
        (f"ETCD_SECRET={LINE}", r"\$ETCD_SECRET is unknown, but has a secret"),
        ("RAFTKV_SECRETFILE=x", "did you mean --secret-file"),
    ],
    ids=lambda value: value[:24],
)
def test_a_node_refuses_a_secret_that_it_cannot_use(line, reason):
    with pytest.raises(ConfigError, match=reason) as refusal:
        configured(line)

    assert LINE[20:] not in str(refusal.value)


def test_a_secret_gives_tls_to_client_urls_and_keeps_peer_and_metrics_urls():
    urls = "--listen-client-urls=http://127.0.0.1:1 --advertise-client-urls=http://db:1 --listen-metrics-urls=http://[::]:3"

    config, plain = configured(f"RAFTKV_SECRET={LINE} {urls}"), configured(urls)

    assert (config.listen_client_urls, config.client_urls) == (("https://127.0.0.1:1",), ("https://db:1",))
    assert (config.member_id, config.listen_metrics_urls) == (plain.member_id, plain.listen_metrics_urls)
    assert "PRIVATE" not in repr(config)


def test_the_certificate_of_a_node_has_its_urls_and_whitelisted_names():
    config = configured(
        f"RAFTKV_SECRET={LINE} --advertise-client-urls=http://db.test:1 --host-whitelist=bücher.test,*,[::2],a:1"
    )

    certificate = x509.load_pem_x509_certificates(config.tls.derived.own)[0]

    names = {
        str(one.value) for one in certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    }
    assert names >= {"db.test", "xn--bcher-kva.test", "localhost", "127.0.0.1", "::2"}
    assert not names & {"*", "a:1"}


def server_with(own, trusted=None):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    with as_file(own) as file:
        context.load_cert_chain(file)
    if trusted is not None:
        context.verify_mode = ssl.CERT_REQUIRED
        context.verify_flags |= ssl.VERIFY_X509_STRICT
        context.load_verify_locations(cadata=trusted.decode())
    return context


def login_of(secret):
    return ClientTls.of_login(login_pem(secret, "shop.0123456789abcdef", ()), "login")


LOGIN = login_pem(KNOWN, "shop.0123456789abcdef", ["https://127.0.0.1:1"]).decode()


def without_line(number):
    lines = LOGIN.splitlines()
    del lines[number]
    return "\n".join(lines)


@pytest.mark.parametrize(
    "damage",
    [
        lambda: without_line(-1),
        lambda: without_line(-2),
        lambda: without_line(0),
        lambda: without_line(4),
        lambda: LOGIN.splitlines()[0],
        lambda: LOGIN[-100:],
        lambda: LOGIN.replace("\n", " "),
        lambda: LOGIN.replace("\n", ""),
        lambda: LOGIN.replace("\n", "\\n"),
        lambda: LOGIN[: LOGIN.rindex("-----BEGIN CERT")] + LOGIN[LOGIN.index("-----BEGIN PRIVATE") :],
    ],
)
def test_a_damaged_login_is_refused_without_being_quoted_and_replaces_no_good_one(tmp_path, damage):
    file = tmp_path / "shop.login"
    file.write_text(LOGIN)
    running = ClientTls.of_login(file, "login")

    file.write_text(damage())

    for given in (file, damage()):
        with pytest.raises(ConfigError, match=r"^login: .*(is damaged|is not a login file)") as refusal:
            ClientTls.of_login(given, "login")
        assert not [line for line in LOGIN.splitlines() if line in str(refusal.value)]
    shake_hands(running.context(), server_with(member_pem(KNOWN, ["n1"]), authorities_pem(KNOWN, "login")))


def test_the_text_of_a_login_is_read_as_editors_and_shells_save_it():
    for text in (LOGIN.strip(), "\ufeff" + LOGIN.replace("\n", "\r\n"), textwrap.indent(LOGIN, "    ")):
        assert ClientTls.of_login(text, "login").login_endpoints == ("https://127.0.0.1:1",)


def test_a_client_accepts_a_member_at_any_address_but_no_login_or_command_as_a_server():
    login = login_of(KNOWN)
    shake_hands(login.context(), server_with(member_pem(KNOWN, ["elsewhere.test"])))

    for impostor in (
        login.pem[1],
        login_of(KNOWN).pem[1],
        member_pem(KNOWN),
        member_pem(Secret.create(), ["127.0.0.1"]),
    ):
        with pytest.raises(ssl.SSLCertVerificationError):
            shake_hands(login.context(), server_with(impostor))


@pytest.mark.parametrize("is_ca", [True, False])
def test_a_client_checks_the_host_name_if_it_trusts_any_other_certificate(tmp_path, is_ca):
    other = Authority(tmp_path)
    bundle = authorities_pem(KNOWN, "member") + (other.file if is_ca else other.issue("pinned")[0]).read_bytes()

    with pytest.raises(ssl.SSLCertVerificationError, match="mismatch"):
        shake_hands(ClientTls(ca_cert=bundle).context(), server_with(member_pem(KNOWN, ["elsewhere.test"])))


def test_during_a_rotation_both_lines_work_and_afterwards_the_old_one_gains_nothing_from_a_seen_chain():
    both = KNOWN.with_successor()
    new, seen = both.newest(), member_pem(both, ["n1"])
    chain = seen[seen.index(b"-----BEGIN CERT", 1) : seen.index(b"-----BEGIN PRIVATE")]
    for client in (login_of(KNOWN), login_of(both), root_tls(KNOWN), root_tls(new)):
        shake_hands(client.context(), server_with(seen, authorities_pem(both, "member", "login")))

    with pytest.raises(ssl.SSLCertVerificationError):
        shake_hands(login_of(new).context(), server_with(member_pem(KNOWN, ["n1"]) + chain))


def test_an_own_client_certificate_cannot_pose_as_the_server_of_its_name(tmp_path):
    CertificateDirectory(tmp_path).add_client("db1")
    own = (tmp_path / "db1/client.pem").read_bytes() + (tmp_path / "db1/client.key").read_bytes()
    context = ClientTls(ca_cert=tmp_path / "db1/ca.pem").context()

    with pytest.raises(ssl.SSLCertVerificationError, match="purpose"):
        shake_hands(context, server_with(own))

    assert not context.hostname_checks_common_name  # Certificates of older releases are also valid for servers.


@pytest.mark.long
def test_the_commands_create_and_rotate_a_private_file_and_never_overwrite_one(tmp_path):
    file = tmp_path / "cluster.secret"
    shown = succeeds("secret", "create", file)
    first = file.read_text()
    assert "exists, and is unchanged" in command("secret", "create", file).stderr
    assert "has only one secret" in command("secret", "retire", file).stderr

    shown += succeeds("secret", "add", file)
    assert file.read_text().startswith(first)
    assert "has two secrets already" in command("secret", "add", file).stderr
    second = file.read_text().removeprefix(first)
    shown += succeeds("secret", "retire", file)

    assert (file.read_text(), file.stat().st_mode & 0o777, PREFIX in shown) == (second, 0o600, False)
