"""Adapters that make raftkv the store of other frameworks.

    django/cache.py    a backend for Django's cache, and through it for sessions
    django/tasks.py    a backend for `django.tasks`, whose worker is in django/management/
    rate_limits.py     a storage for the package `limits`, which Flask-Limiter and slowapi use
    clients.py         turns an adapter's settings into a client
    entries.py         values with an exact time of expiry
    outages.py         lets the adapters fail at once during an outage

Only an adapter's own module imports its framework, so none of them is a dependency of raftkv.

Not implemented: priorities of tasks, and a storage for `limits.aio`.
"""
