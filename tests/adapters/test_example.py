"""The example project `docs/examples/django` under real web servers, with PostgreSQL and three nodes."""

from __future__ import annotations

import itertools
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, suppress
from http.client import HTTPConnection
from pathlib import Path

import pytest

import raftkv
import raftkv.testing
from tests.needs import needs
from tests.pinned import installed
from tests.support import PROGRAM_S, WAIT_S, free_port, wait_for

EXAMPLE = Path(__file__).parents[2] / "docs/examples/django"
PACKAGES = ("gunicorn", "pyuwsgi", "psycopg2-binary")
SERVERS = {
    "gunicorn": ("from gunicorn.app.wsgiapp import run; run()", "shop.wsgi --workers 2 --bind"),
    "uwsgi": (
        "import pyuwsgi; pyuwsgi.run()",
        "--module shop.wsgi --master --lazy-apps --need-app -L -p 2 --enable-threads --die-on-term --http-socket",
    ),
}
HANGS_ONCE = """
    if text == "hang" and context.attempt == 1:
        __import__("threading").Event().wait()
    Order.objects"""


class Database:
    """PostgreSQL on a socket in its own directory. It refuses to run as root."""

    def __init__(self, stack: ExitStack) -> None:
        self._directory = stack.enter_context(tempfile.TemporaryDirectory(dir="/tmp"))
        self._programs = Path(subprocess.check_output(["pg_config", "--bindir"], text=True).strip())
        self._user = "nobody" if os.getuid() == 0 else None
        shutil.chown(self._directory, self._user or os.getuid())
        self.variables = {"PGHOST": self._directory, "PGPORT": "5432", "PGUSER": "shop", "PGDATABASE": "postgres"}
        self._run("initdb", "--no-sync", "--auth=trust", "--username=shop", "--encoding=UTF8", "data")
        self.control("start")
        stack.callback(self.control, "stop")

    def control(self, action: str) -> None:
        self._run("pg_ctl", "-D", "data", "-l", "log", "-o", f"-F -h '' -k {self._directory}", action)

    def column(self, query: str) -> set[str]:
        return set(self._run("psql", "-Atc", query).split())

    def _run(self, program: str, *arguments: str) -> str:
        command = [self._programs / program, *arguments]
        return subprocess.check_output(
            command, cwd=self._directory, env=self.variables, user=self._user, text=True, timeout=PROGRAM_S
        )


class Shop:
    """A copy of the project, everything that it runs on, and a visitor."""

    def __init__(self, stack: ExitStack, folder: Path, packages: Path) -> None:
        flags = ["--quota-backend-bytes=16MB"]
        self.cluster = stack.enter_context(raftkv.testing.cluster(3, flags=flags, links=False))
        self.kv = stack.enter_context(self.cluster.connect(timeout=WAIT_S))
        self.database = Database(stack)
        self.confirmed = set[str]()
        self._stack, self._port, self._cookie = stack, free_port(), ""
        self._folder = shutil.copytree(EXAMPLE, folder / "project", ignore=shutil.ignore_patterns("__pycache__"))
        self._variables = {
            **self.database.variables,
            "HOME": str(folder),
            "PATH": os.environ["PATH"],
            "PYTHONPATH": str(packages),
            "SECRET_KEY": "test",
            "RAFTKV_ENDPOINTS": ",".join(self.cluster.endpoints),
        }

    def edit(self, file: str, old: str, new: str) -> None:
        path = self._folder / "shop" / file
        assert old in path.read_text()
        path.write_text(path.read_text().replace(old, new))

    def start(self, *arguments: str) -> subprocess.Popen[bytes]:
        command = [sys.executable, "-B", *arguments]
        process = subprocess.Popen(command, cwd=self._folder, env=self._variables, process_group=0)
        self._stack.callback(kill, process)
        return process

    def serve(self, server: str) -> subprocess.Popen[bytes]:
        def is_up() -> bool:
            assert process.poll() is None
            with suppress(ConnectionError):
                return self.ask("/products/0")[0] == 200
            return False

        code, flags = SERVERS[server]
        process = self.start("-c", code, *flags.split(), f"127.0.0.1:{self._port}")
        wait_for(is_up, server)
        return process

    def ask(self, path: str, body: str | None = None) -> tuple[int, str]:
        """Raises TimeoutError if the request hangs."""
        with closing(HTTPConnection("127.0.0.1", self._port, timeout=WAIT_S)) as connection:
            connection.request("GET" if body is None else "POST", path, body, {"Cookie": self._cookie})
            response = connection.getresponse()
            self._cookie = response.getheader("Set-Cookie", self._cookie).partition(";")[0]
            return response.status, response.read().decode()

    def order(self, text: str = "tea") -> bool:
        status, task_id = self.ask("/orders", text)
        assert status in (202, 503)
        if status == 202:
            self.confirmed.add(task_id)
        return status == 202

    def place_all_orders(self, text: str = "tea") -> None:
        """Order once more, and check that every confirmed order reaches the database."""
        wait_for(lambda: self.order(text), "a confirmed order")
        wait_for(lambda: not self.kv.queue("django/tasks/queues/default").count(), "an empty queue")
        assert self.confirmed <= self.database.column("select task_id from shop_order")

    def bills(self) -> set[str]:
        return self.database.column("select run_id from shop_bill")

    def wait_for_bill(self) -> None:
        before = self.bills()
        wait_for(lambda: self.bills() - before, "a run of the schedule")


