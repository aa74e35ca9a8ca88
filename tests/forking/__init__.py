"""Cheap starts of nodes and commands: a fork of a process that has the imports replaces a new interpreter.

    subprocess.Popen ─► plugin.py  chooses a template ─► template.py  forks twice ─► pytest adopts the child

The child has the requested arguments, environment, directory, descriptors and session, also in /proc. Signals and exit
codes work as usual. It differs from a real command in three ways: it starts sooner, it shares memory and the hash seed
with its template, and its `cmdline` and `environ` in /proc end with NUL bytes.

`REAL_STARTS=1` in the environment turns forking off, and the marker `real_starts` does so for one test. Only pytest's
own children are forked, only on Linux, and not while coverage is measured.
"""
