"""Routes HTTP requests to gRPC methods, health checks and metrics.

Source of the paths: etcd's rpc.proto (google.api.http) of 3.4, with AuthStatus and Downgrade of 3.5.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Mapping
from dataclasses import replace
from types import MappingProxyType
from urllib.parse import unquote

from raftkv.errors import Code
from raftkv.net.listeners.call import Call, whole
from raftkv.net.listeners.exchange import Answer, Exchange, Headers
from raftkv.net.listeners.rpc import Rpc
from raftkv.pb import rpc_pb2
from raftkv.pb.paths import MEMBER_LIST
from raftkv.pb.services import Method, methods
from raftkv.server import Sources
from raftkv.server.gateway.probes import Ask, Probes
from raftkv.server.gateway.reply import Reply, plain
from raftkv.server.gateway.rpc import Rpcs, error_reply
from raftkv.server.site_guard import SiteGuard, cors_headers

PREFIXES = ("/v3", "/v3beta")
"""etcd 3.4 serves every HTTP route under both prefixes, `/v3` and `/v3beta`."""

_ROUTES: dict[str, dict[str, str]] = {
    "etcdserverpb.KV": {
        "Range": "/kv/range",
        "Put": "/kv/put",
        "DeleteRange": "/kv/deleterange",
        "Txn": "/kv/txn",
        "Compact": "/kv/compaction",
    },
    "etcdserverpb.Watch": {"Watch": "/watch"},
    "etcdserverpb.Lease": {
        "LeaseGrant": "/lease/grant",
        "LeaseRevoke": "/lease/revoke /kv/lease/revoke",
        "LeaseKeepAlive": "/lease/keepalive",
        "LeaseTimeToLive": "/lease/timetolive /kv/lease/timetolive",
        "LeaseLeases": "/lease/leases /kv/lease/leases",
    },
    "etcdserverpb.Cluster": {
        "MemberAdd": "/cluster/member/add",
        "MemberRemove": "/cluster/member/remove",
        "MemberUpdate": "/cluster/member/update",
        "MemberList": "/cluster/member/list",
        "MemberPromote": "/cluster/member/promote",
    },
    "etcdserverpb.Maintenance": {
        "Alarm": "/maintenance/alarm",
        "Status": "/maintenance/status",
        "Defragment": "/maintenance/defragment",
        "Hash": "/maintenance/hash",
        "HashKV": "/maintenance/hashkv",
        "Snapshot": "/maintenance/snapshot",
        "MoveLeader": "/maintenance/transfer-leadership",
        "Downgrade": "/maintenance/downgrade",
    },
    "etcdserverpb.Auth": {
        "AuthEnable": "/auth/enable",
        "AuthDisable": "/auth/disable",
        "AuthStatus": "/auth/status",
        "Authenticate": "/auth/authenticate",
        "UserAdd": "/auth/user/add",
        "UserGet": "/auth/user/get",
        "UserList": "/auth/user/list",
        "UserDelete": "/auth/user/delete",
        "UserChangePassword": "/auth/user/changepw",
        "UserGrantRole": "/auth/user/grant",
        "UserRevokeRole": "/auth/user/revoke",
        "RoleAdd": "/auth/role/add",
        "RoleGet": "/auth/role/get",
        "RoleList": "/auth/role/list",
        "RoleDelete": "/auth/role/delete",
        "RoleGrantPermission": "/auth/role/grant",
        "RoleRevokePermission": "/auth/role/revoke",
    },
    "v3lockpb.Lock": {"Lock": "/lock/lock", "Unlock": "/lock/unlock"},
    "v3electionpb.Election": {
        "Campaign": "/election/campaign",
        "Proclaim": "/election/proclaim",
        "Leader": "/election/leader",
        "Observe": "/election/observe",
        "Resign": "/election/resign",
    },
}

SERVER = (("Server", "raftkv"),)

_BELOW = tuple(f"{prefix}/" for prefix in PREFIXES)
"""The beginnings of all paths of the API."""

Render = Callable[[], Awaitable[tuple[bytes, str]]]
"""Returns the metrics as text, and the content type of this text."""


def routes() -> Mapping[str, Method]:
    """Return the gRPC method for each URL path."""
    known = methods()
    return MappingProxyType(
        {
            prefix + path: known[service][name]
            for service, of_service in _ROUTES.items()
            for name, paths in of_service.items()
            for path in paths.split()
            for prefix in PREFIXES
        }
    )


def client_answer(sources: Sources, probes: Probes, render_metrics: Render) -> Answer:
    """Return the HTTP handler for the client port, which serves the whole API and the monitoring endpoints."""
    known = dict(sources.services.rpcs)
    known[MEMBER_LIST] = with_json_urls(known[MEMBER_LIST], sources)
    rpcs = Rpcs(
        known,
        request_bytes_max=sources.request_bytes_max,
        headers=SERVER,
        memory=sources.memory,
    )
    config = sources.config
    paths = {**probes.paths(), "/version": probes.version, "/metrics": _metrics(render_metrics)}
    answer = api_answer(rpcs, paths, cors=config.cors) if config.enable_grpc_gateway else _only_at(paths, config.cors)
    return SiteGuard(config, lambda: sources.node.members).protect(answer)


def metrics_answer(sources: Sources, probes: Probes, render_metrics: Render) -> Answer:
    """Return the HTTP handler for the metrics port, which serves only the monitoring endpoints."""
    answer = _only_at({**probes.paths(), "/metrics": _metrics(render_metrics)}, sources.config.cors)
    return SiteGuard(sources.config, lambda: sources.node.members).protect(answer, is_for_monitors=True)


def _only_at(paths: Mapping[str, Ask], cors: Collection[str]) -> Answer:
    async def answer(exchange: Exchange) -> None:
        reply = await _at(paths, unquote(exchange.path), exchange)
        await _send(exchange, reply, (*SERVER, *cors_headers(cors, exchange.headers)))

    return answer


def api_answer(rpcs: Rpcs, paths: Mapping[str, Ask], *, cors: Collection[str] = ()) -> Answer:
    """Routes HTTP requests to gRPC methods and to the handlers of other paths. The origins in `cors` can read the responses."""
    known = routes()

    async def answer(exchange: Exchange) -> None:
        path = unquote(exchange.path)
        method = known.get(path)
        shared = cors_headers(cors, exchange.headers)
        if exchange.method == "OPTIONS":
            reply = Reply()
        elif method is not None and exchange.method == "POST":
            await rpcs.serve(exchange, method, shared)
            return
        elif method is not None:
            # Since version 3.6, etcd answers a wrong HTTP method with status 501.
            reply = error_reply(Code.UNIMPLEMENTED, "Method Not Allowed")
        elif path.startswith(_BELOW):
            reply = error_reply(Code.NOT_FOUND, "Not Found")
        else:
            reply = await _at(paths, path, exchange)
        await _send(exchange, reply, (*rpcs.headers, *shared))

    return answer


async def _at(paths: Mapping[str, Ask], path: str, exchange: Exchange) -> Reply:
    ask = paths.get(path)
    if ask is None:
        return plain("404 page not found\n", status=404)
    if exchange.method != "GET" and path != "/metrics":
        return plain("Method Not Allowed\n", status=405, headers=[("Allow", "GET")])
    return await ask(exchange.query)


async def _send(exchange: Exchange, reply: Reply, headers: Headers) -> None:
    await exchange.respond(reply.status, (*headers, *reply.headers), reply.body)


def _metrics(render: Render) -> Callable[[str], Awaitable[Reply]]:
    async def ask(_query: str) -> Reply:
        text, content_type = await render()
        return Reply(headers=[("Content-Type", content_type)], body=text)

    return ask


def with_json_urls(member_list: Rpc, sources: Sources) -> Rpc:
    """Return a variant of the method MemberList that responds with the URLs at which members serve JSON.

    With `--listen-client-http-urls`, a member serves only gRPC at its client URLs. Patroni asks one member for the
    member list and connects to the URLs in it, so the list must have the URLs that serve JSON.
    """
    ask = member_list.unary
    assert ask is not None, "MemberList has one answer"

    async def answer(request: bytes, call: Call) -> bytes:
        response = rpc_pb2.MemberListResponse.FromString(whole(await ask(request, call)))
        elsewhere = sources.json_urls
        for member in response.members:
            if member.clientURLs and member.ID in elsewhere:  # A member without client URLs has not started yet.
                member.clientURLs[:] = elsewhere[member.ID]
        return response.SerializeToString()

    return replace(member_list, unary=answer, grouped=None)
