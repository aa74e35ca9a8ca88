"""Stores the tie-breaker record (`raftkv.node.tie_breaker`) in a key of another etcd or raftkv cluster."""

from __future__ import annotations

import math
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

from google.protobuf.message import Message

from raftkv.errors import ConfigError, Outcome, RequestError, Unavailable
from raftkv.net.caller import Caller, NoConnection, Timeouts
from raftkv.net.client_tls import ClientTls
from raftkv.pb import paths, rpc_pb2
from raftkv.pb.key_ranges import prefix_end
from raftkv.server.tie_breakers.record import PROBE, Stored
from raftkv.system.watched_files import watched_contents

ROUNDS_S: Final = (0.5, 2.0)
"""Time limits for an endpoint to answer, in the first and the second round over all endpoints. Both are short, because
a cluster without a leader waits for the record. A distant endpoint gets as much more as it took to connect. The longer
one also limits connecting.
"""
DIALS: Final = 3
"""The first packet of a dial can be lost, and TCP would repeat it only after a second."""
OWN_CLUSTER: Final = (
    "this address leads to the cluster itself; allowed: another cluster, which does not fail with this one"
)


class EtcdKey:
    """Implements the interface `RecordStore` with transactions that replace the key only if its mod revision is unchanged.

    One connection stays open, so that a new leader can use the record without a handshake.
    """

    def __init__(
        self,
        endpoints: Sequence[str],
        key: str,
        *,
        own_cluster_id: int = 0,
        tls: ClientTls | None = None,
        login_file: Path | None = None,
    ) -> None:
        """Create the object without connecting.

        Args:
            endpoints: of the cluster that stores the record, as `parse_endpoints` returns them.
            key: the record's key.
            own_cluster_id: ID of the cluster that uses the record, and therefore must not store it.
            tls: certificates for endpoints with TLS.
            login_file: contains `NAME:PASSWORD`, and is read again for each login.
        """
        self._key = key.encode()
        self._own_cluster_id = own_cluster_id
        self._tls = tls
        self._login_file = login_file
        self._caller = Caller(endpoints, Timeouts(call_s=math.inf, dial_s=ROUNDS_S[-1], dials=DIALS), tls=tls)
        """A blocking gRPC client for the other cluster."""

    def read(self) -> Stored | None:
        answer = self._call(paths.RANGE, rpc_pb2.RangeRequest(key=self._key))
        return Stored(answer.kvs[0].value, str(answer.kvs[0].mod_revision)) if answer.kvs else None

    def write(self, data: bytes, version: str | None) -> str | None:
        # A key that does not exist has mod revision 0.
        answer = self._call(paths.TXN, self._put_if(int(version or 0), data), may_repeat=False)
        return str(answer.header.revision) if answer.succeeded else None

    def check_writable(self) -> None:
        """Send a write whose condition is never true. etcd and raftkv check permissions and space before conditions."""
        self._call(paths.TXN, self._put_if(-1, PROBE))

    def with_own_connection(self) -> EtcdKey:
        return EtcdKey(
            self._caller.endpoints,
            self._key.decode(),
            own_cluster_id=self._own_cluster_id,
            tls=self._tls,
            login_file=self._login_file,
        )

    def has_record_with_prefix(self, prefix: str) -> bool:
        first = self._key[: self._key.rfind(b"/") + 1] + prefix.encode()
        request = rpc_pb2.RangeRequest(key=first, range_end=prefix_end(first), limit=1, keys_only=True)
        return bool(self._call(paths.RANGE, request).kvs)

    def close(self) -> None:
        self._caller.close()

    def _put_if(self, mod_revision: int, data: bytes) -> rpc_pb2.TxnRequest:
        compare = rpc_pb2.Compare(
            key=self._key, target=rpc_pb2.Compare.MOD, result=rpc_pb2.Compare.EQUAL, mod_revision=mod_revision
        )
        put = rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=self._key, value=data))
        return rpc_pb2.TxnRequest(compare=[compare], success=[put])

    def _call(self, path: str, request: Message, *, may_repeat: bool = True) -> Any:
        """Try the endpoints in turn, beginning with the last that answered. Stop if a write might have been applied.

        Every failure is `Unavailable`, with the reason of one endpoint: if possible, of one that was connected.
        """
        failures: dict[str, RequestError] = {}
        for timeout_s in ROUNDS_S:
            for endpoint in self._caller.reachable(failures):
                try:
                    answer = self._ask(endpoint, path, request, timeout_s)
                except RequestError as error:
                    if not self._caller.drop_rejected_token(error.message):
                        self.close()
                        self._caller.order.put_last(endpoint)
                    if not may_repeat and error.outcome is Outcome.UNKNOWN:
                        raise _unavailable(endpoint, error) from None
                    failures[endpoint] = error
                else:
                    if answer.header.cluster_id == self._own_cluster_id:
                        raise Unavailable(OWN_CLUSTER, outcome=Outcome.NOT_APPLIED)
                    return answer
            if all(isinstance(error, NoConnection) for error in failures.values()):
                break
        raise _unavailable(*max(failures.items(), key=lambda failure: not isinstance(failure[1], NoConnection)))

    def _ask(self, endpoint: str, path: str, request: Message, timeout_s: float) -> Any:
        """Log in and send the request, each within a time limit of `ROUNDS_S`."""
        timeout_s += self._caller.connect(endpoint, timeout_s).connect_s
        if self._login_file is not None and not self._caller.token:
            self._caller.login = self._newest_login(self._login_file)
            self._caller.log_in(endpoint, timeout_s)
        return self._caller.call_at(endpoint, path, request, timeout_s)

    def _newest_login(self, file: Path) -> tuple[str, str]:
        try:
            return read_login(file)
        except ConfigError as error:
            if self._caller.login is None:
                raise Unavailable(str(error), outcome=Outcome.NOT_APPLIED) from None
            return self._caller.login


def _unavailable(endpoint: str, error: RequestError) -> Unavailable:
    return Unavailable(f"{endpoint}: {error.message}", outcome=error.outcome)


def read_login(file: Path) -> tuple[str, str]:
    """Return the name and password in a file, or the last ones if it hangs. Raises ConfigError."""
    where = f"--tie-breaker-login-file: {file}"
    content = watched_contents(file).value[file]
    if isinstance(content, str):
        raise ConfigError(f"{where}: {content}")
    try:
        name, colon, password = content.decode("utf-8-sig").strip().partition(":")
    except UnicodeDecodeError:
        raise ConfigError(f"{where}: is not UTF-8 text; save it as UTF-8") from None
    if not colon or "\0" in name + password:
        raise ConfigError(f"{where}: expected one line, NAME:PASSWORD, in UTF-8")
    return name, password
