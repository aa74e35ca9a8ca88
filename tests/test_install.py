"""The installer puts the locked versions beside those that run. `tests/docs/test_production.py` runs it under systemd.

Here, it writes below a temporary directory, and has stand-ins for venv, pip and the system's commands.

docs/glossary.md explains *secret*.
"""

import os
import re
import stat
import subprocess
import sys
import tomllib
import zipfile
from pathlib import Path

import pytest

from raftkv.net.secret import Secret
from tests.wheels import ROOT, build_wheel

pytestmark = pytest.mark.long

VENV = r"""
import os, pathlib, sys
top = pathlib.Path(sys.argv[1])
(top / "bin").mkdir()
(top / "bin/python").symlink_to(os.environ["BASE_PYTHON"])
(top / "lib").mkdir()
(top / "lib/module.py").write_text("pass")
for name, text in {
    "pip": f'#!/bin/sh\necho "$@" >{top}/pip-arguments; exit "$PIP_STATUS"',
    "raftkv": f'#!{top}/bin/python\necho {top}; if [ "$1" = serve ]; then read -r _; fi',
}.items():
    (top / "bin" / name).write_text(text)
    (top / "bin" / name).chmod(0o755)
"""
"""Stands for `python3 -m venv DIRECTORY`. Its raftkv prints that directory, and serves until its input ends."""
MEMBER = ("member", "n1", "n1=10.0.0.5", "n2=[fd00::6]")
UNITS = "etc/systemd/system"
SECRET = Secret.create().text
SYSTEMCTL = '#!/bin/sh\nif [ "$1" = show ]; then cat {root}/state; else echo "$@" >>{root}/systemctl.log; fi\n'
IMPORTED = ("__init__", "errors", "net/__init__", "net/credentials", "net/pem", "net/secret", "system/variables")


class Host:
    def __init__(self, root, files, name="raftkv.whl"):
        self.root = root
        self.command = root / "opt/raftkv/bin/raftkv"
        self._wheel = root / name
        with zipfile.ZipFile(self._wheel, "w") as wheel:
            for path, content in files.items():
                wheel.writestr(path, content.replace(b'ROOT: Final = Path("/")', b'ROOT = Path("%s")' % bytes(root)))
            assert bytes(root) in wheel.read("raftkv/install/__main__.py")
        self.python = Path("/bin/sh")
        self._programs = root / "usr/local/bin"
        self._programs.mkdir(parents=True)
        (self._programs / "venv.py").write_text(VENV)
        for name, text in {"id": "#!/bin/sh\n", "systemctl": SYSTEMCTL.format(root=root)}.items():
            (self._programs / name).write_text(text)
            (self._programs / name).chmod(0o755)
        self.set_state("active", "running")
        root.chmod(0o755)

    def set_state(self, active, sub, job="", status=""):
        self.write("state", f"ActiveState={active}\nSubState={sub}\nJob={job}\nStatusText={status}\n")

    def upgrade(self):
        """Install another wheel."""
        with zipfile.ZipFile(self._wheel, "a") as wheel:
            wheel.writestr(f"release-{len(wheel.namelist())}", "")
        return self.install()

    def attempt(self, *arguments, pip_status=0, stdin=""):
        environment = os.environ | {
            "PATH": f"{self._programs}:{os.environ['PATH']}",
            "PYTHONPATH": str(self._programs),
            "BASE_PYTHON": str(self.python),
            "PIP_STATUS": str(pip_status),
        }
        command = [sys.executable, "-S", self._wheel / "raftkv/install", *arguments]
        return subprocess.run(command, env=environment, input=stdin, capture_output=True, text=True, timeout=300)

    def install(self, *arguments, stdin=""):
        """Return the directory of the version that starts afterwards."""
        done = self.attempt(*arguments, stdin=stdin)
        assert done.returncode == 0, done.stderr
        return self.current()

    def current(self):
        return Path(subprocess.check_output([self._programs / "raftkv"], text=True).strip())

    def versions(self):
        return set((self.root / "opt/raftkv/versions").iterdir())

    def read(self, name):
        return (self.root / name).read_text()

    def write(self, name, text):
        (self.root / name).parent.mkdir(parents=True, exist_ok=True)
        (self.root / name).write_text(text)

    def configuration(self):
        return {path: path.read_text() for path in self.root.glob("etc/**/*") if path.is_file()}

    def mode(self, name):
        return stat.S_IMODE((self.root / name).stat().st_mode)


