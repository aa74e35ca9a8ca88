"""A Django project with a cache, sessions, tasks and rate limits.

usage: django_shop.py ENDPOINTS leave|resume. `leave` stores data of each kind, and `resume` checks and uses it. Then the
program prints "ready", and waits to be killed.
"""

import sys
from datetime import UTC, datetime
from decimal import Decimal

import django
from django.conf import settings
from django.contrib.sessions.backends.cache import SessionStore
from django.core.cache import cache
from limits import parse
from limits.storage import storage_from_string
from limits.strategies import STRATEGIES

import raftkv
import raftkv.adapters.rate_limits

kv = raftkv.connect(sys.argv[1], timeout=120)
CACHE = "raftkv.adapters.django.cache.RaftkvCache"
LASTING_S = 2_000_000_000
settings.configure(
    SECRET_KEY="shop",
    INSTALLED_APPS=["raftkv.adapters.django"],
    CACHES={
        "default": {"BACKEND": CACHE, "OPTIONS": {"client": kv}},
        "sessions": {"BACKEND": CACHE, "OPTIONS": {"client": kv, "prefix": "django/sessions/"}},
    },
    SESSION_CACHE_ALIAS="sessions",
    SESSION_COOKIE_AGE=LASTING_S,
    TASKS={"default": {"BACKEND": "raftkv.adapters.django.tasks.RaftkvBackend", "OPTIONS": {"client": kv, "ttl": 120}}},
)
django.setup()

from django_tasks import default_task_backend as backend  # noqa: E402 - it needs the settings
from django_tasks import task  # noqa: E402

CACHED = {"text": "Größe", "object": {"price": Decimal("9.90")}, "count": 41, "nothing": None}
LATER = datetime(2100, 1, 1, tzinfo=UTC)
LIMIT = parse("10 per 100 years")
"""The first window, which began in 1970, lasts until 2068."""


@task
def divide(dividend: int, divisor: int) -> float:
    return dividend / divisor


def work() -> None:
    backend.run(backend.queue("default").get(timeout=120))


def limiters() -> dict:
    storage = storage_from_string("raftkv://", client=kv)
    return {name: strategy(storage) for name, strategy in STRATEGIES.items()}


def leave() -> None:
    cache.set_many(CACHED, LASTING_S)
    cache.set("forever", 1, None)
    cache.set("expired", 1, 0.001)

    session = SessionStore()
    session["basket"] = ["tea"]
    session.save()

    tasks = {"done": divide.enqueue(6, divisor=3), "failed": divide.enqueue(1, 0)}
    work()
    work()
    tasks |= {"waiting": divide.enqueue(8, 2), "deferred": divide.using(run_after=LATER).enqueue(1, 1)}

    for name, limiter in limiters().items():
        assert [limiter.hit(LIMIT, name, cost=cost) for cost in (1, 1, 5)] == [True] * 3
    kv.put("session", session.session_key)
    for name, result in tasks.items():
        kv.put(f"task/{name}", result.id)


def resume_cache_and_session() -> None:
    assert cache.get_many([*CACHED, "forever", "expired"]) == CACHED | {"forever": 1}
    assert (cache.incr("count"), cache.add("text", ""), cache.add("expired", 2)) == (42, False, True)
    cache.clear()
    assert kv.count(prefix="django/cache/") == 0

    session = SessionStore(kv.require("session").text)
    assert session["basket"] == ["tea"]
    session.flush()
    assert kv.count(prefix="django/sessions/") == 0


def resume_tasks() -> None:
    done, failed, waiting, deferred = (
        divide.get_result(kv.require(f"task/{name}").text) for name in ("done", "failed", "waiting", "deferred")
    )
    assert (done.status, done.args, done.kwargs, done.return_value) == ("SUCCESSFUL", [6], {"divisor": 3}, 2)
    assert (failed.status, [error.exception_class for error in failed.errors]) == ("FAILED", [ZeroDivisionError])
    assert (waiting.status, deferred.status, deferred.task.run_after) == ("READY", "READY", LATER)

    assert backend.queue("default").retry(failed.id)
    work()
    work()

    waiting.refresh()
    failed.refresh()
    assert (waiting.return_value, failed.attempts) == (4, 2)
    assert backend.queue("default").counts() == {"waiting": 0, "running": 0, "delayed": 1, "failed": 1}


def resume_limits() -> None:
    for name, limiter in limiters().items():
        assert limiter.get_window_stats(LIMIT, name).remaining == 3, name
        assert [limiter.hit(LIMIT, name) for _ in range(4)] == [True, True, True, False], name


for step in {"leave": [leave], "resume": [resume_cache_and_session, resume_tasks, resume_limits]}[sys.argv[2]]:
    step()
print("ready", flush=True)  # noqa: T201
sys.stdin.readline()
