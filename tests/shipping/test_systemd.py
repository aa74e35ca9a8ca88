"""The installer on an empty Debian system, with the real systemd, venv and pip."""

import os
import time

import pytest

from tests.needs import needs
from tests.shipping.booted import booted
from tests.wheels import build_wheel

pytestmark = [
    pytest.mark.before_release,
    needs("debootstrap", "mount", "nsenter", "systemd-nspawn", "unshare"),
    pytest.mark.skipif(os.geteuid() != 0, reason="only root can boot a system in namespaces"),
]

INSTALL = "python3 $(ls /mnt/*.whl)/raftkv/install"
MEMBER = f"{INSTALL} member n1 n1=127.0.0.1@berlin"
RAFTKV = "raftkv --secret-file /root/secret --endpoints 127.0.0.1:2379"


@pytest.fixture(scope="module")
def system(tmp_path_factory):
    """A host with one member, and a key."""
    with booted(tmp_path_factory.mktemp("systemd"), build_wheel(tmp_path_factory.mktemp("wheel")).parent) as system:
        began = time.monotonic()
        system.run(f"{INSTALL}; raftkv secret create /root/secret")
        system.run(f"{MEMBER} --start --secret-file /root/secret")
        system.run(f"{RAFTKV} put k v")
        print(f"from an empty host to the first write: {time.monotonic() - began:.1f} s")  # noqa: T201
        yield system


def test_the_installed_member_runs_as_its_own_user_and_survives_a_restart(system):
    system.run("systemctl restart raftkv")

    assert system.run("stat -c %U /proc/$(systemctl show --value -p MainPID raftkv)/") == "raftkv\n"
    assert system.run(f"{RAFTKV} get k") == "k\nv\n"


def test_the_same_wheel_changes_nothing_unless_the_program_is_broken(system):
    versions = system.run("ls /opt/raftkv/versions")
    system.run(INSTALL)
    assert system.run("ls /opt/raftkv/versions") == versions

    system.run("systemctl stop raftkv; rm -r /opt/raftkv/versions/*/lib/*/site-packages/lmdb")
    system.run(f"{MEMBER} --start")

    assert system.run(f"{RAFTKV} get k") == "k\nv\n"


def test_a_python_that_the_unit_hides_is_refused(system):
    done = system.attempt(f"cp /usr/bin/python3 /home; /home/{INSTALL}")

    assert done.returncode == 1
    assert "cannot enter /home" in done.stderr


def test_a_start_with_a_wrong_setting_fails_and_succeeds_after_the_correction(system):
    system.run("systemctl stop raftkv; echo RAFTKV_MAX_TXN_OPS=many >> /etc/raftkv/raftkv.env")

    assert "has not started" in system.attempt(f"{MEMBER} --start").stderr

    system.run(f"sed -i /=many/d /etc/raftkv/raftkv.env; {MEMBER} --start; {RAFTKV} get k")


def test_systemd_passes_comments_after_settings_on_and_the_member_ignores_them(system):
    lines = 'RAFTKV_MAX_TXN_OPS=200 # for the shop\nRAFTKV_ZONE="berlin" # hall 2'

    system.run(f"echo '{lines}' >> /etc/raftkv/raftkv.env; systemctl restart raftkv")

    assert "=200 # for the shop" in system.run("cat /proc/$(systemctl show --value -p MainPID raftkv)/environ")
    assert '"berlin"' in system.attempt(f"{RAFTKV} doctor --json").stdout
