"""A web page that shows the whole cluster, even while nodes are down. Every node serves it at `/` on its client port.

      browser ── GET / ──► routes.py                   the page and its parts in static/
         │                    │                        which rejects requests from other sites, and checks the login
         │── GET /page/live ──┼──► observer.py         once a second while a page is open: a report of every member,
         │   server-sent      │                        the time of a linearizable read, and the last failovers,
         │   events           │                        explained as by `raftkv why`
         │── POST /page/drill ┼──► drills.py           only with --enable-drills
         │── POST /page/log-out ──► auth/revocations.py
         │── POST /page/align ┼──► alignment.py        the differences of two values
         │── POST /page/… ────┴──► application.py      folders, search, queues, locks and schedules
         └── POST /v3/… ─────────► the JSON gateway    values and leases use etcd's API

The page has no build step. Stored data is inserted as text, never as markup, and the content security policy allows
only the page's own files. The node asks the other members at their peer ports. If it fails, the page switches to
another node, and takes its login along in a form: `POST /page/continue`, or `POST /page/leave` to log out there.

Limit: the page cannot switch to a node whose client URL the browser cannot reach, or whose certificate it does not
trust. The command `raftkv page` (`raftkv.cli.page`) has no such limit.
"""

from __future__ import annotations

from raftkv.server.page.routes import with_page

__all__ = ["with_page"]
