"""The Settings service reads and changes the cluster settings, which apply to all members."""

from __future__ import annotations

from raftkv.config import REPLACE_AFTER_MS_MAX, REPLACE_AFTER_MS_MIN, VOTERS_MAX
from raftkv.errors import InvalidArgument
from raftkv.node import Node
from raftkv.pb import paths, store_pb2
from raftkv.pb.settings_pb2 import ClusterSettings, SettingsChange, SettingsRequest, SettingsResponse
from raftkv.server.calls.context import Context
from raftkv.server.calls.dispatch import Serve
from raftkv.server.calls.responses import header, submit_command


class SettingsService:
    """Implements the methods Get and Change."""

    def __init__(self, node: Node) -> None:
        self._node = node

    def methods(self) -> dict[str, Serve]:
        return {paths.SETTINGS_GET: self.get, paths.SETTINGS_CHANGE: self.change}

    async def get(self, _request: SettingsRequest, context: Context) -> SettingsResponse:
        """Return the cluster settings. Settings that were never set are missing in the response."""
        settings = await self._node.read(lambda machine: machine.records.settings, timeout_s=context.timeout_s)
        return SettingsResponse(header=header(self._node, 0), settings=settings)

    async def change(self, request: SettingsChange, context: Context) -> SettingsResponse:
        """Change the cluster settings that the request contains.

        Raises:
            InvalidArgument: a value is out of range.
        """
        check(request.fields)
        response: SettingsResponse = await submit_command(self._node, store_pb2.Command(settings=request), context)
        return response


def check(settings: ClusterSettings) -> None:
    """Raises InvalidArgument if a setting is out of range."""
    if settings.voters > VOTERS_MAX:
        raise InvalidArgument(f"raftkv: {settings.voters} voters; allowed: 0 to {VOTERS_MAX}")
    after_ms = settings.replace_after_ms
    if after_ms and not REPLACE_AFTER_MS_MIN <= after_ms <= REPLACE_AFTER_MS_MAX:
        raise InvalidArgument(
            f"raftkv: voters would be replaced after {after_ms / 1000:g} s; allowed: 0, which turns it off, and "
            f"{REPLACE_AFTER_MS_MIN // 1000} s to {REPLACE_AFTER_MS_MAX // 86_400_000} days"
        )
