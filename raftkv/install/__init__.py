"""Everything that a host needs besides the program, and the installer that puts it there.

| file | content |
|---|---|
| `__main__.py` | the installer. Python runs it from inside the wheel: `python3 WHEEL/raftkv/install` |
| `server.lock` | the tested versions of a node's dependencies, for the installer, the image and `make demo` |
| `systemd/` | the units and settings of a member and of the backup |
| `monitoring/` | a configuration and alerts for Prometheus, and a dashboard for Grafana |

The installer changes only the host on which it runs, and supports only systemd.
"""
