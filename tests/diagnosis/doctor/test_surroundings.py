"""`raftkv doctor` names a member that continues without its name servers, files or log.

`healthy` builds the reports of a healthy cluster.
"""

import pytest

from raftkv.diagnosis.doctor.finding import Level
from raftkv.diagnosis.doctor.summary import examine
from raftkv.pb.report_pb2 import Surroundings
from tests.diagnosis.doctor.reports import cluster_of, healthy, mentions


def findings_with(**fields):
    reports = healthy()
    reports["n2"].surroundings.CopyFrom(Surroundings(**fields))
    return examine(cluster_of(reports))


@pytest.mark.parametrize(
    ("fields", "words", "level"),
    [
        ({"remembered_names": ["n1.test"]}, "remembered addresses for n1.test", Level.WARNING),
        ({"silent_files": ["/nfs/ca.pem"]}, "/nfs/ca.pem", Level.WARNING),
        ({"logs": [{"name": "stderr", "trouble": "it blocks"}]}, "stderr: it blocks", Level.WARNING),
        ({"logs": [{"name": "stderr", "dropped_lines": 7}]}, "since its start: 7", Level.NOTE),
    ],
)
def test_the_doctor_names_the_member_and_what_it_lacks(fields, words, level):
    (finding,) = findings_with(**fields)

    assert mentions(finding.what, "n2", words)
    assert finding.level is level


def test_a_working_log_is_no_finding():
    assert not findings_with(logs=[{"name": "stderr"}])
