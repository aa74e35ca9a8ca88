"""The checks of `raftkv doctor` ("the doctor"): what the next failure would do to a cluster, by its members' reports.

    NodeReport of each member ──► cluster.py   available members, leader, failure tolerance
    (`raftkv.server`)                 │
                      ┌───────────────┼──────────────────┬────────────────────┐
                  quorum.py       members.py         machines.py         overdue.py
                  shared hosts,   lagging, sick or   disks, clocks,      backups, failover tests
                  disks, zones    outdated members   certificates
                      └───────────────┴──────┬───────────┴────────────────────┘
                                       summary.py    all findings, with explanations and the commands that help

`tie_breaker.py` checks the record that lets half of the voters continue, and `spares.py` describes which spare (a
learner) replaces a lost member. `absence.py` describes why a member is missing, and what brings it back. `lineage.py`
finds members whose data the others refuse, and `split_brain.py` two diverged logs that both serve. `overload.py` names
the member for which writes are slowed down. `backups.py` checks a continuous backup, and `capacity.py` the memory
limits and quotas. `symptoms.py` names what is wrong with a member that runs. `zone_loss.py` reports on a cluster in
several zones, and `zone_advice.py` chooses the step that lets it survive each. `surroundings.py` names a member that
continues without its name servers, certificate files or log. `protection.py` names open ports, empty passwords, and the
certificates of clients that are about to expire. `rotation.py` checks the steps of a rotation of the secret.

`raftkv doctor`, `raftkv top` and the status page at `/` show the findings. A rolling restart checks the findings before
it stops each node. All functions of the doctor are pure, and take plain values.

Limits: the doctor considers the loss of one group of members, such as a zone, but not of several groups at once. The
    doctor knows that members share a hypervisor only if they have the same `--zone`.
"""

from __future__ import annotations
