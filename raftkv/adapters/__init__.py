"""Adapters that make raftkv the store of other frameworks.

    django/cache.py    a backend for Django's cache, and through it for sessions
    django/tasks.py    a backend for `django.tasks`, whose worker is in django/management/
    rate_limits.py     a storage for the package `limits`, which Flask-Limiter and slowapi use
    clients.py         turns an adapter's settings into a client
    entries.py         values with an exact time of expiry

Only an adapter's own module imports its framework, so none of them is a dependency of raftkv.

Not implemented: eviction from a full cache, priorities of tasks, and a storage for `limits.aio`.
"""
