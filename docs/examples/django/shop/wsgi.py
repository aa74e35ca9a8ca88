"""The application and its schedule."""

import os

from django.core.wsgi import get_wsgi_application

os.environ.setdefault("DJANGO_SETTINGS_MODULE", "shop.settings")
application = get_wsgi_application()

from shop.store import kv  # noqa: E402
from shop.tasks import bill  # noqa: E402 - Django must load its applications first

kv.every("0 0 1 * *", lambda run: bill.enqueue(run.id), name="schedules/bill")
