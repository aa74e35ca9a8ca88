"""The server, the credentials and the CAs for S3 are those that the AWS command line would use.

The tie-breaker uses S3 for its *record*, which lets half of the voters continue. `hanging` replaces files by named
pipes, which block every `open`.
"""

from __future__ import annotations

import json
import logging
import ssl
import subprocess
import sys
from collections.abc import Iterator
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from raftkv.errors import Outcome, Unavailable
from raftkv.server.tie_breakers.s3 import S3Object
from tests.certificate_files import Authority
from tests.hanging import hanging
from tests.server.tie_breakers.s3_server import FakeS3, Reply, configure_aws, fake_s3
from tests.support import wait_for

ROLE = {"AccessKeyId": "role-key", "SecretAccessKey": "role-secret", "Expiration": "2999-01-01T00:00:00Z"}
ASSUMING = "[default]\nrole_arn = arn:aws:iam::123456789012:role/tie\nsource_profile = base\n"


def read() -> None:
    assert S3Object("bucket", "tie").read() is None


def keys(profile: str, key: str) -> str:
    return f"[{profile}]\naws_access_key_id = {key}\naws_secret_access_key = a%b\n"


def signer(s3: FakeS3) -> tuple[str, str]:
    """The access key and the region in the signature of the last request."""
    key, _, region, *_ = s3.requests[-1].headers["Authorization"].partition("Credential=")[2].split("/")
    return key, region


