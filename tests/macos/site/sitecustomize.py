"""Makes a Python process on Linux resemble one on macOS. Python imports this file at its start if its directory is in
PYTHONPATH, so it also applies to all child processes.
"""

import errno
import fcntl
import importlib
import os
import resource
import socket
import sys
import sysconfig
import time

LINUX_ONLY = {
    os: (
        "posix_fadvise POSIX_FADV_ posix_fallocate fdatasync memfd_create pipe2 eventfd pidfd_open splice copy_file_range "
        "sched_getaffinity sched_setaffinity getxattr setxattr listxattr O_DIRECT= O_TMPFILE O_PATH O_NOATIME RWF_"
    ),
    socket: (
        "SO_PEERCRED SOCK_CLOEXEC SOCK_NONBLOCK TCP_KEEPIDLE TCP_USER_TIMEOUT TCP_INFO TCP_CORK TCP_QUICKACK MSG_MORE "
        "AF_NETLINK"
    ),
    resource: "prlimit RUSAGE_THREAD",
    time: "CLOCK_BOOTTIME",
}
"""Beginnings of the names that macOS lacks. `=` marks the end of a name."""
F_FULLFSYNC = 51
OPEN_MAX = 10_240
SOCKET_PATH_BYTES_MAX = 103

real_stat, real_fcntl, real_getrlimit, real_setrlimit = os.stat, fcntl.fcntl, resource.getrlimit, resource.setrlimit


def hide_proc(path):
    if isinstance(path, str | os.PathLike) and f"{path}/".startswith(("/proc/", "/sys/")):
        raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), path)


def audit(event, arguments):
    if event in ("open", "os.listdir", "os.scandir"):
        hide_proc(arguments[0])
    elif event == "socket.bind" and isinstance(arguments[1], str) and len(arguments[1]) > SOCKET_PATH_BYTES_MAX:
        raise OSError("AF_UNIX path too long")


def stat(path, **options):
    hide_proc(path)
    return real_stat(path, **options)


def control(file, command, *arguments):
    return os.fsync(file) if command == F_FULLFSYNC else real_fcntl(file, command, *arguments)


def getrlimit(kind):
    return (256, resource.RLIM_INFINITY) if kind == resource.RLIMIT_NOFILE else real_getrlimit(kind)


def setrlimit(kind, limits):
    if kind != resource.RLIMIT_NOFILE:
        real_setrlimit(kind, limits)
    elif not 0 <= limits[0] <= OPEN_MAX:
        raise ValueError("current limit exceeds maximum limit")


# Under the name "darwin", these modules would look for files that only a Mac has.
sysconfig.get_config_vars()
for module_name in ("ctypes", "shutil", "urllib.request"):
    importlib.import_module(module_name)

for module, beginnings in LINUX_ONLY.items():
    for name in dir(module):
        if f"{name}=".startswith(tuple(beginnings.split())):
            delattr(module, name)
os.stat, resource.getrlimit, resource.setrlimit = stat, getrlimit, setrlimit
fcntl.fcntl, fcntl.F_FULLFSYNC = control, F_FULLFSYNC
sys.platform = "darwin"
sys.addaudithook(audit)
