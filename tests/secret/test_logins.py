"""One login file serves each kind of client, and gives exactly the rights that it was created with.

The doctor is the health check `raftkv doctor`. The page is the web interface that every node serves at `/`. The
*secret* is a line of text from which members derive their certificates, and a *login* is a file with which an
application connects. docs/glossary.md explains *tie-breaker* and *namespace*. A `site` is a directory with a secret,
in which a test starts members. `running` has one member that runs already.
"""

from __future__ import annotations

import base64
import json
import os
import shutil
import subprocess
from contextlib import closing

import grpc
import pytest

import raftkv
from raftkv.adapters.clients import Store
from raftkv.cli.serve.health_check import health_error
from raftkv.lab.cluster.access import CertificateFiles
from raftkv.net.secret import Secret
from raftkv.net.secret_certificates import login_pem
from raftkv.pb import paths, rpc_pb2
from tests.certificate_files import Authority
from tests.needs import needs
from tests.secret.members import RAFTKV, Site, command, succeeds
from tests.server.page.browser import chromium
from tests.support import PROGRAM_S, WAIT_S, free_port, wait_for

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def shop(running):
    file = running.login("shop", "--prefix=shop/")
    succeeds("--login", file, "put", "shop/mode", "blue")
    return file


async def test_both_clients_need_only_the_file_its_content_or_its_variable(shop, monkeypatch):
    async with raftkv.aio.connect(login=shop.read_text().encode("utf-16")) as kv:
        assert (await kv.get("shop/mode")).text == "blue"
    monkeypatch.setenv("RAFTKV_LOGIN", str(shop))
    monkeypatch.setenv("RAFTKV_USER", "root:for another cluster")

    with raftkv.connect(namespace="shop/") as kv, kv.lock("deploy"):
        kv.queue("mails").put("hello")
        assert kv.get("mode").text == "blue"


def test_a_login_can_be_given_as_text_which_no_output_quotes(running, shop, tmp_path):
    text, as_root = shop.read_text().strip(), running.login("text", "--role=root").read_text()
    with raftkv.connect(login=text) as kv:
        assert (kv.get("shop/mode").text, "BEGIN" in repr(kv)) == ("blue", False)
    assert succeeds("get", "shop/mode", RAFTKV_LOGIN=text) == "shop/mode\nblue\n"
    (tmp_path / "keys.json").write_text('{"mode": "red"}')

    imported = command("import", tmp_path / "keys.json", "--prefix=copy/", RAFTKV_LOGIN=as_root)
    as_flag, damaged = command("--login", text, "get", "a"), command("get", "a", RAFTKV_LOGIN=text[:-30])

    assert " revert " in imported.stdout + imported.stderr
    assert "allowed: its path, or its text in $RAFTKV_LOGIN" in as_flag.stderr
    assert (damaged.returncode, "$RAFTKV_LOGIN: the login is damaged" in damaged.stderr) == (2, True)
    assert not [one for one in (imported, as_flag, damaged) if "BEGIN" in one.stdout + one.stderr]


def test_a_login_in_the_place_of_the_endpoints_is_not_quoted(shop):
    with pytest.raises(raftkv.ConfigError, match="a login, a user and a password are given separately") as refusal:
        raftkv.connect(shop.read_text())

    assert "PRIVATE KEY" not in str(refusal.value)


def test_another_secret_is_named_and_a_stopped_member_is_not_blamed_on_it(running, tmp_path):
    other, endpoints = Secret.create(), f"--endpoints={running.endpoints}"
    login = login_pem(other, "shop.0123456789abcdef", [running.endpoints]).decode()
    with raftkv.connect(login=login, timeout=1) as kv, pytest.raises(raftkv.Unreachable) as refusal:
        kv.get("a")
    errors = [
        str(refusal.value),
        command("lock", "--service", "a", "true", RAFTKV_LOGIN=login).stderr,
        command(endpoints, "--dial-timeout=1s", "get", "a", RAFTKV_SECRET=other.text).stderr,
        command(endpoints, "doctor", RAFTKV_SECRET=other.text).stderr,
    ]
    stopped = command(f"--endpoints=127.0.0.1:{free_port()}", "--dial-timeout=0.3s", "get", "a", RAFTKV_LOGIN=login)

    assert [one for one in errors if "it has another secret" not in one or "certificate" in one] == []
    assert stopped.stderr.endswith("connection refused\n")


