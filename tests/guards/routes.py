"""Sends any method by gRPC or as JSON. A call begins at once, and its responses are read later."""

from __future__ import annotations

import json
from dataclasses import dataclass, field
from http.client import HTTPConnection, HTTPException

import grpc
from google.protobuf.json_format import MessageToJson, ParseDict

from raftkv.errors import Code
from raftkv.pb import paths, store_pb2
from raftkv.pb.services import methods
from raftkv.server.auth.access import ACCESS, Access
from raftkv.server.gateway import routes as gateway
from raftkv.server.services.health import METHODS as HEALTH_METHODS

CALL_S = 60.0
_KNOWN = [*(method for service in methods().values() for method in service.values()), *HEALTH_METHODS]
METHODS = {method.path: method for method in _KNOWN if ACCESS[method.path] is not Access.MEMBERS}
"""Every method of the clients' port."""
JSON_ROUTES = {
    f"/{service}/{name}": "/v3" + routes.split()[0]
    for service, rows in gateway._ROUTES.items()
    for name, routes in rows.items()
}
ENDLESS = frozenset({paths.WATCH, paths.OBSERVE, "/grpc.health.v1.Health/Watch"})


@dataclass
class Result:
    """The responses of a call, and the error with which it has ended."""

    responses: list = field(default_factory=list)
    error: str = ""
    code: str = "OK"

    @property
    def content(self):
        return b"".join(map(_bytes_of, self.responses)) + self.error.encode()

    @property
    def refusals(self):
        """The call's error, and those that watches and batches send as responses."""
        return [text for text in (self.error, *(text for one in self.responses for text in _errors_in(one))) if text]

    @property
    def is_served(self):
        return any(not all(_errors_in(one)) for one in self.responses)


def _bytes_of(response):
    if isinstance(response, bytes):
        return response
    return getattr(response, "blob", None) or response.SerializeToString()


def _errors_in(response):
    """The error of each operation that a response answers; an empty text for a success."""
    if not isinstance(response, store_pb2.NumberedResponse):
        return [getattr(response, "cancel_reason", "").rpartition("desc = ")[2]]
    if response.HasField("failure"):
        return [response.failure.message]
    return [answer.failure.message for answer in store_pb2.BatchResponse.FromString(response.response).answers]


def _is_last(path, response, is_following):
    if path == paths.WATCH and is_following:
        return response.canceled
    return path in ENDLESS


def by_grpc(channel, path, request, token="", *, is_following=False):
    """Begin a call, and return a function that waits for its `Result`. With `is_following`, a watch is read to its end."""
    raw = request if isinstance(request, bytes) else request.SerializeToString()
    call = channel.unary_stream(path)(raw, timeout=CALL_S, metadata=(("token", token),) if token else ())

    def result():
        found = Result()
        try:
            for data in call:
                found.responses.append(METHODS[path].response_type.FromString(data))
                if _is_last(path, found.responses[-1], is_following):
                    call.cancel()
                    break
        except grpc.RpcError as error:
            found.error, found.code = str(error.details()), error.code().name
        return found

    return result


def _requested(endpoint, method, url, body, token):
    connection = HTTPConnection(endpoint, timeout=CALL_S)
    connection.request(method, url, body, {"Authorization": token} if token else {})
    return connection


def _lines_of(connection, found):
    """Yield the lines of a response. A member that stops can end it at any point."""
    try:
        with connection.getresponse() as response:
            found.code = "OK" if response.status == 200 else str(response.status)
            yield from response
    except (HTTPException, ConnectionError) as error:
        found.error, found.code = repr(error), "UNAVAILABLE"
    finally:
        connection.close()


def as_json(endpoint, path, request, token="", *, is_following=False):
    """Like `by_grpc`. The request is a message or a text."""
    body = request if isinstance(request, str) else MessageToJson(request, preserving_proto_field_name=True)
    connection = _requested(endpoint, "POST", JSON_ROUTES[path], body.encode(), token)

    def result():
        found = Result()
        lines = _lines_of(connection, found)
        for value in map(json.loads, lines):
            if "error" in value or found.code != "OK":
                error = value["error"] if isinstance(value.get("error"), dict) else value
                found.error, found.code = error["message"], Code(error.get("grpc_code", error.get("code"))).name
                break
            response = value["result"] if METHODS[path].server_streaming else value
            found.responses.append(ParseDict(response, METHODS[path].response_type(), ignore_unknown_fields=True))
            if _is_last(path, found.responses[-1], is_following):
                break
        lines.close()
        return found

    return result


def on_page(endpoint, name, question, token=""):
    """Like `by_grpc`, for a path of the live page. Without a question, it is read until the member ends it."""
    body = None if question is None else json.dumps(question).encode()
    connection = _requested(endpoint, "GET" if body is None else "POST", f"/page/{name}", body, token)

    def result():
        found = Result()
        content = b"".join(_lines_of(connection, found))
        if found.code != "OK":
            found.error = found.error or content.decode()
        elif content:
            found.responses.append(content)
        return found

    return result
