"""Runs a command that must end when a lease does, even if the process that renews the lease dies or hangs.

    wrapper (wrapper.py)  ── start, deadline, signal ──►  guard (program.py)  ──►  command  ──►  its workers
      renews the lease    ◄── ready, started, lost, ended ──   has no threads and no network

The *wrapper* is the process of `raftkv lock`, and the *guard* is its child. The wrapper moves the deadline with each
renewal. The guard ends the command (command.py) at the deadline, or when the wrapper's end of their socket (channel.py)
closes. If the guard dies or hangs, the wrapper kills the command. On Linux, both adopt orphans (orphans.py), so no
process escapes by a new session, a double fork or the death of its parent.

A wrapper starts each guard from the files that are installed at that time, which might be those of another release. So
arguments need defaults, and a new fact needs a new message, which older wrappers ignore.

Not implemented: cgroups. If both are killed at once, the kernel sends only SIGTERM: to the process group of a service,
or to the first process of a script. `Command` explains these two modes.
"""
