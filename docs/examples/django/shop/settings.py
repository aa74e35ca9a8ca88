"""The database is SQLite, or PostgreSQL if $PGDATABASE is set."""

import os

SECRET_KEY = os.environ["SECRET_KEY"]
ALLOWED_HOSTS = ["127.0.0.1", "localhost"]
ROOT_URLCONF = "shop.urls"
INSTALLED_APPS = ["raftkv.adapters.django", "shop"]
MIDDLEWARE = ["django.contrib.sessions.middleware.SessionMiddleware"]
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.postgresql" if "PGDATABASE" in os.environ else "django.db.backends.sqlite3",
        "NAME": os.environ.get("PGDATABASE", "shop.sqlite3"),
        "CONN_MAX_AGE": None,
        "CONN_HEALTH_CHECKS": True,
    },
}
LOGGING = {
    "version": 1,
    "disable_existing_loggers": False,
    "handlers": {"console": {"class": "logging.StreamHandler"}},
    "root": {"handlers": ["console"]},
}

CACHES = {
    "default": {
        "BACKEND": "raftkv.adapters.django.cache.RaftkvCache",
        "OPTIONS": {"client": "shop.store.kv"},
    },
    "sessions": {
        "BACKEND": "raftkv.adapters.django.cache.RaftkvCache",
        "OPTIONS": {"client": "shop.store.kv", "prefix": "django/sessions/"},
    },
}
SESSION_ENGINE = "django.contrib.sessions.backends.cache"
SESSION_CACHE_ALIAS = "sessions"
TASKS = {
    "default": {
        "BACKEND": "raftkv.adapters.django.tasks.RaftkvBackend",
        "OPTIONS": {"client": "shop.store.kv", "retry": True, "time_limit": "30s"},
    },
}
