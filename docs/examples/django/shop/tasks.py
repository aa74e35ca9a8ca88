"""The tasks, which `manage.py raftkv_worker` runs."""

import django

from shop.models import Bill, Order

if django.VERSION >= (6,):
    from django.tasks import TaskContext, task
else:
    from django_tasks import TaskContext, task


@task(takes_context=True)
def place_order(context: TaskContext, text: str) -> None:
    Order.objects.get_or_create(task_id=context.task_result.id, defaults={"text": text})


@task
def bill(run_id: str) -> None:
    Bill.objects.get_or_create(run_id=run_id)
