"""The configuration of the Django application."""

from django.apps import AppConfig


class RaftkvConfig(AppConfig):
    name = "raftkv.adapters.django"
    label = "raftkv"
