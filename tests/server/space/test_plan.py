"""The action for each size of the database, such as a compaction or an alarm, with a limit of 1,000 bytes.

`raftkv.server.space.plan` has the thresholds, and says when *history* (old revisions) is removed. Evictable keys are
those that a full store may delete. A member's profile has its limits and flags, which it sends to its peers.
"""

from math import inf

import pytest

from raftkv.cli.serve.command import serve
from raftkv.cli.serve.node_config import config_from
from raftkv.config import ServerConfig
from raftkv.server.profiles import profile_of
from raftkv.server.space.keeper import history_of
from raftkv.server.space.plan import Action, Facts, History, next_action
from tests.server.profiles import profiles_of

CACHE, ALARM = {"has_evictable": True}, {"has_alarm": True}
KEPT, LIMITED, SHORT = ({"history": one} for one in (History.KEPT, History.LIMITED, History.SHORT))
FOLLOWS = {"leads": False}
COMPACTED = {"is_compacted": True}
BURST = LIMITED | {"expects_room": True}


def counted(history, evictable=0):
    return {"history_bytes": history, "evictable_bytes": evictable}


def facts_of(size, more):
    return Facts(**{"size_bytes": size, "limit_bytes": 1000, "committed_share": size / 1000, "leads": True} | more)


CASES = {
    "room is left": (790, CACHE | LIMITED | counted(700), Action.NONE),
    "history stays while writes have room": (875, counted(700), Action.NONE),
    "it is counted ahead": (890, {}, Action.COUNT),
    "but stays": (890, counted(700), Action.NONE),
    "no flag": (905, counted(700), Action.COMPACT),
    "a short history goes early": (810, SHORT | counted(700), Action.COMPACT),
    "a deletion can be undone": (965, counted(280) | {"live_bytes": 960}, Action.NONE),
    "later writes need its room": (980, counted(280) | {"live_bytes": 960}, Action.COMPACT),
    "a deletion in a full store": (1001, ALARM | counted(280) | {"live_bytes": 1000}, Action.COMPACT),
    "the operator has compacted all but the deletions": (
        1400,
        KEPT | COMPACTED | ALARM | counted(1400),
        Action.COMPACT,
    ),
    "kept deletions stop no write": (990, KEPT | COMPACTED | counted(990), Action.NONE),
    "kept history evicts nothing": (1010, KEPT | COMPACTED | ALARM | CACHE | counted(0, 500), Action.NONE),
    "the gain is counted first": (810, CACHE, Action.COUNT),
    "history goes before keys": (810, CACHE | counted(50, 500), Action.COMPACT),
    "too little history": (810, CACHE | counted(10, 500), Action.EVICT),
    "nothing to gain for a cache": (890, CACHE | counted(5, 5), Action.NONE),
    "nothing to gain for the flag": (950, SHORT | counted(5), Action.NONE),
    "nothing to gain in a full store": (1010, ALARM | counted(5), Action.NONE),
    "a small gain ends the alarm": (904, ALARM | counted(5), Action.COMPACT),
    "writes outrun the count": (890, CACHE | counted(30), Action.COMPACT | Action.HALVE),
    "the first evictable key of a busy store": (
        950,
        CACHE | counted(700) | {"least_bytes": 915, "allowed_bytes": 1000},
        Action.COMPACT,
    ),
    "history goes early if memory is short": (810, counted(700) | {"is_memory_bound": True}, Action.COMPACT),
    "the index has passed the memory at once": (
        1480,
        BURST | counted(700) | {"is_memory_bound": True, "least_bytes": 1480, "allowed_bytes": 1000},
        Action.COMPACT | Action.HALVE,
    ),
    "followers leave it to the leader": (890, CACHE | FOLLOWS, Action.NONE),
    "all history is kept": (1010, KEPT | CACHE | ALARM, Action.NONE),
    "growth since a start": (120, SHORT, Action.HALVE),
    "little growth": (540, SHORT | {"least_bytes": 500}, Action.NONE),
    "full": (1001, KEPT, Action.RAISE_ALARM),
    "full, with history": (1001, LIMITED, Action.RAISE_ALARM | Action.COUNT),
    "a burst": (1001, BURST, Action.COUNT),
    "a burst at a follower": (1001, BURST | FOLLOWS | counted(500), Action.COMPACT),
    "a follower below its limit": (999, BURST | FOLLOWS, Action.NONE),
    "a follower after the alarm": (1001, BURST | FOLLOWS | ALARM, Action.NONE),
    "a full follower": (1001, FOLLOWS, Action.NONE),
    "a full disk": (1001, LIMITED | {"committed_share": 0.1}, Action.COUNT),
    "just below the limit": (910, ALARM | KEPT, Action.NONE),
    "well below the limit": (890, ALARM | KEPT, Action.CLEAR_ALARM),
}


@pytest.mark.parametrize(("size", "more", "action"), CASES.values(), ids=CASES)
def test_the_next_action_follows_from_size_and_flags(size, more, action):
    assert next_action(facts_of(size, more)) == action


