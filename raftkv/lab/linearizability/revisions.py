"""Checks a history by the revisions in its responses, which show the order of the writes without a search.

A linearizable history follows these rules.

- Every write has its own revision.
- An operation that returned before a write was called has a smaller revision than the write.
- An operation that returned before a read was called has no greater revision than the read.
- A response at revision R shows the state at R: for each key, the last write up to R.

A write of unknown outcome has no response with a revision. If a read returned its value, that read shows the revision.
Otherwise, the write could have any unused revision, and every response that it could explain is accepted. This check
might therefore miss a violation, but never reports a false one.

``search.py`` does not use revisions, and finds every violation in the values. The two checks share no code, so that a
bug in one does not affect the other.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right, insort
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field

from raftkv.lab.linearizability.model import Action, Answer, Item, NormalizedOperation


@dataclass(frozen=True, slots=True)
class Conflict:
    """A contradiction in the history, and the operations that prove it."""

    text: str
    operations: tuple[NormalizedOperation, ...] = ()


@dataclass(slots=True)
class _Write:
    """The write that created a revision. ``effects`` has the new value of each changed key, or None if deleted."""

    normal: NormalizedOperation
    effects: dict[str, str | None] = field(default_factory=dict)


def check_revisions(
    normals: Sequence[NormalizedOperation],
    refused: Sequence[NormalizedOperation] = (),
    *,
    sole_writer: bool,
    other_writes: int = 0,
) -> Conflict | None:
    """Return the first contradiction between the revisions of a history, or None if there is none.

    Args:
        normals: operations that were applied, or that might have been applied.
        refused: operations that were certainly not applied.
        sole_writer: whether no other client wrote to the store. If so, a revision without a known write must
            belong to a write with an unknown outcome.
        other_writes: number of further writes, to other keys, that might have created a revision.
    """
    oracle = _Oracle(normals, refused)
    found = (
        conflict
        for part in (oracle.place_known(), oracle.place_seen(), oracle.real_time(), oracle.answers())
        for conflict in part
    )
    conflict = next(found, None)
    return oracle.unowned(other_writes) if conflict is None and sole_writer else conflict


class _Oracle:
    """Reconstructs which write has created each revision (*places* it), and checks the responses against that."""

    def __init__(self, normals: Sequence[NormalizedOperation], refused: Sequence[NormalizedOperation]) -> None:
        self._normals = normals
        self._told = [normal for normal in normals if normal.observation is not None and _revision(normal) is not None]
        self._refused = {value: normal for normal in refused for value in _values(normal)}
        self._writers = {value: normal for normal in normals for value in _values(normal)}
        self._writes: dict[int, _Write] = {}
        self._revisions: list[int] = []
        self._by_key: defaultdict[str, list[int]] = defaultdict(list)
        self._seen_at: dict[int, int] = {}  # Revisions of writes with an unknown outcome, by operation number.
        self._hidden: list[NormalizedOperation] = []  # Writes with an unknown outcome whose values were never read.
        self._partial: list[
            NormalizedOperation
        ] = []  # Writes that might have deleted keys, although no response lists these keys.
        self._keys: list[str] = []

    # Assigning writes to revisions

    def place_known(self) -> Iterator[Conflict]:
        """Assign each acknowledged write to the revision in the header of its response."""
        for normal in self._told:
            effects = _effects(normal)
            if effects:
                yield from self._place(_revision_of(normal), normal, effects)

    def place_seen(self) -> Iterator[Conflict]:
        """Find the revisions of writes from the reads that saw their values."""
        for normal in self._normals:
            for item in _items(normal):
                yield from self._judge_item(normal, item)
        writers = [normal for normal in self._normals if normal.command.writes]
        self._hidden = [normal for normal in writers if not self._is_placed(normal)]
        self._partial = [normal for normal in writers if self._is_placed(normal) and _is_partial(normal)]
        self._keys = sorted(self._by_key)

    def _is_placed(self, normal: NormalizedOperation) -> bool:
        if normal.observation is None:
            return normal.operation.number in self._seen_at
        return _revision(normal) is not None

    def _judge_item(self, reader: NormalizedOperation, item: Item) -> Iterator[Conflict]:
        writer = self._writers.get(item.value)
        if writer is None:
            refused = self._refused.get(item.value)
            if refused is not None:
                yield Conflict(f"{item.value!r} is there, though its write was refused", (refused, reader))
            else:
                yield Conflict(f"{item.value!r} was never written", (reader,))
            return
        if item.mod_revision is None:
            return
        if writer.observation is None:
            yield from self._place(item.mod_revision, writer, _effects_of_value(writer, item.value), seen_by=reader)
            return
        write = self._writes.get(item.mod_revision)
        if write is None or write.normal is not writer or write.effects.get(item.key) != item.value:
            at = _revision(writer)
            if at is not None:
                text = f"{item.key!r} is shown with {item.value!r} of revision {item.mod_revision}, written at {at}"
                yield Conflict(text, (writer, reader))

    def _place(
        self,
        revision: int,
        normal: NormalizedOperation,
        effects: dict[str, str | None],
        *,
        seen_by: NormalizedOperation | None = None,
    ) -> Iterator[Conflict]:
        if seen_by is not None:
            earlier = self._seen_at.setdefault(normal.operation.number, revision)
            if earlier != revision:
                yield Conflict(f"one write was seen at revisions {earlier} and {revision}", (normal, seen_by))
                return
        write = self._writes.get(revision)
        if write is None:
            write = self._writes[revision] = _Write(normal)
            insort(self._revisions, revision)
        elif write.normal is not normal:
            yield Conflict(f"two writes have revision {revision}", (write.normal, normal))
            return
        for key, value in effects.items():
            if key not in write.effects:
                insort(self._by_key[key], revision)
            write.effects[key] = value

    # Time

    def real_time(self) -> Iterator[Conflict]:
        """Check that an operation's revision is at least that of every operation that returned before it was called."""
        returned = sorted(self._told, key=lambda normal: normal.returned)
        position = 0
        highest: NormalizedOperation | None = None
        for later, revision, writes in sorted(self._placed(), key=lambda placed: placed[0].call):
            while position < len(returned) and returned[position].returned < later.call:
                candidate = returned[position]
                if highest is None or _revision_of(candidate) > _revision_of(highest):
                    highest = candidate
                position += 1
            if highest is None:
                continue
            reached = _revision_of(highest)
            if reached > revision or (writes and reached == revision):
                what = "was written at" if writes else "answered from"
                yield Conflict(
                    f"#{later.operation.number} {what} revision {revision}, "
                    f"after #{highest.operation.number} had returned revision {reached}",
                    (highest, later),
                )

    def _placed(self) -> Iterator[tuple[NormalizedOperation, int, bool]]:
        for normal in self._told:
            revision = _revision_of(normal)
            write = self._writes.get(revision)
            yield normal, revision, write is not None and write.normal is normal
        for revision, write in self._writes.items():
            if write.normal.observation is None:
                yield write.normal, revision, True

    # States

    def answers(self) -> Iterator[Conflict]:
        """Check that every response shows the state of the store at the revision of the response."""
        for normal in self._told:
            revision = _revision_of(normal)
            write = self._writes.get(revision)
            base = revision - 1 if write is not None and write.normal is normal else revision
            yield from self._judge_conditions(normal, base)
            yield from self._judge_answers(normal, base)

    def _judge_conditions(self, normal: NormalizedOperation, base: int) -> Iterator[Conflict]:
        assert normal.observation is not None, f"#{normal.operation.number} has no answer"
        possible = [(value, self._possible(key, base, normal)) for key, value in normal.command.when]
        if normal.observation.succeeded:
            for (key, value), values in zip(normal.command.when, possible, strict=True):
                if value not in values[1]:
                    text = f"it succeeded, but at revision {base} {key!r} was {_shown(values[1])} and not {value!r}"
                    yield Conflict(text, (*self._last_writer(key, base), normal))
        elif all(values == {value} for value, values in possible):
            yield Conflict(f"it failed, but at revision {base} all its conditions held", (normal,))

    def _judge_answers(self, normal: NormalizedOperation, base: int) -> Iterator[Conflict]:
        assert normal.observation is not None, f"#{normal.operation.number} has no answer"
        own: dict[str, str | None] = {}
        branch = normal.command.branch(normal.observation.succeeded)
        for action, answer in zip(branch, normal.observation.answers, strict=True):
            if answer.items is not None:
                yield from self._judge_view(normal, action, answer, base, own)
            own.update(_effects_of(action, answer) or {})

    def _judge_view(
        self, normal: NormalizedOperation, action: Action, answer: Answer, base: int, own: dict[str, str | None]
    ) -> Iterator[Conflict]:
        shown = {item.key: item for item in answer.items or ()}
        stray = [key for key in shown if not action.covers(key)]
        if stray or list(shown) != sorted(shown):
            yield Conflict(f"the answer's keys are out of order, or out of its range: {list(shown)}", (normal,))
        for key in self._covered(action, shown):
            item = shown.get(key)
            value = None if item is None else item.value
            possible = {own[key]} if key in own else self._possible(key, base, normal)
            if value not in possible:
                text = f"it shows {key!r} as {_shown({value})}; at revision {base} that was {_shown(possible)}"
                yield Conflict(text, (*self._last_writer(key, base), normal))

    def _possible(self, key: str, at: int, reader: NormalizedOperation) -> set[str | None]:
        """Return the values that a key might have had at revision `at`. There are several if a write with an unknown
        revision or effect might have changed the key.
        """
        revisions = self._by_key.get(key, [])
        position = bisect_right(revisions, at)
        last = revisions[position - 1] if position else 0
        values = {self._writes[last].effects[key] if position else None}
        owned = bisect_right(self._revisions, at) - bisect_right(self._revisions, last)
        # A write with an unknown revision needs a revision that no known write uses. If there is no unused revision
        # after the key's last known write, ignore the writes with an unknown revision.
        suspects = self._partial if position and at - last == owned else self._partial + self._hidden
        for normal in suspects:
            if normal.call <= reader.returned:
                values |= {action.value for action in normal.command.actions if _changes(action, key)}
        return values

    def _covered(self, action: Action, shown: Iterable[str]) -> list[str]:
        if action.end is None:
            return [action.key]
        known = self._keys[bisect_left(self._keys, action.key) : bisect_left(self._keys, action.end)]
        return sorted({*known, *(key for key in shown if action.covers(key))})

    def _last_writer(self, key: str, at: int) -> tuple[NormalizedOperation, ...]:
        revisions = self._by_key.get(key, [])
        position = bisect_right(revisions, at)
        return (self._writes[revisions[position - 1]].normal,) if position else ()

    def unowned(self, other_writes: int) -> Conflict | None:
        """Check that each revision without a known write can be attributed to a write whose revision is unknown."""
        if not self._revisions:
            return None
        seen = [_revision_of(normal) for normal in self._told] + self._revisions
        missing = [revision for revision in range(self._revisions[0], max(seen) + 1) if revision not in self._writes]
        unaccounted = len(self._hidden) + len(self._partial) + other_writes
        if len(missing) <= unaccounted:
            return None
        listed = ", ".join(map(str, missing[:10])) + (", …" if len(missing) > 10 else "")
        return Conflict(
            f"{len(missing)} revisions ({listed}) belong to no known write, but only {unaccounted} writes have an unknown "
            "revision: a write was applied twice, or comes from another client"
        )


