"""`raftkv page`: serves the live page (`raftkv.server.page`) on loopback, with the credential of the command line.

    browser ── token ──► relay.py ──► upstream.py ── certificate, or a password's token ──► one member at a time
                         the page's files;            chooses the member, and
                         checks the token             leaves one that has failed

The browser needs no certificate, and the page keeps its address when a member fails.

Not implemented: members whose HTTP has other ports than their gRPC (`--listen-client-http-urls`).
"""
