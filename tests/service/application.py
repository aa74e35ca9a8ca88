"""A web application for gunicorn. Each worker records the times at which it works, until its process ends."""

import atexit
import os
import threading
import time
from pathlib import Path

BEAT_S = 0.05


def work():
    name = f"{os.environ['SERVICE_HOST']}-{os.environ['ETCD_LOCK_KEY'].rpartition('/')[2]}"
    with Path(os.environ["SERVICE_BEATS"], name).open("ab", buffering=0) as beats:
        while True:
            beats.write(b"%.3f\n" % time.monotonic())
            time.sleep(BEAT_S)


def create():
    threading.Thread(target=work, daemon=True).start()
    atexit.register(time.sleep, float(os.environ["SERVICE_STOP_S"]))
    return respond


def respond(request, start_response):
    """Begin the response with the worker's ID, and end it when the client has sent its body."""
    start_response("200 OK", [])
    yield b"%d\n" % os.getpid()
    yield request["wsgi.input"].read()
