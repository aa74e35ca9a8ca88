"""Runs command lines of raftkv, each in a fork of this process, which saves the time of their imports.

Each line of the input is a JSON object with `arguments`, `stdin`, `environment` and `directory`. The answer is a line
with `code`, `output` and `errors`.
"""

import gc
import json
import os
import pkgutil
import signal
import sys
from contextlib import ExitStack
from importlib import import_module
from tempfile import TemporaryFile

import raftkv
from raftkv.cli.main import run

DEADLINE_S = 120
IMPORTED = ("raftkv.backup.", "raftkv.cli.", "raftkv.diagnosis.")


def answer(arguments, stdin, environment, directory):
    with ExitStack() as stack:
        files = [stack.enter_context(TemporaryFile("w+")) for _ in range(3)]
        files[0].write(stdin)
        files[0].seek(0)
        if (child := os.fork()) == 0:
            for number, file in enumerate(files):
                os.dup2(file.fileno(), number)
            os.chdir(directory)
            os.environ.update(environment)
            signal.alarm(DEADLINE_S)
            code = run(arguments)
            sys.stdout.flush()
            os._exit(code)
        code = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
        for file in files:
            file.seek(0)
        return {"code": code, "output": files[1].read(), "errors": files[2].read()}


for module in pkgutil.walk_packages(raftkv.__path__, "raftkv."):
    if module.name.startswith(IMPORTED):
        import_module(module.name)
gc.freeze()
for line in sys.stdin:
    print(json.dumps(answer(**json.loads(line))), flush=True)  # noqa: T201
