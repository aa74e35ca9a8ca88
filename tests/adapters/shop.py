"""The settings and tasks of a Django project. Its store is $RAFTKV_ENDPOINTS."""

from __future__ import annotations

import os
import signal
from typing import Any

import django
from django.conf import settings
from django.core.management import execute_from_command_line

BACKEND = "raftkv.adapters.django.tasks.RaftkvBackend"

settings.configure(
    INSTALLED_APPS=["raftkv.adapters.django"],
    TASKS={"default": {"BACKEND": BACKEND, "QUEUES": ["default", "mails"]}},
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


def manage() -> None:
    execute_from_command_line()
