"""The files for systemd and Kubernetes start the backup with flags that exist."""

from __future__ import annotations

from pathlib import Path

import pytest
import yaml

from raftkv.backup import process
from raftkv.net.secret import Secret
from raftkv.net.secret_certificates import login_pem
from tests.backup.world import raftkv

CLUSTER = Path(__file__).parents[2] / "cluster"
SYSTEMD = CLUSTER.parent / "raftkv/install/systemd"


def settings_in(path: Path) -> dict[str, str]:
    lines = [line for line in path.read_text().splitlines() if "=" in line and not line.startswith("#")]
    return dict(line.split("=", 1) for line in lines)


def of_systemd() -> tuple[list[str], dict[str, str]]:
    command = settings_in(SYSTEMD / "raftkv-backup.service")["ExecStart"]
    return command.split(), settings_in(SYSTEMD / "raftkv-backup.env")


def of_kubernetes() -> tuple[list[str], dict[str, str]]:
    (container,) = yaml.safe_load((CLUSTER / "kubernetes/backup.yaml").read_text())["spec"]["template"]["spec"][
        "containers"
    ]
    given = {one["name"]: one["value"].replace("$(NAMESPACE)", "shop") for one in container["env"] if "value" in one}
    return container["command"], {"ARCHIVE": "/archive"} | given


@pytest.mark.parametrize(("command", "variables"), [of_systemd(), of_kubernetes()], ids=["systemd", "Kubernetes"])
def test_the_command_starts_a_backup_of_three_members(
    command: list[str], variables: dict[str, str], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    started = []
    monkeypatch.setattr(process, "run", lambda *arguments: started.append(arguments))
    for name in ("signal.signal", "sys.setswitchinterval", "logging.basicConfig"):  # They would outlast the test.
        monkeypatch.setattr(name, lambda *_, **__: None)
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    (tmp_path / "login").write_bytes(login_pem(Secret.create(), "backup", ["https://127.0.0.1:1"]))
    monkeypatch.setenv("RAFTKV_LOGIN", str(tmp_path / "login"))

    result = raftkv(*(variables[word[2:-1]] if word.startswith("$") else word for word in command[1:]))

    assert result.code == 0, result
    ((archive, connect, work, _, _),) = started
    with connect() as caller:  # It connects only at its first call.
        assert (str(archive), str(work), len(caller.endpoints)) == (variables["ARCHIVE"], "/var/lib/raftkv/standby", 3)
