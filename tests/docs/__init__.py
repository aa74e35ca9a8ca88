"""Test the manual (README.md and docs/*.md): its examples must work as printed, and everything that it names must
exist.

| in a page | how it is tested |
|---|---|
| ```python | all blocks of a page run in order, in one namespace; `await` is allowed outside of functions; they pass mypy |
| ```console | lines that begin with `$ ` run in order, in one shell with raftkv, etcdctl, python and curl |
| ```sh, ```text and others | these blocks do not run, but the commands of raftkv in them must exist |
| tables of flags, commands in `code` | these are compared with the program |
| links, and paths of this project in `code` | the targets must exist |

**Environment.** The Python and shell examples of a page share an empty directory and a node. The addresses
`127.0.0.1:2379`, `localhost:2379` and `10.0.0.1:2379` and the default endpoint lead to this node. A page that contains
`10.0.0.2:2379` has three nodes, 10.0.0.1 to 10.0.0.3, with their peer URLs on port 2380. Any other address is replaced
by a free port on loopback, which stays the same for the whole page. The directory also contains `cluster/`. At the end
of the page, the test stops a cluster that `raftkv cluster up` has started. Only production.md runs on the hosts of
`hosts/`, with its addresses unchanged. There, a command with the comment `# repeat until` may need several attempts.
The tutorial starts its own cluster; see `test_tutorial.py`.

**Output.** The standard output and standard error of a command together must equal the lines under the command. All
numbers, IDs and times count as equal, and so do runs of spaces or dashes. A line `...` matches any lines. Without lines
under the command, the command may print anything. A command must exit with 0, unless the manual shows its `Error:`. A
command may continue after a backslash at the end of a line, or as a here-document. The test stops commands with `&` at
the end of the page.
"""
