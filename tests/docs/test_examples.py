"""The examples of the manual do what it says.

A page's *ground* is the directory and the nodes with which its examples run. `tests/docs/__init__.py` has the rules
for examples. docs/glossary.md explains *namespace*.
"""

from __future__ import annotations

import re
import shlex
import subprocess
import sys
import threading
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.client.in_namespace import NAMESPACE, USER, add_namespace_user, enter_namespace
from tests.docs.ground import OURS, Ground, ground_of
from tests.docs.page import PRODUCTION, ROOT, TUTORIAL, Block, Page, pages
from tests.docs.program import deadline, program, surroundings
from tests.docs.shell import examples, matches, shell
from tests.forking.launching import launcher
from tests.needs import require
from tests.state.auth.signing_in import PASSWORD

pytestmark = pytest.mark.long

DEADLINE_S = 150.0
"""For a whole page on a slow host; it only ends examples that never end."""


def try_out(page: Page, prepare: Callable[[Ground], None] = lambda _: None) -> None:
    """Run the examples of a page in order, after `prepare`.

    Raises:
        AssertionError: a command does not do what is shown. Exceptions of Python examples are passed on.
    """
    blocks = [block for block in page.blocks if block.language in ("python", "console")]
    if not blocks:
        return
    for name in ("etcdctl", "curl"):
        if any(name in block.text for block in blocks):
            require(name)
    with ExitStack() as stack:
        stack.enter_context(deadline(DEADLINE_S))
        ground = stack.enter_context(ground_of(page))
        prepare(ground)
        script = ground.commands / "raftkv"
        script.write_text(script.read_text().replace("exec ", f"exec {shlex.join(stack.enter_context(launcher()))} "))
        environment = ground.environment
        stack.enter_context(surroundings(ground.directory, environment))
        python = stack.enter_context(program(page.name))
        bash = stack.enter_context(shell(ground.directory, environment))
        for block in blocks:
            if block.language == "python":
                python.run(block, ground.here(block.text))
                continue
            for example in examples(block):
                if example.command.endswith("/bin/activate"):
                    continue  # `test_newcomer.py` creates this environment.
                wrong = bash.try_out(example, ground.here(example.command))
                assert not wrong, f"{page.name}:{example.line}: {wrong}"


@pytest.mark.parametrize(
    "page", [page for page in pages() if page not in (PRODUCTION, TUTORIAL)], ids=lambda page: page.name
)
def test_the_examples_of_a_page_run_and_print_what_it_shows(page: Page) -> None:
    try_out(page)


def test_the_tests_that_the_page_of_jobs_shows_pass_under_pytest(tmp_path):
    tests = [block.text for block in Page(ROOT / "docs/jobs.md").blocks if "def test_" in block.text]
    (tmp_path / "test_worker.py").write_text("\n".join(tests))
    (tmp_path / "conftest.py").write_text('pytest_plugins = ["raftkv.testing.fixtures"]')

    done = subprocess.run(
        [sys.executable, "-m", "pytest"], cwd=tmp_path, capture_output=True, text=True, timeout=DEADLINE_S, check=False
    )

    assert done.returncode == 0, done.stdout + done.stderr
    assert f"{len(tests)} passed" in done.stdout


def written(directory: Path, *blocks: tuple[str, str]) -> Page:
    path = directory / "page.md"
    path.write_text("".join(f"```{language}\n{text}\n```\n" for language, text in blocks))
    return Page(path)


@pytest.mark.parametrize(
    ("name", "language"),
    [
        ("README.md", "python"),
        ("docs/getting-started.md", "python"),
        ("docs/python-client.md", "python"),
        ("docs/python-connections.md", "python"),
        ("docs/jobs.md", "python"),
        ("docs/everyday-data.md", "console"),
    ],
)
def test_the_examples_for_applications_run_in_a_namespace_as_its_user(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str, language: str
) -> None:
    def prepare(ground: Ground) -> None:
        endpoint = ground.here("127.0.0.1:2379")
        add_namespace_user(endpoint)
        enter_namespace(monkeypatch, endpoint)
        module = f"-m raftkv --namespace {NAMESPACE} --user {USER}:{PASSWORD.format(name=USER)}"
        (ground.commands / "raftkv").write_text(OURS.format(python=sys.executable, module=module))

    needs_root_or_is_about_namespaces = re.compile(r"\.snapshot\(|namespace[ =]")
    texts = [
        block.text.replace(" revert --prefix", f" --namespace {NAMESPACE} --user {USER} revert --prefix").rstrip()
        for block in Page(ROOT / name).blocks
        if block.language == language and not needs_root_or_is_about_namespaces.search(block.text)
    ]
    assert texts

    try_out(written(tmp_path, *((language, text) for text in texts)), prepare)


def test_python_and_shell_examples_of_a_page_share_a_store_and_a_directory(tmp_path: Path) -> None:
    page = written(
        tmp_path,
        ("python", 'import raftkv\nkv = raftkv.connect("10.0.0.1:2379")\nkv.put("a", "1")'),
        (
            "console",
            "$ raftkv get a   # and no address\na\n7\n$ WORD=there\n$ etcdctl --endpoints localhost:2379 put b $WORD",
        ),
        ("python", 'assert kv.get("b").text == "there"\nkv.close()'),
        ("console", "$ cat > file <<END\nwritten\nEND\n$ cat \\\n  file\nwritten\n\n$ raftkv endpoint health\n..."),
        (
            "python",
            'import raftkv.aio\nasync with raftkv.aio.connect() as kv:\n    await kv.put("c", "2")',
        ),
        ("text", "never run"),
    )

    try_out(page)


@pytest.mark.parametrize(
    ("language", "text", "complaint"),
    [
        ("console", "$ echo one two\none three", "and prints\n *one two"),
        ("console", "$ raftkv put a", "ended with 128"),
        ("console", "$ curl http://example.com", "asks http://example.com"),
        ("console", "no command", "begins with a command"),
        ("python", "assert 1 > 2, 'so it is'", "so it is"),
    ],
)
def test_an_example_with_other_output_fails(tmp_path: Path, language: str, text: str, complaint: str) -> None:
    page = written(tmp_path, (language, text))

    with pytest.raises((AssertionError, ValueError), match=complaint):
        try_out(page)


def test_an_example_that_never_ends_is_stopped() -> None:
    with pytest.raises(TimeoutError), deadline(0.01):
        threading.Event().wait()


def test_a_failed_example_names_its_page_and_line(tmp_path: Path) -> None:
    page = written(tmp_path, ("python", "fine = 1"), ("python", "\nfine / 0"))

    with pytest.raises(ZeroDivisionError) as raised:
        try_out(page)

    last = raised.traceback[-1]
    assert (str(last.path), last.lineno + 1) == ("page.md", 6)


def test_output_that_differs_between_runs_counts_as_equal() -> None:
    (example,) = examples(Block("console", 1, ("$ x", "member 7a3f1c02e4b5d6f8 after  1.5 ms", "...", "+----+ 1,704")))

    assert matches(example.output, ["member f4b5829319bd969d after 12 µs", "more", "still more", "+-------+ 5"])
    assert matches(example.output, ["member 0 after 12 µs", "+-------+ 5"])
    assert not matches(example.output, ["member 0 before 12 µs", "+-------+ 5"])
