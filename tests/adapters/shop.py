"""The settings and tasks of a Django project. Its store is $RAFTKV_ENDPOINTS."""

from __future__ import annotations

import asyncio
import json
import multiprocessing
import os
import signal
import threading
from typing import Any

import django
from django.conf import settings
from django.core.management import execute_from_command_line

BACKEND = "raftkv.adapters.django.tasks.RaftkvBackend"
OPTIONS = json.loads(os.environ.get("SHOP_OPTIONS", "{}"))

settings.configure(
    INSTALLED_APPS=["raftkv.adapters.django"],
    TASKS={"default": {"BACKEND": BACKEND, "QUEUES": ["default", "mails"], "OPTIONS": OPTIONS}},
    LOGGING_CONFIG=None,
)
django.setup()

from django_tasks import task  # noqa: E402 - it needs the settings


@task
def add(first: int, second: int) -> int:
    return first + second


@task(takes_context=True)
async def fail_until(context: Any, attempt: int) -> str:
    if context.attempt < attempt:
        raise ValueError(f"attempt {context.attempt}")
    return "done"


@task
def text_of(size: int) -> str:
    return "x" * size


@task(queue_name="mails")
def stop_worker() -> str:
    os.kill(os.getpid(), signal.SIGTERM)
    return "finished"


release = threading.Event()


@task
def hang() -> None:
    release.wait()


@task
async def hang_in_coroutine() -> None:
    await asyncio.Event().wait()


@task
def fork_children() -> list[int | None]:
    """Return the sum of a pool, and the exit codes of a child that succeeds and of one that is terminated at once."""
    forking = multiprocessing.get_context("fork")
    with forking.Pool(2) as pool:
        total = sum(pool.map(abs, range(10)))
    children = [forking.Process(target=int), forking.Process(target=release.wait)]
    for child in children:
        child.start()
    children[1].terminate()
    for child in children:
        child.join()
    return [total, *(child.exitcode for child in children)]


def manage() -> None:
    execute_from_command_line()
