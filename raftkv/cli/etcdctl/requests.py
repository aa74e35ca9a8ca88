"""Creates the requests of `put`, `get` and `del`, as commands and in transactions.

Source: the README of etcdctl, with the same error messages.
"""

from __future__ import annotations

import os
from collections.abc import Sequence

from raftkv.cli.exits import Exit, Failure, bad_arguments
from raftkv.pb.key_ranges import prefix_end
from raftkv.pb.rpc_pb2 import DeleteRangeRequest, PutRequest, RangeRequest

# In the field `range_end`, a zero byte selects every key from `key` on. In the field `key`, a zero byte makes the range
# begin at the first key of the store.
FROM_KEY = b"\0"
ORDERS = {"": RangeRequest.NONE, "ASCEND": RangeRequest.ASCEND, "DESCEND": RangeRequest.DESCEND}
TARGETS = {
    "": RangeRequest.KEY,
    "CREATE": RangeRequest.CREATE,
    "KEY": RangeRequest.KEY,
    "MODIFY": RangeRequest.MOD,
    "VALUE": RangeRequest.VALUE,
    "VERSION": RangeRequest.VERSION,
}

PUT_NEEDS = "put command needs 1 argument and input from stdin or 2 arguments"
PUT_NEEDS_ONE = "put command needs only 1 argument when 'ignore-value' is set"
RANGE_NEEDS = "{} command needs one argument as key and an optional argument as range_end"
PREFIX_OR_FROM_KEY = "`--prefix` and `--from-key` cannot be set at the same time, choose one"
ONE_ARGUMENT = "too many arguments, only accept one argument when `--prefix` or `--from-key` is set"


def key_range(command: str, arguments: Sequence[str], *, prefix: bool, from_key: bool) -> tuple[bytes, bytes]:
    """Return `key` and `range_end` for a request. For a single key, `range_end` is empty.

    Raises:
        Failure: arguments are missing, surplus, or contradict each other.
    """
    if not 1 <= len(arguments) <= 2:
        raise bad_arguments(RANGE_NEEDS.format(command))
    if prefix and from_key:
        raise bad_arguments(PREFIX_OR_FROM_KEY)
    if len(arguments) == 2 and (prefix or from_key):
        raise bad_arguments(ONE_ARGUMENT)
    key = os.fsencode(arguments[0])
    if (prefix or from_key) and not key:
        return FROM_KEY, FROM_KEY
    if prefix:
        return key, prefix_end(key)
    if from_key:
        return key, FROM_KEY
    return key, os.fsencode(arguments[1]) if len(arguments) == 2 else b""


def range_request(
    arguments: Sequence[str],
    *,
    prefix: bool = False,
    from_key: bool = False,
    limit: int = 0,
    order: str = "",
    sort_by: str = "",
    rev: int = 0,
    keys_only: bool = False,
    count_only: bool = False,
    consistency: str = "l",
    min_create_rev: int = 0,
    max_create_rev: int = 0,
    min_mod_rev: int = 0,
    max_mod_rev: int = 0,
) -> RangeRequest:
    """Create the request of the command `get`."""
    key, range_end = key_range("get", arguments, prefix=prefix, from_key=from_key)
    if keys_only and count_only:
        raise bad_arguments("`--keys-only` and `--count-only` cannot be set at the same time, choose one")
    for kind, least, most in (("create", min_create_rev, max_create_rev), ("mod", min_mod_rev, max_mod_rev)):
        if 0 < most < least:
            raise Failure(f"--min-{kind}-rev {least} is above --max-{kind}-rev {most}", Exit.NOT_SUPPORTED)
    sort_order, sort_target = ORDERS[order], TARGETS[sort_by]
    if sort_target == RangeRequest.KEY and sort_order == RangeRequest.ASCEND:
        # The server always returns keys in ascending order, so it does not need to sort them.
        sort_order = RangeRequest.NONE
    return RangeRequest(
        key=key,
        range_end=range_end,
        limit=limit,
        revision=rev,
        sort_order=sort_order,
        sort_target=sort_target,
        serializable=consistency == "s",
        keys_only=keys_only,
        count_only=count_only,
        min_create_revision=min_create_rev,
        max_create_revision=max_create_rev,
        min_mod_revision=min_mod_rev,
        max_mod_revision=max_mod_rev,
    )


def delete_request(
    arguments: Sequence[str], *, prefix: bool = False, from_key: bool = False, prev_kv: bool = False
) -> DeleteRangeRequest:
    """Create the request of the command `del`."""
    key, range_end = key_range("del", arguments, prefix=prefix, from_key=from_key)
    return DeleteRangeRequest(key=key, range_end=range_end, prev_kv=prev_kv)


def put_request(
    arguments: Sequence[str],
    *,
    stdin_value: bytes = b"",
    lease: int = 0,
    prev_kv: bool = False,
    ignore_value: bool = False,
    ignore_lease: bool = False,
) -> PutRequest:
    """Create the request of the command `put`. Without a value in `arguments` or `ignore_value`, it uses `stdin_value`.

    Raises:
        Failure: arguments are missing or surplus, or `stdin_value` is needed and empty.
    """
    if not arguments:
        raise bad_arguments(PUT_NEEDS)
    if ignore_value:
        if len(arguments) > 1:
            raise bad_arguments(PUT_NEEDS_ONE)
        value = b""
    elif len(arguments) > 2 or (len(arguments) == 1 and not stdin_value):
        raise bad_arguments(PUT_NEEDS)
    else:
        value = os.fsencode(arguments[1]) if len(arguments) == 2 else stdin_value
    return PutRequest(
        key=os.fsencode(arguments[0]),
        value=value,
        lease=lease,
        prev_kv=prev_kv,
        ignore_value=ignore_value,
        ignore_lease=ignore_lease,
    )