@pytest.mark.parametrize(("more", "room"), [(CACHE, 30), (CACHE | FOLLOWS, 30), (CACHE | KEPT, inf), ({}, inf)])
def test_large_values_are_refused_early_only_where_keys_are_evicted(more, room):
    assert facts_of(850, more).room_for_large_bytes == room


@pytest.mark.parametrize(("least", "size", "room"), [(750, 870, 10), (750, 890, -10), (955, 960, 5)])
def test_evictable_writes_slow_down_only_while_a_compaction_is_overdue(least, size, room):
    assert facts_of(size, CACHE | FOLLOWS | {"least_bytes": least}).room_for_small_bytes == room


@pytest.mark.parametrize(
    ("size", "more", "wanted"), [(905, {}, 25), (1100, {}, 220), (1000, ALARM, 110), (810, CACHE, 47.5)]
)
def test_only_the_history_is_counted_that_writes_need(size, more, wanted):
    assert facts_of(size, more).wanted_bytes == pytest.approx(wanted)


@pytest.mark.parametrize(
    ("size_mib", "allowed_mib", "history_mib", "least_mib", "action"),
    [
        pytest.param(2, 2048, 1, 0, Action.NONE, id="a small store"),
        pytest.param(500, 2048, 20, 0, Action.NONE, id="little history"),
        pytest.param(500, 2048, 40, 500, Action.COMPACT, id="much history"),
        pytest.param(500, 2048, 40, 470, Action.COMPACT | Action.HALVE, id="a flood"),
        pytest.param(8, 8.2, 1, 8, Action.COMPACT, id="the quota is near, too"),
    ],
)
def test_a_full_disk_costs_history_only_if_that_frees_much(size_mib, allowed_mib, history_mib, least_mib, action):
    sizes = {"size": size_mib, "limit": size_mib, "allowed": allowed_mib, "history": history_mib, "least": least_mib}

    assert next_action(Facts(leads=True, **{f"{name}_bytes": mib * 2**20 for name, mib in sizes.items()})) == action


@pytest.mark.parametrize(
    ("allowed", "action"), [(1 << 30, Action.NONE), (2 << 30, Action.COMPACT)], ids=["quota", "disk"]
)
def test_a_disk_needs_a_larger_margin_than_a_quota(allowed, action):
    limit = 1 << 30
    facts = Facts(
        size_bytes=0.82 * limit, limit_bytes=limit, allowed_bytes=allowed, history_bytes=limit / 2, leads=True
    )

    assert next_action(facts) == action


@pytest.mark.parametrize("live", [0, 500, 850])
@pytest.mark.parametrize(
    ("flags", "growth"), [(SHORT, 1), (SHORT, 3), (SHORT, 70), (CACHE, 70), (LIMITED, 1), (LIMITED, 45)]
)
def test_a_limited_history_never_fills_the_store(flags, live, growth):
    history = least = 0
    for _ in range(1000):
        history += growth
        assert live + history < 1000
        while action := next_action(
            facts := facts_of(live + history, flags | counted(history) | {"least_bytes": least})
        ):
            history -= max(facts.wanted_bytes * (Action.COMPACT in action), history / 2 * (Action.HALVE in action))
            least = live + history


@pytest.mark.parametrize(
    ("flags", "history"),
    [
        ({}, History.LIMITED),
        ({"auto_compaction_s": 3600}, History.LIMITED),
        ({"keeps_history": True}, History.KEPT),
        ({"limit_history": True}, History.SHORT),
        ({"limit_history": True, "auto_compaction_s": 3600}, History.LIMITED),
        ({"limit_history": True, "auto_compaction_s": 86400}, History.LIMITED),
        ({"limit_history": True, "auto_compaction_revisions": 5}, History.LIMITED),
    ],
)
def test_the_flags_decide_when_history_gives_way(tmp_path, flags, history):
    assert history_of(profiles_of(profile_of(ServerConfig(data_dir=tmp_path, **flags)))) is history


@pytest.mark.parametrize(("flags", "history"), [({}, History.LIMITED), ({"keeps_history": True}, History.KEPT)])
def test_a_quorum_keeps_all_history_only_if_its_flags_say_so(tmp_path, flags, history):
    others = profile_of(ServerConfig(data_dir=tmp_path, **flags))

    assert history_of(profiles_of(profile_of(ServerConfig(data_dir=tmp_path)), others, others)) is history


def test_limit_history_does_not_turn_a_retention_of_0_into_an_hour(tmp_path):
    words = [f"--data-dir={tmp_path}", "--limit-history=true", "--auto-compaction-retention=0"]
    flags = serve.make_context("serve", words).params

    profile = profile_of(config_from(flags, given={"limit_history", "auto_compaction_retention"}))

    assert (profile.retention_s, history_of(profiles_of(profile))) == (inf, History.LIMITED)
