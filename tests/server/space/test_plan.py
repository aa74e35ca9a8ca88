"""The action for each size, with a limit of 1,000 bytes."""

from math import inf

import pytest

from raftkv.cli.serve.command import serve
from raftkv.cli.serve.node_config import config_from
from raftkv.config import ServerConfig
from raftkv.pb.peer_pb2 import Profile
from raftkv.server.profiles import profile_of
from raftkv.server.space.keeper import history_of
from raftkv.server.space.plan import Action, Facts, History, next_action
from tests.server.profiles import profiles_of

CACHE, ALARM = {"has_evictable": True}, {"has_alarm": True}
KEPT, LIMITED, SHORT = ({"history": one} for one in (History.KEPT, History.LIMITED, History.SHORT))
FOLLOWS = {"leads": False}
BURST = LIMITED | {"expects_room": True}


def counted(history, evictable=0):
    return {"history_bytes": history, "evictable_bytes": evictable}


def facts_of(size, more):
    return Facts(**{"size_bytes": size, "limit_bytes": 1000, "committed_share": size / 1000, "leads": True} | more)


CASES = {
    "room is left": (790, CACHE | LIMITED | counted(700), Action.NONE),
    "no flag": (810, counted(700), Action.COMPACT),
    "a deletion can be undone": (855, counted(280) | {"live_bytes": 850}, Action.NONE),
    "later writes need its room": (880, counted(280) | {"live_bytes": 850}, Action.COMPACT),
    "a deletion in a full store": (1001, ALARM | counted(280) | {"live_bytes": 1000}, Action.COMPACT | Action.HALVE),
    "the gain is counted first": (810, CACHE, Action.COUNT),
    "history goes before keys": (810, CACHE | counted(50, 500), Action.COMPACT),
    "too little history": (810, CACHE | counted(10, 500), Action.EVICT),
    "nothing to gain for a cache": (890, CACHE | counted(5, 5), Action.NONE),
    "nothing to gain for the flag": (950, SHORT | counted(5), Action.NONE),
    "nothing to gain in a full store": (1010, ALARM | counted(5), Action.NONE),
    "a small gain ends the alarm": (904, ALARM | counted(5), Action.COMPACT | Action.HALVE),
    "writes outrun the count": (890, LIMITED | counted(30), Action.COMPACT | Action.HALVE),
    "followers leave it to the leader": (890, CACHE | FOLLOWS, Action.NONE),
    "all history is kept": (1010, KEPT | CACHE | ALARM, Action.NONE),
    "growth since a start": (120, SHORT, Action.HALVE),
    "little growth": (540, SHORT | {"least_bytes": 500}, Action.NONE),
    "full": (1001, KEPT, Action.RAISE_ALARM),
    "full, with history": (1001, LIMITED, Action.RAISE_ALARM | Action.COUNT),
    "a burst": (1001, BURST, Action.COUNT),
    "a burst at a follower": (1001, BURST | FOLLOWS | counted(500), Action.COMPACT | Action.HALVE),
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


@pytest.mark.parametrize("flags", [SHORT, LIMITED])
@pytest.mark.parametrize("live", [0, 500, 850])
@pytest.mark.parametrize("growth", [1, 3, 70])
def test_a_limited_history_never_fills_the_store(flags, live, growth):
    history = least = 0
    for _ in range(1000):
        history += growth
        assert live + history < 1000
        while action := next_action(
            facts := facts_of(live + history, flags | counted(history) | {"least_bytes": least})
        ):
            history -= max(facts.gain_bytes_min * (Action.COMPACT in action), history / 2 * (Action.HALVE in action))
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


@pytest.mark.parametrize(
    ("others", "history"),
    [({}, History.LIMITED), ({"retention_s": 3600}, History.LIMITED), ({"keeps_history": True}, History.KEPT)],
)
def test_a_quorum_of_release_0_13_keeps_all_history_only_if_its_flags_say_so(tmp_path, others, history):
    earlier = Profile(**{"retention_s": inf} | others)

    assert history_of(profiles_of(profile_of(ServerConfig(data_dir=tmp_path)), earlier, earlier)) is history


def test_limit_history_does_not_turn_a_retention_of_0_into_an_hour(tmp_path):
    words = [f"--data-dir={tmp_path}", "--limit-history=true", "--auto-compaction-retention=0"]
    flags = serve.make_context("serve", words).params

    profile = profile_of(config_from(flags, given={"limit_history", "auto_compaction_retention"}))

    assert (profile.retention_s, history_of(profiles_of(profile))) == (inf, History.LIMITED)