@pytest.fixture(scope="module")
def files(tmp_path_factory):
    """The installer's part of a real wheel, with the modules that it imports."""
    parts = ("raftkv/install/", "raftkv/system/__init__.py", *(f"raftkv/{name}.py" for name in IMPORTED))
    with zipfile.ZipFile(build_wheel(tmp_path_factory.mktemp("wheel"))) as wheel:
        return {name: wheel.read(name) for name in wheel.namelist() if name.startswith(parts)}


@pytest.fixture
def host(tmp_path, files):
    return Host(tmp_path, files)


def test_the_wheel_carries_every_file_of_the_installer(files):
    paths = [path for path in ROOT.glob("raftkv/install/**/*") if path.is_file() and "__pycache__" not in path.parts]

    assert {name for name in files if "/install/" in name} == {str(path.relative_to(ROOT)) for path in paths}


def test_all_dependencies_of_a_node_are_installed_in_their_locked_versions(host):
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    needed = project["dependencies"] + project["optional-dependencies"]["server"]

    arguments = (host.install() / "pip-arguments").read_text().split()

    constraints = Path(arguments[arguments.index("--constraint") + 1]).read_text().split()
    assert set(constraints) < set((ROOT / "requirements.lock").read_text().split())
    assert {re.match(r"[\w-]+", one)[0].lower() for one in needed} <= {one.split("==")[0] for one in constraints}
    assert arguments[-1] == f"{host.root}/raftkv.whl[server]"


@pytest.mark.before_release
def test_the_real_pip_installs_a_node_with_the_locked_versions(tmp_path):
    built = build_wheel(tmp_path / "built")
    with zipfile.ZipFile(built) as wheel:
        host = Host(tmp_path, {name: wheel.read(name) for name in wheel.namelist()}, built.name)
    (tmp_path / "usr/local/bin/venv.py").unlink()

    done = host.attempt()

    assert done.returncode == 0, done.stderr
    (version,) = host.versions()
    installed = subprocess.check_output([version / "bin/pip", "freeze", "--exclude=raftkv"], text=True)
    assert set(installed.lower().replace("_", "-").split()) <= set((version / "constraints.txt").read_text().split())
    assert "--initial-cluster" in subprocess.check_output([host.command, "serve", "--help"], text=True)


@pytest.mark.parametrize(("zone", "settings"), [("@R&D | hall 2", ["RAFTKV_ZONE=R&D | hall 2"]), ("", [])])
def test_a_member_is_installed_with_its_zone_if_it_has_one(host, zone, settings):
    host.install("member", "n2", "n1=a@berlin", f"n2=b{zone}")

    assert re.findall("^RAFTKV_ZONE.*", host.read("etc/raftkv/raftkv.env"), re.MULTILINE) == settings


def test_a_member_gets_its_name_and_the_peer_urls_of_all(host):
    host.install("member", "n2", *MEMBER[2:])

    lines = set(host.read("etc/raftkv/raftkv.env").splitlines())
    assert {"RAFTKV_NAME=n2", "RAFTKV_INITIAL_CLUSTER=n1=https://10.0.0.5:2380,n2=https://[fd00::6]:2380"} < lines


def test_only_root_can_read_the_secret(host):
    host.install(*MEMBER, "--secret-file", "-", stdin=SECRET)

    assert host.read("etc/raftkv/cluster.secret") == SECRET
    assert (host.mode("etc/raftkv"), host.mode("etc/raftkv/cluster.secret")) == (0o700, 0o600)
    assert "RAFTKV_SECRET_FILE" in host.read(f"{UNITS}/raftkv.service.d/secret.conf")