def kill(process: subprocess.Popen[bytes]) -> None:
    if process.poll() is None:
        os.killpg(process.pid, signal.SIGKILL)
    process.wait()


@pytest.fixture
def shop(tmp_path: Path) -> Iterator[Shop]:
    with ExitStack() as stack:
        yield Shop(stack, tmp_path, installed(*PACKAGES))


@pytest.mark.rotated
@needs("pg_config")
@pytest.mark.parametrize("server", SERVERS)
def test_the_example_project_survives_a_bad_day_without_an_operator(shop: Shop, server: str) -> None:
    shop.edit("settings.py", '"30s"', '"3s"')
    shop.edit("urls.py", "* 2000", "* 6000")
    shop.edit("tasks.py", "\n    Order.objects", HANGS_ONCE)
    shop.edit("wsgi.py", "bill.enqueue(run.id)", '(bill.enqueue(run.id), run.done(kv.op.increment("runs/" + run.id)))')
    assert shop.start("manage.py", "migrate", "--run-syncdb").wait(PROGRAM_S) == 0
    billed = {"at": time.strftime("%Y-%m-01T00:00:00Z", time.gmtime()), "attempt": 1, "done": True, "token": 1}
    revision = shop.kv.put("schedules/bill", raftkv.Json(billed)).revision
    old = shop.serve(server)
    assert shop.ask("/visits") == (200, "1")
    wait_for(lambda: shop.kv.get("schedules/bill").mod_revision > revision, "a leader of the schedule")
    wait_for(lambda: shop.kv.count(prefix="schedules/bill/") == 2, "both web workers")

    # A deployment edits the schedule. With "all", each period since the last bill could count as missed.
    deployed = time.strftime("schedules/bill@%Y-%m-%dT%H:%M:%SZ", time.gmtime())
    old.terminate()
    old.wait(PROGRAM_S)
    shop.edit("wsgi.py", '"0 0 1 * *"', '"2s"')
    shop.edit("wsgi.py", "name=", 'missed="all", name=')
    shop.serve(server)

    # Visitors read twice as many pages as the store can hold. Then orders fill it, because no worker runs yet.
    assert {shop.ask(f"/products/{number}")[0] for number in range(170)} == {200}
    wait_for(lambda: not shop.order("x" * 200_000) and shop.kv.count(prefix="django/cache/") < 5, "a full store")
    assert shop.ask("/products/1")[0] == 200
    worker = shop.start("manage.py", "raftkv_worker")
    shop.place_all_orders()

    shop.place_all_orders("hang")

    shop.database.control("restart")
    shop.place_all_orders()
    shop.wait_for_bill()

    shop.cluster.kill("n1", "n2")
    assert {shop.ask(f"/products/{number}")[0] for number in range(50)} == {200}
    assert not shop.order()
    assert shop.ask("/visits")[0] == 500
    shop.cluster.start("n1", "n2")
    shop.place_all_orders()
    shop.wait_for_bill()

    assert shop.ask("/visits") == (200, "2")
    assert min(shop.bills()) >= deployed
    assert {item.text for item in shop.kv.range(prefix="runs/")} == {"1"}
    assert worker.poll() is None


LOGIN = """
def login(request, user):
    attempts = cache.get(f"logins/{user}", [])
    if len(attempts) >= 2:
        return HttpResponse(status=429)
    cache.set(f"logins/{user}", [*attempts, "x" * 2000], 3600)
    return HttpResponse()

urlpatterns = [path("login/<user>", login), """
"""A rate limit that keeps a list in the cache, as Django REST framework does."""


@needs("pg_config")
def test_the_example_project_gets_right_answers_or_errors_while_the_store_fills_and_empties(shop: Shop) -> None:
    def visit(user: object) -> bool:
        """Return whether the rate limit and the session have worked. If not, they must have failed visibly."""
        logins = [shop.ask(f"/login/{user}")[0] for _ in range(3)]
        answered = [status for status in logins if status != 500]
        assert answered == [200, 200, 429][: len(answered)]
        status, text = shop.ask("/visits")
        assert status == 500 or int(text) == next(visits)
        assert shop.ask(f"/products/{len(shop.confirmed)}")[0] == 200
        return 500 not in (*logins, status)

    visits, percent = itertools.count(1), "x" * 163_000
    shop.edit("urls.py", "urlpatterns = [", LOGIN)
    assert shop.start("manage.py", "migrate", "--run-syncdb").wait(PROGRAM_S) == 0
    shop.serve("gunicorn")
    assert all(shop.order(percent) for _ in range(70))

    for share in range(70, 96):
        assert shop.order(percent)
        assert visit(share)
    for share in range(96, 105):
        shop.order(percent)
        visit(share)
    wait_for(lambda: not shop.order(percent) and shop.kv.maintenance.alarms(), "a full store")
    assert not visit("full")

    shop.start("manage.py", "raftkv_worker")
    shop.place_all_orders()
    wait_for(lambda: not shop.kv.maintenance.alarms(), "the end of the alarm")
    assert visit("empty")