def _revision(normal: NormalizedOperation) -> int | None:
    return None if normal.observation is None else normal.observation.revision


def _revision_of(normal: NormalizedOperation) -> int:
    revision = _revision(normal)
    assert revision is not None, f"#{normal.operation.number} carries no revision"
    return revision


def _values(normal: NormalizedOperation) -> Iterator[str]:
    return (action.value for action in normal.command.actions if action.value is not None)


def _items(normal: NormalizedOperation) -> Iterator[Item]:
    if normal.observation is not None:
        for answer in normal.observation.answers:
            yield from answer.items or ()


def _effects(normal: NormalizedOperation) -> dict[str, str | None]:
    """Return the changes of an acknowledged operation, without deleted keys that its response does not name."""
    assert normal.observation is not None, f"#{normal.operation.number} has no answer"
    effects: dict[str, str | None] = {}
    for action, answer in zip(
        normal.command.branch(normal.observation.succeeded), normal.observation.answers, strict=True
    ):
        effects.update(_effects_of(action, answer) or {})
    return effects


def _effects_of(action: Action, answer: Answer) -> dict[str, str | None] | None:
    """Return the new value of each key that an action has changed, or None if the changes are unknown."""
    if action.kind == "put":
        return {action.key: action.value}
    if action.kind == "read" or answer.deleted == 0:
        return {}
    if action.end is None:
        return {action.key: None}
    return None if answer.items is None else {item.key: None for item in answer.items}


def _is_partial(normal: NormalizedOperation) -> bool:
    if normal.observation is None:
        return any(action.kind == "delete" for action in normal.command.actions)
    branch = normal.command.branch(normal.observation.succeeded)
    return any(
        _effects_of(action, answer) is None for action, answer in zip(branch, normal.observation.answers, strict=True)
    )


def _changes(action: Action, key: str) -> bool:
    return action.kind != "read" and action.covers(key)


def _effects_of_value(normal: NormalizedOperation, value: str) -> dict[str, str | None]:
    """Return the keys and values that an operation without a response wrote together with ``value``."""
    branch = normal.command.then if any(a.value == value for a in normal.command.then) else normal.command.otherwise
    return {action.key: action.value for action in branch if action.kind == "put"}


def _shown(values: set[str | None]) -> str:
    return " or ".join(sorted("missing" if value is None else repr(value) for value in values))