def test_a_member_without_a_secret_does_not_opt_out(host):
    host.install(*MEMBER)

    assert "\nRAFTKV_INSECURE=false\n" in host.read("etc/raftkv/raftkv.env")
    assert not (host.root / UNITS / "raftkv.service.d/secret.conf").exists()


@pytest.mark.parametrize(("flags", "starts"), [((), []), (("--start",), ["enable --now --no-block raftkv"])])
def test_a_member_starts_only_on_request(host, flags, starts):
    host.install(*MEMBER, *flags)

    assert host.read("systemctl.log").splitlines() == ["daemon-reload", *starts]


@pytest.mark.parametrize("arguments", [(), MEMBER, ("backup", "n1=a")], ids=["program", "member", "backup"])
def test_an_upgrade_keeps_units_with_own_certificates_and_their_settings(host, arguments):
    for service, drop_in in (("raftkv", "tls.conf"), ("raftkv-backup", "backup-keys.conf")):
        host.write(f"etc/raftkv/{service}.env", "old")
        host.write(f"{UNITS}/{service}.service", "old")
        host.write(f"{UNITS}/{service}.service.d/{drop_in}", "old")
    before = host.configuration()

    host.install(*arguments)

    assert host.configuration() == before


def test_a_secret_is_refused_until_own_certificates_are_removed(host):
    host.install(*MEMBER)
    host.write(f"{UNITS}/raftkv.service.d/tls.conf", "old")
    before = host.configuration()

    assert "tls.conf" in host.attempt(*MEMBER, "--secret-file=-", stdin=SECRET).stderr
    assert host.configuration() == before

    (host.root / UNITS / "raftkv.service.d/tls.conf").unlink()
    host.install(*MEMBER, "--secret-file=-", stdin=SECRET)
    assert (host.root / UNITS / "raftkv.service.d/secret.conf").exists()


@pytest.mark.parametrize(
    ("arguments", "complaint"),
    [
        (("member", "n9", "n1=a"), "n9 is not one of the members"),
        (("member", "n1", "n1=https://a:2380"), "allowed: NAME=HOST"),
        (("member", "n1", "n1=a", "n1=b"), "the same name"),
        (("member", "n1", "n1=a@hall # new"), "is not a zone"),
        (("backup", "n1=a,n2=b"), "allowed: NAME=HOST"),
        ((*MEMBER, "--secret-file=-"), "is empty"),
        ((*MEMBER, "--secret-file=gone"), "No such file"),
    ],
)
def test_wrong_arguments_install_nothing(host, arguments, complaint):
    done = host.attempt(*arguments)

    assert done.returncode != 0
    assert complaint in done.stderr.splitlines()[-1]
    assert "Traceback" not in done.stderr
    assert not (host.root / "opt").exists()


