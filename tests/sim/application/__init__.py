"""Tier seven of the simulator: an application on the real `raftkv.aio`, with the checks of `tests.application`.

Each seed turns on some of its features. A third of the seeds have only maintenance and the hiccups of tier six, which
must cause no error. In the others, members also crash and are cut off, and the application pauses and loses its
connections. TLS, defragmentation and the start cache need threads or child processes, and are left to the nemesis.

The members are in zones at drawn distances from the clients (`geography.py`). Four further clients show how a client
chooses its member (`roaming.py`). After the application has ended, they lose a zone.

At last, some seeds restore or force the cluster while programs wait for jobs (`tests.application.restores`).
"""
