"""The base image of the Dockerfile. No test contacts a registry of images.

After `podman pull docker.io/library/python:3.14-slim`, the tests use that image. Otherwise, they build a stand-in with
the same programs: Debian from the mirror that apt uses, and Python from conda-forge.
"""

import re
import shutil
import ssl
import subprocess
from pathlib import Path

from tests.compat.packages import HOME, create_once, run

DOCKERFILE = Path(__file__).parents[2] / "cluster/container/Dockerfile"
(VERSION,) = set(re.findall(r"^FROM python:([\d.]+)-slim", DOCKERFILE.read_text(), re.MULTILINE))
NAME = f"docker.io/library/python:{VERSION}-slim"
PATH = "/opt/python/bin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"


def loading_command(scratch: Path) -> list[str]:
    """Return the arguments of podman that add the base image to an empty storage."""
    if subprocess.run(["podman", "image", "exists", NAME], capture_output=True, check=False).returncode == 0:
        run(["podman", "save", "--output=base.tar", NAME], scratch)
        return ["load", f"--input={scratch / 'base.tar'}"]
    return ["import", f"--change=ENV PATH={PATH}", str(stand_in()), NAME]


def stand_in() -> Path:
    """Return an archive of the stand-in's files."""
    folder = HOME / "base-image"
    create_once(folder, NAME, lambda: _build(folder))
    return folder / "files.tar"


def _build(folder: Path) -> None:
    root = folder / "root"
    shutil.rmtree(root, ignore_errors=True)
    bootstrap_debian(root, "ca-certificates,netbase,tzdata")
    place = [f"--prefix={root}/opt/python", "--relocate-prefix=/opt/python", "--always-copy"]
    run(["micromamba", "create", "-y", "-q", *place, "-c", "conda-forge", f"python={VERSION}", "pip"], folder)
    if authorities := ssl.get_default_verify_paths().cafile:  # The build must trust the proxies that this host trusts.
        shutil.copyfile(authorities, root / "etc/pip-ca.crt")
        (root / "etc/pip.conf").write_text("[global]\ncert=/etc/pip-ca.crt\n")
    run(["tar", "--create", "--file=files.tar", f"--directory={root}", "."], folder)
    shutil.rmtree(root)


def bootstrap_debian(root: Path, packages: str) -> None:
    """Install a minimal Debian with these packages, which are separated by commas."""
    suite, *mirror = _debian_source()
    debootstrap = ["debootstrap", "--variant=minbase", f"--include={packages}", suite, str(root), *mirror]
    run(
        ["unshare", "--mount", *debootstrap], root.parent
    )  # Its mounts end with the namespace, also after an interrupt.


def _debian_source() -> list[str]:
    """Return the suite and the mirror of this host. On other systems than Debian, debootstrap chooses the mirror."""
    if not shutil.which("apt-get"):
        return ["stable"]
    command = ["apt-get", "indextargets", "--format=$(CODENAME) $(REPO_URI)", "Label: Debian", "Identifier: Packages"]
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout.split()[:2] or ["stable"]