def test_a_running_member_keeps_its_files_through_any_number_of_upgrades(host):
    first = host.install()
    with subprocess.Popen([host.command, "serve"], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as member:
        member.stdout.readline()

        later = [host.upgrade() for _ in range(3)]

        assert host.versions() == {first, *later[1:]}
    assert {host.upgrade(), later[2]} == host.versions()


def test_an_upgrade_leaves_the_modules_of_an_installation_without_versions(host):
    for name in ("lib/module.py", "bin/raftkv"):
        host.write(f"opt/raftkv/{name}", "old")

    assert {host.install()} == host.versions()
    assert host.read("opt/raftkv/lib/module.py") == "old"


def test_a_failed_installation_changes_nothing(host):
    first = host.install()
    (first / "lib/module.py").unlink()

    assert host.attempt(*MEMBER, pip_status=1).returncode == 1
    assert host.versions() == {host.current()} == {first}
    assert not host.configuration()


def test_the_same_wheel_again_keeps_the_program_and_the_way_back(host):
    first, second = host.install(), host.upgrade()

    assert host.install() == second
    assert host.versions() == {first, second}


@pytest.mark.parametrize("lost", ["bin/python", "bin/raftkv", "lib/module.py"])
def test_the_same_wheel_repairs_a_broken_program_and_keeps_the_way_back(host, lost):
    first, broken = host.install(), host.upgrade()
    (broken / lost).unlink()

    repaired = host.install()

    assert (repaired / lost).exists()
    assert host.versions() == {first, repaired}


@pytest.mark.parametrize(
    ("place", "mode", "code"), [("root", 0o755, 1), ("home", 0o755, 1), ("srv", 0o700, 1), ("srv", 0o711, 0)]
)
def test_a_python_is_accepted_only_if_the_service_can_reach_it(host, place, mode, code):
    host.python = host.root / place / "python"
    host.python.parent.mkdir(mode)
    host.python.symlink_to("/bin/sh")

    done = host.attempt(*MEMBER)

    assert done.returncode == code
    assert (f"cannot enter {host.python.parent};" in done.stderr) == bool(code)
    assert host.command.exists() != bool(code)


def test_arguments_that_differ_from_the_kept_settings_are_named(host):
    host.install(*MEMBER)
    before = host.configuration()

    (warning,) = host.attempt("member", "n1", "n1=10.0.0.7", MEMBER[-1]).stderr.splitlines()

    assert warning.startswith("Warning: ignored RAFTKV_INITIAL_CLUSTER=n1=https://10.0.0.7:2380,")
    assert host.configuration() == before


def test_equal_settings_in_another_form_get_no_warning(host):
    cluster = "RAFTKV_INITIAL_CLUSTER=n2=https://[fd00::6]:2380,n1=https://10.0.0.5:2380 # all hosts"
    host.write("etc/raftkv/raftkv.env", f'RAFTKV_NAME=n9\r\nRAFTKV_NAME="n1"\r\n{cluster}\r\n#RAFTKV_NAME=n2\r\n')

    assert host.attempt(*MEMBER).stderr == ""


@pytest.mark.parametrize("text", ["-----BEGIN CERTIFICATE-----", SECRET[:-5], SECRET + Secret.create().text], ids=len)
def test_a_file_that_is_no_secret_replaces_none(host, text):
    host.install(*MEMBER, "--secret-file=-", stdin=SECRET)

    done = host.attempt(*MEMBER, "--secret-file=-", stdin=text)

    assert (done.returncode, done.stderr.split(": ")[:2]) == (1, ["Error", "--secret-file"])
    assert host.read("etc/raftkv/cluster.secret") == SECRET


def test_another_secret_replaces_the_file_also_as_windows_saves_it(host):
    host.install(*MEMBER, "--secret-file=-", stdin=Secret.create().text)

    host.install(*MEMBER, "--secret-file=-", stdin=f"\ufeff{SECRET.strip()}\r\n")

    assert SECRET.strip() in host.read("etc/raftkv/cluster.secret")


@pytest.mark.parametrize(
    ("state", "code"),
    [(("failed", "failed"), 1), (("activating", "auto-restart"), 1), (("activating", "start", "7", "waits for n2"), 0)],
)
def test_a_start_fails_if_the_member_ends_but_not_if_it_waits_for_others(host, state, code):
    host.set_state(*state)

    assert host.attempt(*MEMBER, "--start").returncode == code


def test_the_backup_is_hardened_like_a_member(host):
    host.install("backup", "n1=a")

    assert (host.root / UNITS / "raftkv-backup.service.d/hardened.conf").exists()


def test_the_key_of_the_archive_is_private_and_never_replaced(host):
    host.install("backup", "n1=a")
    key = host.read("etc/raftkv/backup.key")
    (host.root / UNITS / "raftkv-backup.service").unlink()

    host.install("backup", "n1=a")

    assert re.fullmatch(r"[0-9a-f]{64}\n", key)
    assert (host.read("etc/raftkv/backup.key"), host.mode("etc/raftkv/backup.key")) == (key, 0o600)
