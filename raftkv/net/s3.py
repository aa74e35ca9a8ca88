"""Sends requests to S3 with botocore, which finds the server and the credentials as the AWS command line does.

Importing botocore and loading its description of S3 are slow, so this module is imported on first use. Each user
chooses its own `Limits`: a tie-breaker (a record outside the cluster that lets half of the voters continue) needs a
quick answer, and a backup needs any answer.
"""

from __future__ import annotations

import base64
import hashlib
import io
import logging
import os
import random
import socket
import ssl
import weakref
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlsplit

from botocore import exceptions
from botocore.config import Config
from botocore.handlers import add_expect_header
from botocore.httpsession import get_cert_path
from botocore.loaders import Loader, create_loader
from botocore.session import Session
from urllib3.util import connection

from raftkv.errors import ConfigError, Outcome, Unavailable
from raftkv.net.connect_reason import reason_of
from raftkv.net.lookup import known_addresses, prefetch_addresses
from raftkv.net.pem import as_file
from raftkv.system.watched_files import watched_contents

logging.getLogger("botocore").setLevel(logging.WARNING)  # Its debug lines contain session tokens and keys of roles.

DEFAULT_REGION: Final = "us-east-1"
NO_CREDENTIALS: Final = (
    "no credentials for S3: allowed are $AWS_ACCESS_KEY_ID with $AWS_SECRET_ACCESS_KEY, ~/.aws/credentials, or a role"
)
_NOT_CONNECTED: Final = (exceptions.EndpointConnectionError, exceptions.ConnectTimeoutError)
"""The only errors that prove that nothing was sent. An error of TLS or of a proxy can also occur later."""
_OF_NETWORK: Final = (exceptions.ConnectionError, exceptions.HTTPClientError)
_TRANSIENT_STATUSES: Final = (408, 409, 429, 500, 502, 503, 504, 509)
"""409 is the response to one of two concurrent conditional writes."""
_TRANSIENT_CODES: Final = ("RequestTimeout", "SlowDown", "Throttling")
"""These errors can have the status 400."""
FIRST_PAUSE_S: Final = 0.5
"""The pause before a retry doubles with each attempt, and varies by a quarter."""
_connect_to: Final = connection.create_connection


def _connect(address: tuple[str, int], *arguments: Any, **options: Any) -> socket.socket:
    """Open urllib3's connections with raftkv's lookup: to S3, to a proxy, and to the services for credentials."""
    host, port = address
    *others, last = (found[:2] for _, found in known_addresses(host.strip("[]"), port))
    for other in others:
        with suppress(OSError):
            return _connect_to(other, *arguments, **options)
    return _connect_to(last, *arguments, **options)


connection.create_connection = _connect  # botocore has no hook for this. Only raftkv's own processes use this module.


@dataclass(frozen=True, slots=True, kw_only=True)
class Limits:
    """How long a client tries.

    Attributes:
        timeout_s: for connecting, and for each wait for data. It also applies to requests that assume a role.
        attempts: for each request. If the first attempt of a conditional write has succeeded without a response, the
            next one fails its condition.
        bytes_max: an object is cut off at this size.
    """

    timeout_s: float = 2.0
    attempts: int = 1
    bytes_max: int = 64 * 1024


@dataclass(frozen=True, slots=True)
class Response:
    """A response from S3.

    Attributes:
        status: HTTP status.
        code: S3's name of the error, such as `NoSuchKey`.
        message: the server's explanation of the error.
        data: content of the object.
        names: the objects in one page of a list.
    """

    status: int
    code: str = ""
    message: str = ""
    etag: str = ""
    data: bytes = b""
    names: tuple[str, ...] = ()

    @property
    def refusal(self) -> str:
        """Describes an error in one line."""
        code = self.code[:100] if self.code and not self.code.isdigit() else "no reason given"
        message = "".join(filter(str.isprintable, " ".join(self.message.split())))[:200]
        return f"HTTP status {self.status}, {code}" + (f": {message}" if message and not self.code.isdigit() else "")


