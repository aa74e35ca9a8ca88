"""The adapters while the store does not answer.

Adapters are raftkv's backends for Django and `limits`. `shop` is the Django project of these tests.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest
from django.contrib.sessions.middleware import SessionMiddleware
from django.http import HttpResponse
from django.template import Context, Engine
from django.test import RequestFactory, override_settings
from django.views.decorators.cache import cache_page

import raftkv
import raftkv.testing
from raftkv.adapters import outages
from raftkv.adapters.django.cache import RaftkvCache
from raftkv.adapters.django.tasks import RaftkvBackend
from raftkv.adapters.rate_limits import RaftkvStorage
from tests.adapters import shop
from tests.support import WAIT_S, free_port, wait_for

pytestmark = pytest.mark.long

NOT_SENT = "not sent during an outage"


def adapters_of(kv: raftkv.Client) -> tuple[RaftkvCache, RaftkvStorage]:
    return RaftkvCache("", {"OPTIONS": {"client": kv}}), RaftkvStorage(client=kv)


def test_after_one_timeout_no_call_of_the_same_client_waits() -> None:
    with raftkv.connect(f"127.0.0.1:{free_port()}", timeout=0.05) as kv:
        with pytest.raises(raftkv.DeadlineExceeded, match=r"^the deadline passed"):
            adapters_of(kv)[0].get("a")
        cache, limits = adapters_of(kv)
        tasks = RaftkvBackend("default", {"OPTIONS": {"client": kv}})
        by_arguments: list[tuple[tuple[Any, ...], list[Callable[..., object]]]] = [
            ((shop.add, [1, 2], {}), [tasks.enqueue]),
            (("default.1",), [tasks.get_result]),
            ((), [cache.clear, limits.reset]),
            (("a",), [cache.get, cache.has_key, cache.touch, cache.incr, cache.delete, limits.get, limits.clear]),
            (({"a": 1},), [cache.get_many, cache.set_many, cache.delete_many]),
            (("a", 1), [cache.set, cache.add, limits.incr, limits.get_sliding_window, limits.clear_sliding_window]),
            (("a", 1, 1), [limits.acquire_entry, limits.acquire_sliding_window_entry, limits.get_moving_window]),
        ]

        for arguments, methods in by_arguments:
            for method in methods:
                with pytest.raises(raftkv.Unavailable, match=NOT_SENT) as raised:
                    method(*arguments)
                assert raised.value.outcome is raftkv.Outcome.NOT_APPLIED


def test_a_session_that_cannot_be_read_keeps_its_cookie_and_its_data(
    kv: raftkv.Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(key: str) -> None:
        raise raftkv.Unavailable("no leader")

    monkeypatch.setattr(outages, "CONFIRM_S", WAIT_S)
    default = {"BACKEND": "raftkv.adapters.django.cache.RaftkvCache", "OPTIONS": {"client": kv}}
    with override_settings(CACHES={"default": default}, SESSION_ENGINE="django.contrib.sessions.backends.cache"):
        site = SessionMiddleware(lambda request: HttpResponse(request.session.get("user", "anonymous")))
        session = site.SessionStore()
        session["user"] = "ann"
        session.save()
        request = RequestFactory().get("/", HTTP_COOKIE=f"sessionid={session.session_key}")

        with monkeypatch.context() as outage:
            outage.setattr(kv, "get", fail)
            response = site(request)

        assert (response.content, response.cookies) == (b"anonymous", {})
        with pytest.raises(raftkv.Unavailable, match="no leader"):
            request.session.save()
        assert site(request).content == b"ann"


def test_cached_pages_and_fragments_are_rendered_during_an_outage() -> None:
    engine = Engine(builtins=["django.templatetags.cache"])
    menu = engine.from_string("{% cache 60 menu %}soup{% endcache %}")
    with raftkv.connect(f"127.0.0.1:{free_port()}", timeout=0.05) as kv:
        default = {"BACKEND": "raftkv.adapters.django.cache.RaftkvCache", "OPTIONS": {"client": kv}}
        with override_settings(CACHES={"default": default}, ALLOWED_HOSTS=["testserver"]):
            view = cache_page(60)(lambda _: HttpResponse(menu.render(Context())))

            assert view(RequestFactory().get("/")).content == b"soup"


def test_one_slow_call_is_no_outage(kv: raftkv.Client, monkeypatch: pytest.MonkeyPatch) -> None:
    def time_out(*_: object, **__: object) -> None:
        raise raftkv.DeadlineExceeded("only this call")

    monkeypatch.setattr(kv, "put", time_out)
    monkeypatch.setattr(outages, "CONFIRM_S", WAIT_S)
    cache, _ = adapters_of(kv)

    with pytest.raises(raftkv.DeadlineExceeded):
        cache.set("a", 1)

    assert cache.get("a", "missing") == "missing"


def test_calls_wait_through_a_failover_and_work_again_after_a_lost_quorum() -> None:
    with raftkv.testing.cluster(3, links=False) as cluster, cluster.connect(timeout=WAIT_S) as patient:
        cluster.kill(leader := cluster.leader)
        adapters_of(patient)[0].set("a", 1)
        cluster.kill(cluster.leader)
        with cluster.connect(timeout=1) as kv:
            cache, limits = adapters_of(kv)
            assert not limits.check()
            with pytest.raises(raftkv.Unavailable, match=NOT_SENT):
                cache.get("a")

            cluster.start(leader)

            wait_for(limits.check, "the end of the outage")