@pytest.mark.parametrize("scheme", ["", "https://"])
def test_a_client_without_a_credential_is_told_how_to_get_one(running, scheme):
    endpoint = scheme + running.endpoints
    with raftkv.connect(endpoint, timeout=2) as kv, pytest.raises(raftkv.Unreachable, match="raftkv login create"):
        kv.get("a")

    for words in (["get", "a"], ["doctor"]):
        assert command(f"--endpoints={endpoint}", *words).stderr.count("raftkv login create") == 1


@pytest.mark.parametrize(("prefix", "is_wide"), [("wide", True), ("wide/", False), ("wide:", False)])
def test_a_prefix_that_ends_within_a_word_gets_a_warning(running, prefix, is_wide):
    done = command(running.with_secret, f"--endpoints={running.endpoints}", "login", "create", "w", "--prefix", prefix)

    assert (done.returncode, "also grants keys such as wide2/" in done.stderr) == (0, is_wide)


def test_a_login_can_revoke_itself_and_an_interrupted_revocation_can_be_repeated(running):
    interrupted, own = running.login("admin", "--prefix=a/"), running.login("admin", "--role=root")
    running.as_root("user", "delete", interrupted.stem)

    revoked = succeeds("--login", own, "login", "revoke", "admin")

    assert revoked == f"revoked {interrupted.stem}\nrevoked {own.stem}\n"
    assert "admin." not in running.as_root("role", "list") + running.as_root("user", "list")


def test_the_adapters_take_a_login(shop):
    with closing(Store({"login": str(shop)}, prefix="shop/").kv) as kv:
        assert kv.get("shop/mode").text == "blue"


def test_a_login_has_only_its_own_prefixes_whatever_its_name(running, shop):
    others = [running.login(name, "--prefix=other/") for name in ("shop", "root")]

    for file, key in ((shop, "other/a"), (others[0], "shop/mode"), (others[1], "shop/mode")):
        with raftkv.connect(login=file) as kv, pytest.raises(raftkv.PermissionDenied):
            kv.get(key)
    assert "permission denied" in command("--login", others[1], "user", "list").stderr


def test_a_revoked_login_loses_its_watch_and_stays_revoked_when_its_name_is_used_again(running):
    first, second = (running.login("old", "--prefix=old/") for _ in range(2))
    with raftkv.connect(login=first) as kv, kv.watch(prefix="old/") as watch:
        assert running.as_root("login", "revoke", first.stem) == f"revoked {first.stem}\n"
        with pytest.raises(raftkv.RequestError):
            watch.next(timeout=WAIT_S)
    succeeds("--login", second, "put", "old/a", "1")

    running.as_root("login", "revoke", "old")
    running.login("old", "--prefix=old/")

    assert ["it was revoked" in command("--login", one, "get", "old/a").stderr for one in (first, second)] == [True] * 2
    assert first.stem not in running.as_root("role", "list")


def test_the_list_shows_the_prefixes_and_roles_of_each_login(running):
    file = running.login("ann", "--prefix=a/", "--prefix=b/", "--role=raftkv-monitor")

    listed = json.loads(running.as_root("login", "list", "-w", "json"))["logins"]

    assert {"login": file.stem, "prefixes": ["a/", "b/"], "roles": ["raftkv-monitor"]} in listed
    assert "the cluster has one voting member" in command("--login", file, "doctor").stdout


@pytest.mark.parametrize(
    ("words", "reason"),
    [
        (["login", "create", "a"], "needs a --prefix or a --role"),
        (["login", "create", "a", "--prefix="], "must not be empty"),
        (["login", "create", "a b", "--prefix=a/"], "the name of a login"),
        (["login", "create", "a", "--role=missing"], "there is no role 'missing'"),
        (["login", "revoke", "nobody"], "there is no login 'nobody'"),
        (["auth", "disable"], "keeps authentication on"),
        (["--cacert=ca.pem", "get", "a"], "only one of --login, --secret-file"),
    ],
)
def test_a_wrong_command_gets_one_line_and_adds_no_user(running, words, reason):
    with running.root() as kv:
        done = command(running.with_secret, f"--endpoints={running.endpoints}", *words)

        assert (done.returncode != 0, done.stdout, reason in done.stderr) == (True, "", True)
        assert kv.get("any") is None
    assert "\na." not in f"\n{running.as_root('user', 'list')}"


