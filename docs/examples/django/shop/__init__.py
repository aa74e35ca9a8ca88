"""A Django project whose cache, sessions, tasks, schedule and rate limit are in raftkv."""
