"""Windows' CPython from conda-forge under Wine, with the packages of the extra `cli`."""

import os
import shutil
import subprocess
import sys
import tomllib
from contextlib import contextmanager
from pathlib import Path

from tests.compat.packages import HOME, create_once, run

VERSION = "3.12"
ROOT = Path(__file__).parents[2]
BOOT_S = 600


@contextmanager
def windows_python(prefix: Path):
    """Yield the command that runs it with this checkout. Wine's processes and files end with the block."""
    python = _installed()
    variables = [f"WINEPREFIX={prefix}", "WINEDEBUG=-all", "WINEDLLOVERRIDES=mscoree,mshtml=", "LC_ALL=C.UTF-8"]
    env = ["env", "--unset=DISPLAY", *variables, f"PYTHONPATH=Z:{ROOT}"]
    try:
        # Wine's services must start now, or they would keep the pipes of the first test open.
        for words in (["wineserver", "--persistent"], ["wine", "wineboot", "-i"], ["wine", "winecfg", "-v", "win10"]):
            subprocess.run([*env, *words], stdin=subprocess.DEVNULL, check=True, timeout=BOOT_S)
        yield [*env, "wine", str(python)]
    finally:
        for flag in ("--kill", "--wait"):
            subprocess.run([*env, "wineserver", flag], check=False, timeout=BOOT_S)
        shutil.rmtree(prefix)


def _installed() -> Path:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    packages = [*project["dependencies"], *project["optional-dependencies"]["cli"]]
    folder = HOME / "windows-python"
    home = folder / "environment"

    def install():
        shutil.rmtree(home, ignore_errors=True)
        conda = ["micromamba", "create", "-y", "-q", "-p", os.fspath(home), "-c", "conda-forge"]
        run([*conda, "--platform=win-64", f"python={VERSION}"], folder)
        pip = [sys.executable, "-m", "pip", "install", "--quiet", "--no-compile", f"--target={home}/Lib/site-packages"]
        run([*pip, "--platform=win_amd64", f"--python-version={VERSION}", "--only-binary=:all:", *packages], folder)

    create_once(folder, (VERSION, packages), install)
    return home / "python.exe"
