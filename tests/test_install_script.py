"""`install.sh` installs the locked versions beside those that run. `tests/docs/test_production.py` runs it under systemd.

Here, a copy of the script writes below a temporary directory, and has stand-ins for pip and the system's commands.
"""

import os
import re
import shutil
import subprocess
import tomllib
from pathlib import Path

import pytest

pytestmark = pytest.mark.long

ROOT = Path(__file__).parents[1]
PYTHON = """#!/bin/sh
mkdir -p "$3/bin"
printf '#!/bin/sh\\necho "$@" >%s/pip-arguments; exit "$PIP_STATUS"' "$3" >"$3/bin/pip"
ln -s /bin/sh "$3/bin/python"
printf '#!%s/bin/python\\necho %s; if [ "$1" = serve ]; then read -r _; fi' "$3" "$3" >"$3/bin/raftkv"
chmod +x "$3/bin/pip" "$3/bin/raftkv"
"""
"""Stands for `python3 -m venv DIRECTORY`. Its raftkv prints that directory, and serves until its input ends."""


class Host:
    def __init__(self, root):
        self.root = root
        self.command = root / "opt/raftkv/bin/raftkv"
        shutil.copytree(ROOT / "cluster/systemd", root / "cluster/systemd")
        shutil.copy(ROOT / "requirements.lock", root)
        self._script = root / "cluster/systemd/install.sh"
        self._script.write_text(re.sub(r"(?<=[ =])/(opt|etc|usr/local)/", rf"{root}/\1/", self._script.read_text()))
        self._programs = root / "usr/local/bin"
        self._programs.mkdir(parents=True)
        for name in ("python3", "id", "useradd", "systemctl"):
            (self._programs / name).write_text(PYTHON if name == "python3" else "#!/bin/sh\n")
            (self._programs / name).chmod(0o755)

    def install(self, *arguments, pip_status=0):
        """Return the directory of the version that starts afterwards."""
        environment = {"PATH": f"{self._programs}:{os.environ['PATH']}", "PIP_STATUS": str(pip_status)}
        arguments = arguments or ("member", "n1", "n1=https://n1:2380")
        done = subprocess.run([self._script, *arguments], env=environment, capture_output=True, text=True, timeout=60)
        assert done.returncode == pip_status, done.stderr
        return Path(subprocess.check_output([self._programs / "raftkv"], text=True).strip())

    def versions(self):
        return set((self.root / "opt/raftkv/versions").iterdir())


@pytest.fixture
def host(tmp_path):
    return Host(tmp_path)


def test_all_dependencies_of_a_node_are_installed_in_their_locked_versions(host):
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    needed = project["dependencies"] + project["optional-dependencies"]["server"]

    arguments = (host.install() / "pip-arguments").read_text().split()

    constraints = Path(arguments[arguments.index("--constraint") + 1]).read_text().split()
    assert constraints == re.findall(r"^\S+==\S+", (ROOT / "requirements.lock").read_text(), re.MULTILINE)
    assert {re.match(r"[\w-]+", one)[0].lower() for one in needed} <= {one.split("==")[0] for one in constraints}


@pytest.mark.parametrize(("zone", "settings"), [("R&D | hall 2", ["RAFTKV_ZONE=R&D | hall 2"]), ("", [])])
def test_a_member_is_installed_with_its_zone_if_it_has_one(host, zone, settings):
    host.install("member", "n1", "n1=https://n1:2380", zone)

    assert re.findall("RAFTKV_ZONE.*", (host.root / "etc/raftkv/raftkv.env").read_text()) == settings


def test_a_running_member_keeps_its_files_through_any_number_of_upgrades(host):
    first = host.install()
    with subprocess.Popen([host.command, "serve"], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as member:
        member.stdout.readline()

        later = [host.install() for _ in range(3)]

        assert host.versions() == {first, *later[1:]}
    assert {host.install(), later[2]} == host.versions()


def test_an_upgrade_leaves_the_modules_of_an_installation_without_versions(host):
    module = host.root / "opt/raftkv/lib/module.py"
    for path in (module, host.command):
        path.parent.mkdir(parents=True)
        path.write_text("old")

    assert {host.install()} == host.versions()
    assert module.read_text() == "old"


def test_a_failed_installation_changes_nothing(host):
    first = host.install()

    assert host.install(pip_status=1) == first
    assert host.versions() == {first}


def test_the_backup_is_hardened_like_a_member(host):
    host.install("backup", "https://n1:2379")

    assert (host.root / "etc/systemd/system/raftkv-backup.service.d/hardened.conf").exists()
