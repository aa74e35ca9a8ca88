"""The views. In an outage of the store, products work, orders get the status 503, and visits fail."""

from contextlib import suppress

import limits
from django.core.cache import cache
from django.http import HttpRequest, HttpResponse
from django.urls import path
from django.views.decorators.http import require_POST

import raftkv
from raftkv.adapters.rate_limits import RaftkvStorage
from shop.store import kv
from shop.tasks import place_order

ORDERS = limits.parse("1000/hour")
limiter = limits.strategies.SlidingWindowCounterRateLimiter(RaftkvStorage(client=kv))


def product(request: HttpRequest, number: int) -> HttpResponse:
    """A cached page, which also works without its cache."""

    def render() -> str:
        return f"<p>Product {number} is excellent.</p>" * 2000

    with suppress(raftkv.RequestError):
        return HttpResponse(cache.get_or_set(f"product/{number}", render, 3600))
    return HttpResponse(render())


def visits(request: HttpRequest) -> HttpResponse:
    request.session["visits"] = request.session.get("visits", 0) + 1
    return HttpResponse(request.session["visits"])


@require_POST
def order(request: HttpRequest) -> HttpResponse:
    """An order is confirmed only when its task is stored."""
    text = request.body.decode(errors="replace")  # uWSGI resets the connection if a body stays unread.
    try:
        if not limiter.hit(ORDERS, request.META["REMOTE_ADDR"]):
            return HttpResponse("Too many orders.", status=429)
        return HttpResponse(place_order.enqueue(text).id, status=202)
    except raftkv.RequestError:
        return HttpResponse("The order could not be confirmed.", status=503)


urlpatterns = [path("products/<int:number>", product), path("visits", visits), path("orders", order)]
