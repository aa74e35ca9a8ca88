"""An installation with its own certificates keeps working under systemd, and moves to a secret as the guide says.

The doctor is the health check `raftkv doctor`. docs/glossary.md explains *secret*.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.docs import test_production
from tests.docs.hosts import backup_host
from tests.docs.program import deadline
from tests.docs.shell import Example
from tests.docs.test_production import follow
from tests.rigs.production_node import FILES

pytestmark = [*test_production.pytestmark, pytest.mark.before_release]

CLIENT_FILES = {"--cacert": "ca.pem", "--cert": "client.pem", "--key": "client.key"}
UNITS = "/etc/systemd/system"
INSTALL = "python3 $WHEEL/raftkv/install"
EACH = "(for n in n1 n2 n3; do {} || exit; done)"
BACKED_UP = "raftkv doctor | grep 'lacks at most'  # repeat until"
STEPS = (
    "replace-hosts",
    "WHEEL=$(ls *.whl) MEMBERS='n1=10.0.0.1 n2=10.0.0.2 n3=10.0.0.3'",
    "export RAFTKV_ENDPOINTS=10.0.0.1:2379,10.0.0.2:2379,10.0.0.3:2379",
    f"{INSTALL} backup $MEMBERS && raftkv cert create $MEMBERS",
    f"cp -r certs/root /etc/raftkv/certs && cp backup-keys.conf {UNITS}/raftkv-backup.service.d",
    EACH.format(f"scp -q $WHEEL $n: && ssh $n {INSTALL} member $n $MEMBERS && scp -qr certs/$n $n:/etc/raftkv/certs"),
    EACH.format(f"scp -q tls.conf $n:{UNITS}/raftkv.service.d"),
    EACH.format("ssh $n 'systemctl daemon-reload && systemctl start --no-block raftkv'"),
    "export RAFTKV_CACERT=certs/root/ca.pem RAFTKV_CERT=certs/root/client.pem RAFTKV_KEY=certs/root/client.key",
    "raftkv put shop/mode blue  # repeat until",
    "systemctl daemon-reload && systemctl start raftkv-backup",
    BACKED_UP,
    # An upgrade. The doctor's advice fits certificates that systemd has copied.
    "raftkv cert renew --valid-for 5d && scp -q certs/n2/* n2:/etc/raftkv/certs",
    f"ssh n2 {INSTALL} && ssh n2 systemctl restart raftkv",
    "raftkv doctor | grep 'unit, and restart the member'  # repeat until",
    # The move.
    "unset RAFTKV_CACERT RAFTKV_CERT RAFTKV_KEY && raftkv secret create secret && export RAFTKV_SECRET_FILE=secret",
    EACH.format(
        f"ssh $n rm {UNITS}/raftkv.service.d/tls.conf && ssh $n {INSTALL} member $n $MEMBERS --secret-file - <secret"
    ),
    EACH.format("ssh $n systemctl restart --no-block raftkv"),
    "raftkv login create backup --role raftkv-backup > /etc/raftkv/backup.login  # repeat until",
    f"rm {UNITS}/raftkv-backup.service && {INSTALL} backup $MEMBERS && systemctl restart raftkv-backup",
    BACKED_UP,
    "raftkv get shop/mode | grep -x blue",
)


def drop_in(files: dict[str, str], *variables: str) -> str:
    """The lines with which systemd passes files from /etc/raftkv/certs to the flags of a service."""
    lines = ["[Service]", *(f"Environment={one}" for one in variables)]
    for flag, name in files.items():
        variable = f"RAFTKV_{flag[2:].upper().replace('-', '_')}"
        lines += [
            f"LoadCredential={name}:/etc/raftkv/certs/{name}",
            f"Environment={variable}=/run/credentials/%n/{name}",
        ]
    return "\n".join(lines)


def test_members_with_their_own_certificates_are_upgraded_and_then_move_to_a_secret(tmp_path: Path) -> None:
    for_backup = drop_in(CLIENT_FILES, "RAFTKV_BACKUP_KEY_FILE=/run/credentials/%n/key")
    drop_ins = {
        "tls.conf": drop_in(FILES, "RAFTKV_CLIENT_CERT_AUTH=true"),
        "backup-keys.conf": f"{for_backup}\nLoadCredential=key:/etc/raftkv/backup.key",
    }
    with deadline(600), backup_host(tmp_path) as bash:
        for command in (*(f"echo '{text}' > {name}" for name, text in drop_ins.items()), *STEPS):
            follow(bash, Example(0, command, ()))
