"""Programs that measure raftkv, alone or against etcd; see README.md in this directory."""

from importlib.util import find_spec

if _missing := [name for name in ("lmdb", "matplotlib", "numpy", "uvloop") if find_spec(name) is None]:
    raise SystemExit(f"the benchmarks need {', '.join(_missing)}: pip install '.[server,dev]'")
