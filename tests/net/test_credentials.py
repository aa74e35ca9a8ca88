"""A password or a key that is given in the wrong form is refused at once, and no error quotes it.

docs/glossary.md explains *tie-breaker*.
"""

import base64
import traceback

import pytest

import raftkv
from raftkv.adapters.clients import Store
from raftkv.net.credentials import refuse_key_as_path
from tests.backup.world import raftkv as command

SECRET = "5ec2e7"
HEX = SECRET * 11
PEM = f"-----BEGIN PRIVATE KEY-----\n{HEX}\n-----END PRIVATE KEY-----\n"
BASE64 = base64.b64encode(PEM.encode()).decode()
NOT_UTF_8 = f"{SECRET}\udcff"
CERT = b"-----BEGIN CERTIFICATE-----"
AT = "127.0.0.1:1"


def assert_hidden(text):
    assert SECRET not in text
    assert BASE64[:40] not in text


@pytest.mark.parametrize(
    "arguments",
    [
        {"cert": CERT, "key": bytearray(PEM.encode())},
        {"cert": CERT, "key": [PEM]},
        {"cert": CERT, "key": PEM},
        {"cert": CERT, "key": BASE64},
        {"cert": CERT, "key": BASE64.encode()},
        {"cert": CERT, "key": f"{HEX}\n{HEX}\n"},
        {"cert": BASE64, "key": CERT},
        {"user": "bob", "password": 12345},
        {"user": "bob", "password": [SECRET]},
        {"user": "bob", "password": NOT_UTF_8},
        {"user": "bob", "password": SECRET.encode() + b"\xff"},
        {"user": ("bob", SECRET), "password": "x"},
    ],
    ids=lambda arguments: "-".join(type(value).__name__ for value in arguments.values()),
)
def test_connect_refuses_a_malformed_secret_without_quoting_it(arguments):
    with pytest.raises(raftkv.ConfigError) as caught:
        raftkv.connect(AT, **arguments)

    assert_hidden("".join(traceback.format_exception(caught.value)))
    assert "12345" not in str(caught.value)


def test_a_password_in_the_environment_must_be_utf_8(monkeypatch):
    monkeypatch.setenv("RAFTKV_USER", f"bob:{NOT_UTF_8}")

    with pytest.raises(raftkv.ConfigError, match=r"^the password in the environment is not UTF-8$"):
        raftkv.connect()


def test_a_password_may_be_bytes():
    raftkv.connect(AT, user="bob", password="pässword".encode()).close()


@pytest.mark.parametrize("client", [{"password": SECRET}, f"http://bob:{SECRET}@host:1"], ids=type)
def test_an_adapter_does_not_quote_a_login_that_is_given_as_its_client(client):
    with pytest.raises(raftkv.ConfigError) as caught:
        _ = Store({"client": client}, prefix="a/").kv

    assert_hidden(str(caught.value))


COMMANDS = {
    "--user": ["--user", f"bob:{NOT_UTF_8}", "get", "a"],
    "--password": ["--user", "bob", "--password", NOT_UTF_8, "lock", "a"],
    "--auth-jwt-token": ["--auth-jwt-token", NOT_UTF_8, "get", "a"],
    "--dest-password": ["make-mirror", AT, "--dest-user", "bob", "--dest-password", NOT_UTF_8],
    "--from-password": ["migrate", f"etcd://{AT}", "--from-user", "bob", "--from-password", NOT_UTF_8],
    "user add": ["user", "add", f"bob:{NOT_UTF_8}"],
    "--new-user-password": ["user", "add", "bob", "--new-user-password", NOT_UTF_8],
    "--key": ["--cert", "a.pem", "--key", BASE64, "get", "a"],
    "backup --key-file": ["backup", "status", "archive", "--key-file", HEX],
    "serve --key-file": ["serve", "--cert-file", "a.pem", f"--key-file={PEM}"],
    "--peer-key-file": ["serve", "--peer-cert-file", "a.pem", "--peer-key-file", BASE64],
    "--tie-breaker-key-file": ["serve", "--tie-breaker-key-file", BASE64],
    "--tie-breaker-login-file": ["serve", "--tie-breaker-login-file", f"bob:{SECRET}"],
    "--auth-token": ["serve", "--auth-token", f"jwt,sign-method=HS256,priv-key={HEX}"],
}


@pytest.mark.parametrize("name", COMMANDS)
def test_a_command_refuses_a_malformed_secret_without_quoting_it(name, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    arguments = COMMANDS[name]

    result = command(*arguments) if arguments[0] == "serve" else command("--endpoints", AT, *arguments)

    assert "is not UTF-8" in result.err or "there is no such file" in result.err, result.err
    assert_hidden(result.out + result.err)


def test_a_path_is_not_taken_for_a_key(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / HEX).touch()
    (tmp_path / "keys").mkdir()

    for path in (HEX, f"keys/{HEX}", f"/missing/{HEX}", f"{HEX}.key", "missing"):
        refuse_key_as_path(path, "key")
    with pytest.raises(raftkv.ConfigError, match="looks like a key"):
        refuse_key_as_path(HEX[1:], "key")
