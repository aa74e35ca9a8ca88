"""Applies a random log, and prints every result. Usage: random_log.py DIRECTORY SEED ENTRIES CLUSTER_VERSION

The limits of work are so low that many entries reach them. Invalid txns are applied, too, because old logs have some.
"""

# ruff: noqa: T201

import random
import sys
from pathlib import Path

from raftkv.errors import RequestError
from raftkv.pb import rpc_pb2 as rpc
from raftkv.pb.store_pb2 import Command, CommandBatch
from raftkv.raft.types import Entry, EntryKind, Membership
from raftkv.state.auth import Caller
from raftkv.state.machine import Bootstrap, StateMachine
from raftkv.state.mvcc import validate, work_limit

LIMITS = {"KEYS_MAX": 16, "BYTES_MAX": 2500, "COMPARED_BYTES_MAX": 900, "ANSWER_KEYS_MIN": 3, "ANSWER_BYTES_MIN": 200}
TARGETS = ("version", "create_revision", "mod_revision", "value", "lease")
FILTERS = ("min_mod_revision", "max_mod_revision", "min_create_revision", "max_create_revision")
USERS = ("root", "bob")


class Log:
    def __init__(self, machine, seed):
        self.machine = machine
        self.rng = random.Random(seed)
        self.sessions = {}
        self.sent = []

    def some(self, share, **options):
        return {name: value for name, value in options.items() if self.rng.random() < share}

    def key(self):
        odd = self.rng.choice([b"", b"k05" * 200, b"read", b"write", b"zero"])
        return odd if self.rng.random() < 0.05 else b"k%02d" % self.rng.randrange(24)

    def keys(self):
        return {"key": self.key(), **self.some(0.25, range_end=self.rng.choice([self.key(), self.key(), b"l", b"\0"]))}

    def value(self):
        return self.rng.choice([b"", b"a", b"b", b"c" * 400])

    def revision(self):
        return self.rng.choice([-1, 0, 1, 2, *[self.machine.revision - self.rng.randrange(-1, 20)] * 6])

    def put(self):
        options = self.some(0.15, prev_kv=True, lease=self.rng.choice([1, 1, 2, 9]))
        options |= self.some(0.05, ignore_value=True, ignore_lease=True)
        return {"key": self.key(), "value": self.value(), **options}

    def delete_range(self):
        return self.keys() | self.some(0.3, prev_kv=True)

    def range(self):
        options = self.some(0.15, limit=2, keys_only=True, count_only=True, serializable=True, revision=self.revision())
        options |= self.some(0.2, sort_order=self.rng.randrange(3), sort_target=self.rng.randrange(5))
        return self.keys() | options | self.some(0.05, **dict.fromkeys(FILTERS, self.revision()))

    def compare(self):
        target = self.rng.randrange(6)
        field = TARGETS[target] if target < 5 and self.rng.random() < 0.9 else self.rng.choice(TARGETS)
        expected = self.value() if field == "value" else self.rng.choice([0, 1, self.revision()])
        return {**self.keys(), "target": target, "result": self.rng.randrange(5), field: expected}

    def txn(self, kinds=("put",) * 8 + ("range",) * 4 + ("delete_range",) * 2 + ("txn",)):
        def branch():
            chosen = self.rng.choices(kinds, k=self.rng.choice([0, 1, 1, 2, 4]))
            empty = [{}] if "put" in kinds and self.rng.random() < 0.01 else []
            return [{f"request_{kind}": getattr(self, kind)()} for kind in chosen] + empty

        compares = [self.compare() for _ in range(self.rng.choice([0, 1, 1, 3]))]
        return {"compare": compares, "success": branch(), "failure": branch()}

    def command(self, user):
        if self.sent and self.rng.random() < 0.1:
            return self.rng.choice(self.sent[-20:])
        if self.rng.random() < 0.01:
            return Command(compaction={"revision": self.machine.revision - 10})
        kind = self.rng.choice(["put", "put", "delete_range", *["txn"] * 10])
        command = Command(**{kind: getattr(self, kind)()})
        if self.rng.random() < 0.3:
            self.sent.append(command)
            command.session, command.sequence = self.sessions[user], len(self.sent)
            command.settled_below = max(0, len(self.sent) - 15)
        return command

    def apply(self, commands, user="root", wanted=(1, 1)):
        machine = self.machine
        index = machine.applied_index + 1
        caller = {"user": user, "auth_revision": machine.records.users.revision, "commands": len(commands)}
        batch = CommandBatch(
            origin=1, incarnation=1, sequence=index, settled_below=index, commands=commands, callers=[caller]
        )
        entries = [Entry(index, 1, EntryKind.COMMANDS, batch.SerializeToString())]
        machine.lend()
        count, batches, _ = machine.apply_small(entries if index % 3 else [], wanted)
        machine.take_back()
        return [answer for one in batches + machine.apply(entries[count:], wanted=wanted) for answer in one.answers]

    def open_sessions(self):
        self.sessions = {user: self.apply([Command(open_session={})], user)[0].session for user in USERS}

    def enable_users(self):
        changes = [{kind: {"name": user}} for user in USERS for kind in ("user_add", "role_add")]
        changes += [{"user_grant_role": {"user": user, "role": user}} for user in USERS]
        for kind, key, end in (("READWRITE", b"k", b"l"), ("READ", b"read", b""), ("WRITE", b"write", b"")):
            perm = {"permType": kind, "key": key, "range_end": end}
            changes.append({"role_grant_permission": {"name": "bob", "perm": perm}})
        self.apply([Command(auth=change) for change in [*changes, {"enable": {}}]])
        self.open_sessions()

    def check(self, command):
        validate.check_command(command, self.rng.choice([1, 3, 6, 128, 128]))

    def read(self, user):
        request = rpc.TxnRequest(**self.txn(["range"]))
        caller = Caller(user, self.machine.records.users.revision)
        txn = validate.Txn(request) if hasattr(validate, "Txn") else request  # Release 0.8 has no decoded form.
        return rpc.TxnResponse.FromString(b"".join(self.machine.txn_slices(txn, caller)))

    def step(self):
        user = self.rng.choice(USERS)
        commands = [self.command(user) for _ in range(self.rng.choice([1, 1, 2, 5, 12]))]
        for command in commands:
            show("check", result(self.check, command))
        for answer in self.apply(commands, user, self.rng.choice([(1, 1), (1, 1), None])):
            show("write", answer)
        show("read", result(self.read, user))
        stored = [self.machine.records.sessions.find(one).encode().hex() for one in self.sessions.values()]
        print("state", self.machine.revision, stored)


def result(function, *arguments):
    try:
        return function(*arguments)
    except RequestError as error:
        return error


def show(what, answer):
    if isinstance(answer, RequestError):
        print(what, answer.code, answer.outcome, answer.message)
    else:
        print(what, answer and answer.SerializeToString().hex())


def main(directory, seed, entry_count, cluster_version):
    assert set(LIMITS) <= set(vars(work_limit))
    vars(work_limit).update(LIMITS, STEP_KEYS=4)
    bootstrap = Bootstrap(cluster_id=1, members=[rpc.Member(ID=1)], membership=Membership(voters=frozenset({1})))
    machine = StateMachine.open(directory, create=bootstrap)
    log = Log(machine, seed)
    log.apply([Command(raise_version=cluster_version), *(Command(lease_grant={"ID": n, "TTL": 99}) for n in (1, 2))])
    log.open_sessions()
    for number in range(1, entry_count + 1):
        if number == entry_count // 2:
            log.enable_users()
        log.step()
        if number % 100 == 0:
            machine.commit()
            print("hash", machine.hash_kv())
    machine.close()


if __name__ == "__main__":
    main(Path(sys.argv[1]), *map(int, sys.argv[2:]))