class S3Client:
    """A client for one thread at a time. By default, it never repeats a request that might have been executed.

    botocore reads the AWS files only once, but temporary keys in them are replaced regularly. The client therefore
    starts anew whenever these files or the trusted CAs change.

    Args:
        before_put: called when a PUT is signed, directly before it is sent.

    Attributes:
        expects_server: whether a refused connection or TLS handshake is retried. Until a server has responded, it
            usually means that a setting is wrong.
    """

    def __init__(self, before_put: Callable[[], None] = lambda: None, limits: Limits | None = None) -> None:
        self._limits = limits or Limits()
        self._before_put = before_put
        self._client: Any = None
        self._files: dict[str, bytes | None] = {}
        self._ca_file = ""
        self._cas: bytes | None = None
        self._is_sent = False
        self.expects_server = False

    def call(self, operation: str, **parameters: object) -> Response:
        """Call a method of botocore's client, such as `get_object`, and return the response, also if it is an error.

        Raises:
            Unavailable: there is no response, or the settings are invalid.
        """
        self._is_sent = False
        try:
            if isinstance(body := parameters.get("Body"), bytes):
                # Object Lock demands a checksum. Unlike the newer ones, all compatible servers accept this one.
                parameters["ContentMD5"] = base64.b64encode(hashlib.md5(body, usedforsecurity=False).digest()).decode()
            return _response_of(getattr(self._current(), operation)(**parameters))
        except Exception as error:  # For bad settings and responses, botocore also raises KeyError, RuntimeError etc.
            return self._failed(error)

    def pages(self, **parameters: object) -> Iterator[Response]:
        """Yield the pages of a list of objects, which can be empty. An error is the last one. Raises like `call`."""
        self._is_sent = False
        try:
            for page in self._current().get_paginator("list_objects_v2").paginate(**parameters):
                if page.get("IsTruncated") and not page.get("NextContinuationToken"):
                    raise ConfigError("the server has cut off a list without a continuation token")
                yield _response_of(page)
        except Exception as error:  # See `call`.
            yield self._failed(error)

    def _failed(self, error: Exception) -> Response:
        self.close()  # A server might close the connection if it has not read the request's body.
        if self._is_sent and isinstance(error, exceptions.ClientError):
            status, found = error.response["ResponseMetadata"]["HTTPStatusCode"], error.response.get("Error", {})
            return Response(status, code=found.get("Code") or "", message=found.get("Message") or "")
        is_unknown = self._is_sent and (self._limits.attempts > 1 or not isinstance(error, _NOT_CONNECTED))
        raise Unavailable(_reason(error), outcome=Outcome.UNKNOWN if is_unknown else Outcome.NOT_APPLIED) from None

    @property
    def server(self) -> str:
        """URL of the server; empty until the settings have been read."""
        return "" if self._client is None else str(self._client.meta.endpoint_url)

    def close(self) -> None:
        """Close the connection. The next call opens a new one."""
        if self._client is not None:
            self._client.close()

    def _current(self) -> Any:
        if self._client is None or self._have_files_changed():
            self.close()
            self._client = None
            session = Session()
            paths = map(session.get_config_variable, ("config_file", "credentials_file"))
            self._files = {path: _content(path) for path in paths}
            self._ca_file = session.get_config_variable("ca_bundle") or _system_cas()
            self._cas = _certificates_in(self._ca_file)
            with ExitStack() as copy:
                # botocore reads the file for each connection, and the original might hang by then.
                can_copy = hasattr(os, "memfd_create")
                ca_file = copy.enter_context(as_file(self._cas)) if self._cas and can_copy else self._ca_file
                self._client = _client_of(session, self._limits, ca_file)
                weakref.finalize(self._client, copy.pop_all().close)
            self._client.meta.events.register("before-send.s3", self._on_send)
            self._client.meta.events.register_first("needs-retry.s3", self._on_attempt)
        return self._client

    def _have_files_changed(self) -> bool:
        has_new_cas = _certificates_in(self._ca_file) not in (None, self._cas)
        return has_new_cas or any(_content(path) != known for path, known in self._files.items())

    def _on_send(self, request: Any, **_: object) -> None:
        self._is_sent = True
        prefetch_addresses(
            [urlsplit(request.url).hostname or ""]
        )  # A connection can outlive the addresses of its name.
        if request.method == "PUT":
            self._before_put()

    def _on_attempt(
        self, response: Any, attempts: int, caught_exception: Exception | None, **_: object
    ) -> float | None:
        """Return the pause before the next attempt; None if there is none. This is the only rule for retries, because
        botocore's own one differs between its versions, and does not cover the body of an object.
        """
        is_last = attempts >= self._limits.attempts
        if response is None:
            is_misconfigured = attempts == 1 and not self.expects_server and _is_refusal(caught_exception)
            is_transient = isinstance(caught_exception, _OF_NETWORK) and not is_misconfigured
        else:
            http, parsed = response
            is_transient = (
                http.status_code in _TRANSIENT_STATUSES or parsed.get("Error", {}).get("Code") in _TRANSIENT_CODES
            )
            if "Body" in parsed:
                try:
                    parsed["Body"] = io.BytesIO(_read(parsed["Body"], self._limits.bytes_max))
                except Exception:  # botocore passes on some of urllib3's own errors.
                    if is_last:
                        raise
                    is_transient = True
        if is_last or not is_transient:
            return None
        return FIRST_PAUSE_S * 2.0 ** (attempts - 1) * random.uniform(0.75, 1.25)


