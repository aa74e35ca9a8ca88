"""A member reports only name servers that keep failing.

`with_resolver` runs a test in a process with name servers that the test controls.
"""

from raftkv.net.lookup import SILENT_S, name_of
from raftkv.pb import rpc_pb2
from raftkv.server import surroundings
from tests.rigs.resolver import with_resolver
from tests.support import wait_for

MEMBERS = [rpc_pb2.Member(ID=number, peerURLs=[f"http://n{number}.test:2380"]) for number in (1, 2)]


def look_up_and_report(absent=()):
    for name in ("n1.test", "n2.test"):
        name_of(name).look_up().exception()
    return list(surroundings.surroundings(MEMBERS, absent).remembered_names)


@with_resolver()
def test_lasting_failures_are_reported_except_for_the_name_of_an_absent_member(resolver):
    resolver.records.update({"n1.test": "127.0.0.1", "n2.test": "127.0.0.2"})
    look_up_and_report()
    resolver.set("servfail")
    wait_for(lambda: name_of("n2.test").look_up().exception())
    assert not look_up_and_report()

    surroundings.FAILING_S = 0.2

    wait_for(lambda: look_up_and_report() == ["n1.test", "n2.test"])
    assert look_up_and_report(absent=[2]) == ["n1.test"]
    resolver.set("healthy")
    wait_for(lambda: not look_up_and_report())


@with_resolver()
def test_one_late_answer_is_not_reported(resolver):
    resolver.records["n1.test"] = "127.0.0.1"
    resolver.set("healthy", delay_s=1.1 * SILENT_S)

    name_of("n1.test").look_up().result()

    assert name_of("n1.test").is_unanswered
    assert not surroundings.surroundings(MEMBERS, ()).remembered_names