def test_a_new_login_file_is_private(running, tmp_path):
    words = (running.with_secret, f"--endpoints={running.endpoints}", "login", "create", "private", "--role=root")
    with (tmp_path / "new.login").open("w") as file:
        os.chmod(file.fileno(), 0o644)
        subprocess.run([*RAFTKV, *words], stdout=file, check=True, timeout=PROGRAM_S)

    assert (tmp_path / "new.login").stat().st_mode & 0o777 == 0o600


def test_a_login_refuses_a_plain_endpoint_and_other_files(running, shop):
    with pytest.raises(raftkv.ConfigError, match="needs TLS, but an endpoint has http://"):
        raftkv.connect(f"http://{running.endpoints}", login=shop)
    with pytest.raises(raftkv.ConfigError, match="cannot be combined with login"):
        raftkv.connect(login=shop, ca_cert=shop)
    with pytest.raises(raftkv.ConfigError, match=r"^login: .* is not a login file"):
        raftkv.connect(login=running.secret_file)

    assert "needs TLS" in command(f"--endpoints=http://{running.endpoints}", "get", "a", RAFTKV_LOGIN=shop).stderr


def test_a_flag_beats_the_variables_and_a_login_beats_the_secret(running, shop):
    variables = {"RAFTKV_LOGIN": shop, "RAFTKV_SECRET": running.secret.text, "ETCDCTL_CACERT": "missing"}

    assert "permission denied" in command("user", "list", **variables).stderr
    assert "root" in succeeds(running.with_secret, f"--endpoints={running.endpoints}", "user", "list", **variables)
    assert "# raftkv login" in succeeds("login", "create", "new", "--role=root", **variables)
    assert shop.stem in succeeds("login", "list", **variables)
    assert "revoked new." in succeeds("login", "revoke", "new", **variables)
    assert "pass --secret-file" in command("doctor", **variables).stderr


def test_grpcio_takes_the_file_for_all_three_arguments(running, shop):
    credentials = grpc.ssl_channel_credentials(*[shop.read_bytes()] * 3)
    with grpc.secure_channel(running.endpoints, credentials, [("grpc.enable_http_proxy", 0)]) as channel:
        answer = channel.unary_unary(paths.RANGE)(rpc_pb2.RangeRequest(key=b"shop/mode").SerializeToString(), WAIT_S)

    assert rpc_pb2.RangeResponse.FromString(answer).kvs[0].value == b"blue"


@needs("etcdctl")
def test_etcdctl_uses_a_login(running, shop):
    words = [
        "etcdctl",
        f"--endpoints=https://{running.endpoints}",
        f"--cert={shop}",
        f"--key={shop}",
        "get",
        "shop/mode",
    ]

    assert subprocess.check_output(words, env=os.environ | {"SSL_CERT_FILE": str(shop)}) == b"shop/mode\nblue\n"


def curl(site, login, *headers):
    body = json.dumps({"key": base64.b64encode(b"shop/mode").decode()})
    url = f"https://{site.endpoints}/v3/kv/range"
    words = ["curl", "-s", "--noproxy", "*", "--cacert", login, "--cert", login, "-d", body, url]
    return subprocess.check_output([*words, *(f"-H{one}" for one in headers)], text=True, timeout=PROGRAM_S)


@needs("curl")
def test_json_takes_a_login_but_not_for_another_site_even_if_cors_allows_it(site):
    site.add()
    site.start_all(site.with_secret, "--cors=https://tool.test")
    login = site.login("shop", "--prefix=shop/")

    assert '"header"' in curl(site, login)
    assert "user name is empty" in curl(site, login, "Origin: https://tool.test")
    assert "cross-site" in curl(site, login, "Origin: https://other.test", "Sec-Fetch-Site: cross-site")


def files_for_a_browser(login, directory):
    files = CertificateFiles(directory)
    directory.mkdir()
    for file in files.client:
        shutil.copy(login, file)
    shutil.copy(Authority(directory / "unrelated").file, files.ca)  # As the manual says, the cluster's is not trusted.
    return files


@needs("openssl", "pk12util", "chromium", "chromedriver")
def test_the_page_works_with_a_login_and_no_password(running, shop, tmp_path):
    login = running.login("operator", "--role=raftkv-monitor", "--prefix=shop/")
    with chromium(certificates=files_for_a_browser(login, tmp_path / "files")) as page:
        page.go(f"https://{running.endpoints}/#keys")
        page.click("#details-button")
        page.click("#proceed-link")
        page.see("#since", "1 of 1 voter")
        page.see("#user", login.stem)
        page.see("#count", f"{login.stem} may read these")

        page.click("#create")
        page.type("shop/page\ue004text")  # Tab
        page.click("#save")
        page.see("#key [role=status]", "Saved")

    assert succeeds("--login", shop, "get", "shop/page") == "shop/page\ntext\n"


