"""Cheap starts of nodes and commands: a fork of a process that has the imports replaces a new interpreter.

    subprocess.Popen ─► forks.py  asks commands.py for a template ─► template.py  forks twice ─► the caller adopts the child

The child has the requested arguments, environment, directory, descriptors, session and network namespace, also in /proc.
Signals and exit codes work as usual. It differs from a real command in four ways: it starts sooner, it shares memory
and the hash seed with its template, its `cmdline` and `environ` in /proc end with NUL bytes, and its exit does not
finalize the template's modules.

`commands.py` lists the programs. Those that start nodes get a copy of their template as an extra child, and fork from
that. A shell's command is forked if it begins with the words of `launching.launcher`.

`REAL_STARTS=1` in the environment turns forking off, and the marker `real_starts` does so for one test. Forking needs
Linux, and is off while coverage is measured.
"""
