"""Django's own tests of caches, sessions and tasks, with raftkv's backends in the settings."""

import os

import django
import pytest
from django.conf import settings

CACHE = {"BACKEND": "raftkv.adapters.django.cache.RaftkvCache", "LOCATION": os.environ["TESTED_SERVER"]}

settings.configure(
    INSTALLED_APPS=["django.contrib.sessions", "cache", "sessions_tests"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
    CACHES={"default": CACHE},
    SECRET_KEY="only for tests",
    USE_TZ=False,
)
django.setup()

from cache import tests as cache_tests  # noqa: E402
from django.test import SimpleTestCase, TestCase, override_settings, utils  # noqa: E402
from sessions_tests import tests as session_tests  # noqa: E402
from tasks import test_immediate_backend as task_tests  # noqa: E402

from raftkv.adapters.django.tasks import RaftkvBackend  # noqa: E402


@pytest.fixture(scope="session", autouse=True)
def _database():
    utils.setup_test_environment()
    utils.setup_databases(verbosity=0, interactive=False)


@override_settings(CACHES=cache_tests.caches_setting_for_tests(exclude={"cull", "zero_cull"}, **CACHE))
class Cache(cache_tests.BaseCacheTests, TestCase):
    """Without the caches that evict, as in Django's tests of Redis."""


class Sessions(session_tests.SessionTestsMixin, SimpleTestCase):
    backend = session_tests.CacheSession


class ImmediateWorker(RaftkvBackend):
    """Acts as a worker after each `enqueue`, so that the tests of Django's immediate backend apply."""

    def enqueue(self, task, args, kwargs):
        result = super().enqueue(task, args, kwargs)
        self.run(self.queue(task.queue_name).get(timeout=60))
        result.refresh()
        return result


@override_settings(
    TASKS={
        "default": {
            "BACKEND": f"{__name__}.ImmediateWorker",
            "QUEUES": [],
            "OPTIONS": {"endpoints": os.environ["TESTED_SERVER"]},
        }
    }
)
class Tasks(task_tests.ImmediateBackendTestCase):
    # These test what only the immediate backend is, or cannot do.
    test_using_correct_backend = test_throws_keyboard_interrupt = None
    test_cannot_get_result = test_cannot_refresh_result = test_cannot_pass_run_after = None
