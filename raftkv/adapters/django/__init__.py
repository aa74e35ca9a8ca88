"""Backends for Django. This package is also the application that provides `manage.py raftkv_worker`."""