def _is_refusal(error: Exception | None) -> bool:
    if isinstance(error, exceptions.SSLError):
        return "EOF" not in str(error)  # Otherwise, the connection was only closed.
    return isinstance(error, exceptions.EndpointConnectionError | exceptions.ProxyConnectionError)


def _client_of(session: Session, limits: Limits, ca_file: str) -> Any:
    session.register_component("data_loader", _loader())
    # botocore ignores AWS_REGION, which the AWS command line prefers.
    region = os.environ.get("AWS_REGION") or session.get_config_variable("region") or DEFAULT_REGION
    session.set_config_variable("region", region)
    config = Config(
        connect_timeout=limits.timeout_s,
        read_timeout=limits.timeout_s,
        retries={"mode": "standard", "total_max_attempts": limits.attempts},  # Only for assuming a role.
        # Many compatible servers reject the checksums that botocore adds by default.
        request_checksum_calculation="when_required",
        response_checksum_validation="when_required",
    )
    session.set_default_client_config(config)
    if session.get_credentials() is None:
        raise ConfigError(NO_CREDENTIALS)
    # Even with one attempt, botocore follows a redirect to the bucket's region. That is safe, because the redirected
    # request was not executed.
    once = Config(retries={"mode": "standard", "total_max_attempts": 1})
    client = session.create_client("s3", config=once, verify=ca_file)
    client.meta.events.unregister("before-call.s3", add_expect_header)  # It would cost a write a second round trip.
    client.meta.events.register("before-call.s3.HeadBucket", _refuse_to_look_for_region)
    return client


@cache
def _loader() -> Loader:
    """All clients share one loader, which caches the description of S3."""
    return create_loader()


def _system_cas() -> str:
    """Return the file with the CAs that this host trusts, or else botocore's own list."""
    paths = ssl.get_default_verify_paths()
    files = (paths.cafile, paths.capath and f"{paths.capath}/ca-certificates.crt")
    return next((file for file in files if file and os.path.isfile(file)), "") or str(get_cert_path(True))


def _refuse_to_look_for_region(**_: object) -> None:
    """Fail botocore's HeadBucket call. botocore makes it after a redirect that names no region, and would recurse if
    that call were redirected, too.
    """
    raise ConfigError("the server redirects the request without naming a region; check the endpoint's URL")


def _content(path: str) -> bytes | None:
    file = Path(os.path.expanduser(os.path.expandvars(path)))
    content = watched_contents(file).value[file]
    return content if isinstance(content, bytes) else None  # botocore also treats an unreadable file as missing.


def _certificates_in(path: str) -> bytes | None:
    """Return None if the file is missing or empty, as in the middle of a renewal."""
    content = _content(path)
    return content if content and b"CERTIFICATE-----" in content else None


def _read(body: Any, bytes_max: int) -> bytes:
    with closing(body):
        data: bytes = body.read(bytes_max)
        if len(data) < bytes_max:
            data += body.read(1)  # At the end of the data, botocore checks that the response was complete.
    return data


def _response_of(parsed: dict[str, Any]) -> Response:
    data = parsed["Body"].getvalue() if "Body" in parsed else b""
    names = tuple(one.get("Key", "") for one in parsed.get("Contents", ()))
    return Response(parsed["ResponseMetadata"]["HTTPStatusCode"], etag=parsed.get("ETag", ""), data=data, names=names)


def _reason(error: Exception) -> str:
    """Describe an error. The underlying socket error is preferred, because botocore's own text omits it or contains
    addresses of Python objects.
    """
    cause: BaseException | None = error
    while isinstance(error, _OF_NETWORK) and cause is not None:
        if isinstance(cause, OSError) and not isinstance(cause, exceptions.BotoCoreError):
            return reason_of(cause) if cause.errno and not isinstance(cause, ConnectionResetError) else str(cause)
        cause = cause.__cause__ or cause.__context__
    return str(error).strip() or type(error).__name__
