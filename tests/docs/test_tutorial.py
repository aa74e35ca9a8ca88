"""The tutorial works as it is printed: its programs are saved under their names, and its commands run in one shell.

A *ground* is the directory and the environment in which the commands run.
"""

import re
import time
from dataclasses import replace

import pytest

from tests.docs.ground import empty_ground
from tests.docs.page import TUTORIAL
from tests.docs.program import deadline
from tests.docs.shell import examples, matches, plain, shell
from tests.support import PROGRAM_S

pytestmark = pytest.mark.long

REPEAT_S = 30.0
ONLY_LOOKS = re.compile(r"cat |tail |raftkv (get|why|cluster status)")
"""These commands are repeated until they print what is shown, because the test types faster than a reader."""
ABOUT_NODES = re.compile(r"raftkv (why|cluster)")
"""Their numbers and roles differ between runs. All other output must be exact."""
FROM_THE_BACKGROUND = re.compile(r"bash: line \d+: +\d+ Killed |killing n\d, the leader")
"""These lines can appear at any moment."""


def follow(bash, step):
    """Run a command until it prints what the tutorial shows, and return its output."""
    same = (lambda line: plain(line).replace("follower", "leader")) if ABOUT_NODES.match(step.command) else str
    step = replace(step, output=without_background(step.output))
    end = time.monotonic() + (REPEAT_S if ONLY_LOOKS.match(step.command) else 0)
    while True:
        with deadline(PROGRAM_S):
            status, printed = bash.run(step.command)
        printed = without_background(printed)
        if bool(status) == step.may_fail and matches(step.output, printed, same):
            return printed
        assert time.monotonic() < end, "\n".join([f"{TUTORIAL.name}:{step.line}: ended with {status}", *printed])
        time.sleep(0.2)


def without_background(lines):
    return tuple(line for line in lines if not FROM_THE_BACKGROUND.match(line))


def test_the_shop_of_the_tutorial_sells_each_seat_once_through_the_loss_of_the_leader_and_of_a_zone():
    sales_during_a_failure = []
    with empty_ground() as ground:
        environment = ground.environment | {"HOME": str(ground.directory), "PYTHONUNBUFFERED": ""}
        with shell(ground.directory, environment) as bash:
            for block in TUTORIAL.blocks:
                if block.language == "python":
                    (ground.directory / "shop" / block.lines[0].removeprefix("# ")).write_text(block.text)
                for step in examples(block) if block.language == "console" else ():
                    printed = follow(bash, step)
                    if step.command.startswith("(sleep"):
                        sales_during_a_failure.append(printed)

    assert sales_during_a_failure == [tuple(f"sold seat {seat}" for seat in range(30, 0, -1))] * 2
