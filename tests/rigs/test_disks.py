"""Disks whose power can be cut."""

import subprocess

import pytest

from tests.needs import needs
from tests.rigs.disks import disks_at, require_disks

pytestmark = pytest.mark.long


@needs("unshare")
def test_a_disk_works_after_a_power_cut_although_another_mount_namespace_had_it(tmp_path):
    require_disks()
    file = tmp_path / "disk" / "file"
    with disks_at([file.parent], tmp_path / "images") as (disk,):
        file.write_text("synced")
        subprocess.run(["sync", "--file-system", file], check=True)
        command = ["unshare", "--mount", "sh", "-c", "echo; read line"]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as other:
            other.stdout.readline()

            disk.cut_power()
            disk.unmount()
            disk.mount()

            assert file.read_text() == "synced"
