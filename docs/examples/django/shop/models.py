"""A task can start more than once, so each row has a key that all attempts share."""

from django.db import models


class Order(models.Model):
    task_id = models.CharField(primary_key=True, max_length=64)
    text = models.TextField()


class Bill(models.Model):
    run_id = models.CharField(primary_key=True, max_length=64)
