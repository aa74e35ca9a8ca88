"""Identifies the caller of a request, and checks whether this caller may use the method.

    token or certificate ─► authentication.py ─► access.py ─► the service ─► the state machine
                            which user?          this method?                these keys?

Users, roles and permissions are replicated state (`raftkv.state.auth`). A write carries its caller into the log, and
the permissions for its keys are checked when it is applied. All members therefore decide alike, even if a permission
is revoked meanwhile. Calls that the state machine does not authorize have an *authorization*, which is checked again after they
have waited (`call_authorization.py`). A member that does not know the users yet refuses all callers (`blank_member.py`).

A login checks the password on another thread (`password_work.py`), and returns one of three kinds of token:

| token | valid at |
|---|---|
| a random one, whose digest is recorded in the log | every member |
| a signed one (`jwt.py`) | every member that has the key |
| a local one, while there is no quorum (`logins_without_quorum.py`) | the member that has issued it |

Peers do not log in. Only TLS authenticates them.
"""
