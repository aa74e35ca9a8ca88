"""The rule that decides whether another cluster is a restore. `tests/cli/test_same_cluster.py` has real servers.

A client follows another cluster at its endpoints only if that was restored from its own. `raftkv.net.same_cluster`
defines *neighbour*.
"""

import random

import pytest

from raftkv.net.same_cluster import DIALS_FOUND, GONE_S, Kinship, Observation, SameCluster, Verdict

OWN, OTHER = 1, 2
ENDPOINTS = ("n1", "x")


def answers(endpoint, cluster_id, start, end, step_s=0.25, **details):
    details.setdefault("kinship", Kinship.RELATED)
    count = int((end - start) / step_s) + 1
    return [Observation(start + number * step_s, endpoint, cluster_id, **details) for number in range(count)]


def followed_at(observations, endpoints=ENDPOINTS, **options):
    rule = SameCluster()
    rule.adopt(OWN)
    return next(
        (one.at for one in sorted(observations) if rule.observe(one, endpoints, **options) is Verdict.FOLLOW), None
    )


X = answers("x", OTHER, 4, 20)
NEIGHBOUR = [Observation(0, "x", OTHER), Observation(1, "n1", OWN, has_leader=True)]
CASES = {
    "alone": (X, 7),
    "a member without a leader answers": (X + answers("n1", OWN, 4, 20), None),
    "the last member stops": (X + answers("n1", OWN, 4, 10), 13),
    "a neighbour": (NEIGHBOUR + X, None),
    "a neighbour at all endpoints": (NEIGHBOUR + X + answers("n1", OTHER, 10, 20), 10.5),
    "one connection to each endpoint": (NEIGHBOUR + X + answers("n1", OTHER, 10, 20, is_first=False), None),
    "a remembered address": (answers("x", OTHER, 4, 20, is_recalled=True), None),
    "the caller was paused": (answers("x", OTHER, 4, 6) + answers("x", OTHER, 60, 70), 63),
    "a proxy without a cluster ID": (answers("x", 0, 4, 20), None),
}


@pytest.mark.parametrize(("observations", "expected"), CASES.values(), ids=CASES)
def test_another_cluster_is_followed_only_as_a_restore(observations, expected):
    assert followed_at(observations) == expected


@pytest.mark.parametrize(
    ("kinship", "expected"),
    [(Kinship.RELATED, (7, 4.5, 4.5)), (Kinship.UNKNOWN, (None, 4.5, 4.5)), (Kinship.UNRELATED, (None, None, 4.5))],
)
def test_silence_alone_leads_to_no_other_cluster(kinship, expected):
    at_one, at_other = (answers(endpoint, OTHER, 4, 600, kinship=kinship) for endpoint in ENDPOINTS)

    assert (followed_at(at_one), followed_at(at_one + at_other), followed_at(at_one, ENDPOINTS[:1])) == expected


def test_a_caller_returns_to_the_cluster_that_a_restore_has_replaced():
    rule = SameCluster()
    rule.adopt(OTHER)
    rule.adopt(OWN)

    verdicts = [rule.observe(one, ENDPOINTS) for one in answers("x", OTHER, 4, 7, kinship=Kinship.UNRELATED)]

    assert verdicts[-1] is Verdict.FOLLOW


def test_an_open_connection_gets_time_to_answer_although_all_endpoints_lead_elsewhere():
    assert followed_at(X + answers("n1", OTHER, 4, 20), is_connected=True) == 7


@pytest.mark.parametrize("seed", range(10))
def test_random_observations_never_leave_a_cluster_that_still_answers(seed):
    rng, rule = random.Random(seed), SameCluster()
    rule.adopt(OWN)
    now, own_at, since_own, follows = 0.0, 0.0, [], 0
    for _ in range(2000):
        now += rng.expovariate(2)
        cluster_id = rule.id if rng.random() < 0.1 else rng.choice([one for one in range(4) if one != rule.id])
        seen = Observation(now, rng.choice(ENDPOINTS), cluster_id, *(rng.random() < odds for odds in (0.3, 0.1, 0.7)))

        verdict = rule.observe(seen, ENDPOINTS)

        assert (verdict is Verdict.USE) == (cluster_id in (0, rule.id))
        since_own.append(seen)
        if verdict is Verdict.FOLLOW:
            dials = [one.endpoint for one in since_own if one.cluster_id == cluster_id and not one.is_recalled]
            assert now - own_at >= GONE_S or min(map(dials.count, ENDPOINTS)) >= DIALS_FOUND
            rule.adopt(cluster_id)
            follows += 1
        if cluster_id == rule.id:
            own_at, since_own = now, []
    assert follows
