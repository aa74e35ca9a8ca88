"""Judges voters by trying every zone and every subset, independently of `raftkv.raft.zones` and of the leader's rule.

`working` maps the members that work to their zones. A member without a zone fails together with each zone.
"""

from itertools import combinations


def is_safe(voters, working, *, has_tie_breaker):
    """Whether these voters survive the loss of each zone."""
    for lost in set(working.values()):
        left = sum(working.get(node, "") not in (lost, "") for node in voters)
        if not (2 * left > len(voters) or (has_tie_breaker and (left, len(voters)) in ((1, 2), (2, 4)))):
            return False
    return True


def largest_safe_count(working, wanted, *, has_tie_breaker):
    """Return the size of the largest safe set of at most `wanted` working members; 0 if there is none."""
    for count in range(wanted, 1, -1):
        if any(is_safe(one, working, has_tie_breaker=has_tie_breaker) for one in combinations(working, count)):
            return count
    return 0
