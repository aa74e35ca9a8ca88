"""The four empty hosts of the production guide. Each has its own namespaces, files in memory, and a real systemd.

The members' hosts run inside the backup host, so everything ends with its first process. They reach no other network.
`bin/` and `modules/` have the only stand-ins: ssh, scp and the installation by pip. Needs root.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import sysconfig
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.docs.page import ROOT
from tests.docs.shell import Shell, shell
from tests.wheels import build_wheel

ENVIRONMENT = {"HOME": "/root", "PATH": "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"}


@contextmanager
def backup_host(directory: Path) -> Iterator[Shell]:
    """Yield a shell of root on the backup host, beside the wheel. Its command `replace-hosts` boots the three others."""
    wheel = build_wheel(directory)
    lent = (sys.base_prefix, sysconfig.get_path("purelib"), ROOT)
    command = ["unshare", "--mount", "--cgroup", Path(__file__).with_name("run.sh"), directory, *lent]
    pipe = subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True, env=ENVIRONMENT, process_group=0) as host:
        pid = host.stdout.readline().strip()
        assert pid.isdigit(), "the host has not booted"
        assert not os.path.samefile(f"/proc/{pid}/root", "/")
        shutil.copy(wheel, f"/proc/{pid}/root/root")
        with shell(directory, ENVIRONMENT, ["nsenter", "--target", pid, "--all", "env", "--chdir", "/root"]) as bash:
            yield bash
