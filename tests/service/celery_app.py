"""A Celery worker that gives itself one task. Its broker and the signs of its progress are files in the directory."""

import time
from pathlib import Path

from celery import Celery, signals

app = Celery(broker="filesystem://", broker_transport_options={"data_folder_in": "queue", "data_folder_out": "queue"})
Path("queue").mkdir(exist_ok=True)


@app.task
def work():
    Path("started").touch()
    while not Path("go").exists():
        time.sleep(0.05)
    Path("finished").touch()


@signals.worker_ready.connect
def give_task(**_):
    work.delay()