def test_the_backup_runs_with_a_login_and_its_restore_lists_the_logins(running, shop, tmp_path):
    login, archive = running.login("backup", "--role=raftkv-backup"), tmp_path / "archive"
    words = ("--login", login, "backup", "run", archive, "--work-dir", tmp_path / "work")
    with subprocess.Popen([*RAFTKV, *words]) as backup:
        try:
            wait_for(lambda: "restored   up to" in command("backup", "status", archive).stdout, "a proven restore")
        finally:
            backup.terminate()

    restored = command("backup", "restore", archive, "--data-dir", tmp_path / "new")

    assert (restored.returncode, shop.stem in restored.stderr) == (0, True)
    open_start = ("--listen-client-urls=http://0.0.0.0:0", "--advertise-client-urls=http://127.0.0.1:1")
    assert "required certificates" in command("serve", "--data-dir", tmp_path / "new", *open_start).stderr


@pytest.mark.parametrize(("is_copy", "flags"), [(False, ()), (True, ()), (False, ("--force-new-cluster",))])
def test_a_start_lists_the_logins_only_if_revoked_ones_can_have_returned(site, is_copy, flags):
    (member,) = site.add()
    member.start(site.with_secret).wait()
    login = site.login("shop", "--prefix=shop/")
    member.stop()
    if is_copy:
        shutil.copytree(member.data.rename(site.directory / "original"), member.data)

    member.start(site.with_secret, *flags).wait()

    assert (login.stem in member.log) == (is_copy or bool(flags))


@pytest.mark.parametrize("has_login", [True, False])
def test_a_restore_of_a_store_with_passwords_stays_closed_only_if_it_has_logins(site, has_login):
    (member,) = site.add()
    member.start().wait()
    for words in (("user", "add", "root:x"), ("auth", "enable")):
        succeeds(f"--endpoints={member.endpoint}", *words)
    member.stop()
    if has_login:
        member.start(site.with_secret).wait()
        site.login("shop", "--prefix=shop/")
        member.stop()

    succeeds(
        "snapshot", "restore", member.data / "state/data.mdb", "--skip-hash-check", "--data-dir", site.directory / "new"
    )

    assert (site.directory / "new/.requires-certificates").exists() == has_login


def test_a_pair_keeps_its_tie_breaker_in_a_cluster_with_a_secret(running, tmp_path):
    login = running.login("pair", "--prefix=ties/")
    with closing(Site(tmp_path)) as pair:
        first, _ = pair.add(2)
        flags = (f"--tie-breaker=https://{running.endpoints}/ties", f"--tie-breaker-login-file={login}")
        pair.start_all(pair.with_secret, *flags)
        wait_for(lambda: running.as_root("get", "--prefix", "ties/", "--keys-only"), "the record")
        wait_for(
            lambda: (
                command(pair.with_secret, f"--endpoints={pair.endpoints}", "doctor", "--may-stop=n1").returncode == 0
            )
        )

        first.stop(kill=True)

        with pair.root() as kv:
            assert kv.put("alone", "1", timeout=WAIT_S)


def test_the_health_check_of_the_image_uses_the_secret_of_its_node(site):
    (member,) = site.add()
    member.start(RAFTKV_SECRET=site.secret.text).wait()
    flags = {"--listen-client-urls": f"http://{member.endpoint}"}

    assert health_error(flags | {"--secret-file": str(site.secret_file)}) == ""
    assert health_error(flags | {"RAFTKV_SECRET": site.secret.text}) == ""


def test_the_secret_is_in_no_log_data_file_or_snapshot(running, shop, tmp_path):
    running.as_root("snapshot", "save", tmp_path / "snapshot")
    files = [tmp_path / "snapshot", shop, *running.directory.glob("*.log"), *running.members[0].data.rglob("*")]
    traces = (running.secret.text.encode()[32:64], running.secret.seeds[0][9:])

    def beginning(file):
        with file.open("rb") as opened:
            return opened.read(1 << 24)

    assert [file for file in files if file.is_file() and any(one in beginning(file) for one in traces)] == []
