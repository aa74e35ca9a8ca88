"""The analysis behind `raftkv why`, which explains each failover with the events in the nodes' flight records, their
logs of elections and failures (`raftkv.node.health.flight_record`).

``timeline.py`` merges the events of all nodes in an order that agrees with the messages between them. ``incidents.py``
finds the failovers, ``explanation.py`` their causes, and ``narration.py`` describes them.
"""
