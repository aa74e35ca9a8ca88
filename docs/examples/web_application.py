"""A web application with the same settings on all of its hosts, and no database server.

    pip install gunicorn
    raftkv secret create cluster.secret    # once; copy it to each host
    export SECRET=cluster.secret
    HOSTS=10.0.0.1,10.0.0.2,10.0.0.3 gunicorn --workers 4 --bind 0.0.0.0:8000 web_application:app

    curl -X PUT -d blue http://10.0.0.1:8000/mode
    curl http://10.0.0.3:8000/mode

`python web_application.py` serves http://127.0.0.1:8000 without gunicorn. Without the variable HOSTS, the settings
are stored only on this host.
"""

from __future__ import annotations

import json
import os
from collections.abc import Callable, Iterable
from typing import Any
from wsgiref.simple_server import make_server

import raftkv

SETTINGS = "settings/"

kv = raftkv.member(
    os.environ.get("DIRECTORY", "data"), join=os.environ.get("HOSTS", ""), secret=os.environ.get("SECRET")
)
# A dictionary with the settings of all hosts. Reading needs no request. If most hosts are down, a new worker begins with
# the settings that this host has.
settings = kv.mirror(SETTINGS, allow_stale=True)


def app(request: dict[str, Any], start_response: Callable[..., object]) -> Iterable[bytes]:
    """Read and write settings. The path of the URL is the name of a setting, and the body is its value."""
    name = request["PATH_INFO"].removeprefix("/")
    status, body = "200 OK", b""
    match request["REQUEST_METHOD"], name:
        case "GET", "":
            body = json.dumps(dict(settings)).encode()
        case "GET", _ if name in settings:
            body = settings[name].encode()
        case "GET", _:
            status = "404 Not Found"
        case "PUT", _ if name:
            value = request["wsgi.input"].read(int(request.get("CONTENT_LENGTH") or 0))
            kv.put(SETTINGS + name, value)  # When `put` returns, a majority of the hosts has the value on disk.
        case "DELETE", _ if name:
            kv.delete(SETTINGS + name)
        case _:
            status = "405 Method Not Allowed"
    start_response(status, [("Content-Type", "text/plain"), ("Content-Length", str(len(body)))])
    return [body]


if __name__ == "__main__":
    with make_server("127.0.0.1", int(os.environ.get("PORT", "8000")), app) as server:
        server.serve_forever()