@pytest.fixture
def no_key_variables(s3: FakeS3, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("AWS_ACCESS_KEY_ID")
    monkeypatch.delenv("AWS_SECRET_ACCESS_KEY")


@pytest.mark.parametrize(
    ("file", "text", "target"),
    [
        ("config", "[default]\nendpoint_url = {url}/\n", "/bucket/tie"),
        ("config", "[profile default]\nendpoint_url = {url}\n", "/bucket/tie"),
        ("config", "[default]\nservices = own\n[services own]\ns3 =\n  endpoint_url = {url}\n", "/bucket/tie"),
        ("credentials", "[default]\nendpoint_url = {url}\n", "/bucket/tie"),
        ("config", "[default]\nendpoint_url = {url}/storage/v1/s3\n", "/storage/v1/s3/bucket/tie"),
    ],
    ids=["default", "profile default", "services", "credentials file", "path"],
)
def test_the_endpoint_comes_from_the_aws_files(
    s3: FakeS3, monkeypatch: pytest.MonkeyPatch, tmp_path: Path, file: str, text: str, target: str
) -> None:
    monkeypatch.delenv("AWS_ENDPOINT_URL")
    (tmp_path / file).write_text(text.format(url=s3.url))

    read()

    assert [request.target for request in s3.requests] == [target]


def test_a_proxy_and_the_addressing_style_are_used(s3: FakeS3, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("HTTP_PROXY", s3.url)
    monkeypatch.setenv("AWS_ENDPOINT_URL", f"http://localhost:{s3.server_port}")
    (tmp_path / "config").write_text("[default]\ns3 =\n  addressing_style = virtual\n")

    read()

    assert s3.requests[0].target == f"http://bucket.localhost:{s3.server_port}/tie"


@pytest.mark.usefixtures("no_key_variables")
def test_keys_and_region_come_from_the_profile(s3: FakeS3, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    (tmp_path / "credentials").write_text(keys("site", "site-key"))
    (tmp_path / "config").write_text("[profile site]\nregion = eu-west-1\n")
    monkeypatch.setenv("AWS_PROFILE", "site")

    read()

    assert signer(s3) == ("site-key", "eu-west-1")


@pytest.mark.parametrize("variable", ["AWS_REGION", "AWS_DEFAULT_REGION"])
def test_variables_replace_the_aws_files(
    s3: FakeS3, monkeypatch: pytest.MonkeyPatch, tmp_path: Path, variable: str
) -> None:
    (tmp_path / "config").write_text(keys("default", "old") + "region = eu-west-1\n")
    monkeypatch.setenv(variable, "eu-north-1")

    read()

    assert signer(s3) == ("test-key", "eu-north-1")


@pytest.mark.usefixtures("no_key_variables")
def test_new_keys_in_the_file_are_used_without_a_restart(s3: FakeS3, tmp_path: Path) -> None:
    place = S3Object("bucket", "tie")
    with pytest.raises(Unavailable, match=r"no credentials for S3: allowed are \$AWS_ACCESS_KEY_ID"):
        place.read()

    for key in ("first", "other"):
        (tmp_path / "credentials").write_text(keys("default", key))
        place.read()

        assert signer(s3) == (key, "us-east-1")


@pytest.mark.long
@pytest.mark.usefixtures("no_key_variables")
def test_keys_come_from_a_credential_process(s3: FakeS3, tmp_path: Path) -> None:
    (tmp_path / "keys").write_text(json.dumps({"Version": 1, **ROLE}))
    (tmp_path / "config").write_text(f"[default]\ncredential_process = cat {tmp_path}/keys\n")

    read()

    assert signer(s3)[0] == "role-key"


@pytest.mark.usefixtures("no_key_variables")
def test_keys_come_from_the_role_of_a_container(s3: FakeS3, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("AWS_CONTAINER_CREDENTIALS_FULL_URI", f"{s3.url}/role")
    s3.objects["/role"] = json.dumps({"Token": "role-token", **ROLE}).encode()

    read()

    assert s3.requests[-1].headers["X-Amz-Security-Token"] == "role-token"


@pytest.mark.usefixtures("no_key_variables")
def test_a_profile_can_assume_a_role(s3: FakeS3, tmp_path: Path) -> None:
    (tmp_path / "config").write_text(ASSUMING + keys("profile base", "base-key"))
    fields = "".join(f"<{name}>{value}</{name}>" for name, value in {"SessionToken": "token", **ROLE}.items())
    s3.replies = [
        Reply(200, f"<R><AssumeRoleResult><Credentials>{fields}</Credentials></AssumeRoleResult></R>".encode())
    ]

    read()

    assert signer(s3)[0] == "role-key"


@pytest.mark.usefixtures("no_key_variables")
def test_a_failure_to_assume_a_role_is_not_taken_for_a_response_of_s3(s3: FakeS3, tmp_path: Path) -> None:
    (tmp_path / "config").write_text(ASSUMING + keys("profile base", "base-key"))
    s3.replies = [Reply(404, b"<ErrorResponse><Error><Code>NotFound</Code></Error></ErrorResponse>")]

    with pytest.raises(Unavailable, match="AssumeRole"):
        read()


def test_the_debug_log_contains_no_credentials(
    s3: FakeS3, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setenv("AWS_SESSION_TOKEN", "hidden")
    caplog.set_level(logging.DEBUG)

    read()

    assert "hidden" not in caplog.text


def test_a_write_follows_the_redirect_to_the_region_of_the_bucket(s3: FakeS3) -> None:
    s3.replies = [Reply(301, b"<Error><Code>PermanentRedirect</Code></Error>", (("x-amz-bucket-region", "eu-west-3"),))]

    assert S3Object("bucket", "tie").write(b"won", None)

    assert signer(s3) == ("test-key", "eu-west-3")
    assert s3.objects == {"/bucket/tie": b"won"}


@pytest.mark.long
@pytest.mark.usefixtures("no_key_variables")
@pytest.mark.parametrize(
    "text",
    [
        "aws_secret_access_key = hidden",
        "[default]\naws_access_key_id = key",
        "[default]\ncredential_process = /nowhere",
        "[default]\ncredential_process = echo []",
        keys("default", "key") + "region = no region",
    ],
)
def test_invalid_settings_make_the_record_unavailable(s3: FakeS3, tmp_path: Path, text: str) -> None:
    (tmp_path / "config").write_text(text)

    with pytest.raises(Unavailable) as raised:
        S3Object("bucket", "tie").write(b"won", None)

    assert raised.value.outcome is Outcome.NOT_APPLIED
    assert "hidden" not in str(raised.value)


@pytest.fixture
def private_ca(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Iterator[str]:
    """Run S3 with TLS, and yield the file of its CA. Like a CA from a plain `openssl req -x509`, it lacks the extension
    for key usage, which the default context of Python 3.13 demands.
    """
    key, now, day = ec.generate_private_key(ec.SECP256R1()), datetime.now(UTC), timedelta(days=1)
    extensions = {
        "ca": x509.BasicConstraints(ca=True, path_length=None),
        "s3": x509.SubjectAlternativeName([x509.IPAddress(ip_address("127.0.0.1"))]),
    }
    for name, extension in extensions.items():
        issuer, subject = (x509.Name.from_rfc4514_string(f"CN={one}") for one in ("ca", name))
        builder = x509.CertificateBuilder(
            issuer, subject, key.public_key(), x509.random_serial_number(), now - day, now + day
        )
        certificate = builder.add_extension(extension, critical=False).sign(key, SHA256())
        (tmp_path / f"{name}.crt").write_bytes(certificate.public_bytes(Encoding.PEM))
    (tmp_path / "key").write_bytes(key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(tmp_path / "s3.crt", tmp_path / "key")
    with fake_s3(tls) as server:
        configure_aws(monkeypatch, tmp_path, server.url.replace("http", "https"))
        yield str(tmp_path / "ca.crt")


@pytest.mark.parametrize("variable", ["AWS_CA_BUNDLE", "SSL_CERT_FILE"])
def test_a_private_ca_is_accepted(private_ca: str, monkeypatch: pytest.MonkeyPatch, variable: str) -> None:
    strict = ssl.create_default_context(cafile=private_ca)
    strict.verify_flags |= ssl.VERIFY_X509_STRICT
    monkeypatch.setattr(ssl, "create_default_context", lambda *_, **__: strict)  # As from Python 3.13 on.
    monkeypatch.setenv(variable, private_ca)

    read()


@pytest.mark.long
@pytest.mark.skipif(sys.platform != "linux", reason="the copy of the CAs needs memfd_create")
def test_a_new_connection_needs_neither_the_aws_files_nor_the_file_of_the_cas(private_ca: str, tmp_path: Path) -> None:
    (tmp_path / "config").write_text(f"[default]\nca_bundle = {private_ca}\n")
    (tmp_path / "credentials").touch()
    place = S3Object("bucket", "tie")
    place.read()

    with hanging(tmp_path / "config", tmp_path / "credentials", private_ca):
        place.close()
        assert place.read() is None
    Path(private_ca).write_text("")
    place.close()
    assert place.read() is None


@pytest.mark.long
def test_new_cas_are_used_without_a_restart(private_ca: str, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    bundle = Authority(tmp_path / "other").file
    monkeypatch.setenv("AWS_CA_BUNDLE", str(bundle))
    place = S3Object("bucket", "tie")
    with pytest.raises(Unavailable, match="not trusted"):
        place.read()

    Path(private_ca).replace(bundle)

    def is_trusted() -> bool:
        with suppress(Unavailable):
            return place.read() is None
        return False

    wait_for(is_trusted)


@pytest.mark.long
def test_an_unknown_ca_is_refused_even_if_the_bundle_is_empty(private_ca: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("AWS_CA_BUNDLE", "")

    with pytest.raises(Unavailable, match="not trusted"):
        read()


@pytest.mark.long
def test_a_node_imports_botocore_and_pyjwt_only_when_it_uses_them() -> None:
    code = (
        "import sys, raftkv.server.server, raftkv.server.tie_breakers.s3 as s3; s3.S3Object('bucket', 'tie');"
        "assert not {'botocore', 'jwt'} & set(sys.modules)"
    )

    subprocess.run([sys.executable, "-c", code], check=True)
