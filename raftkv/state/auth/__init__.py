"""Users, roles and permissions.

       users ──► roles ──► permissions                    the caller of a request (name, auth revision)
                              │                                        │
                              ▼                                        ▼
                    Rights: keys to read, keys to write  ◄──  UserTable.rights_of
                              │
                              ▼
                    `authorization`: is the command allowed?

The module `authorization` has a table with the permissions that each kind of command needs. A check at import ensures that no
kind is missing from it. `raftkv.state.machine` checks the caller's permissions when it applies a write, and when it
executes a read. A request without a login has the caller `ANONYMOUS`, who has no permissions while authentication is on.

    caller     the caller of a request                            changes    UserAdd, RoleGrantPermission, …: etcd's rules
    key_set    sets of keys, as ranges                            tokens     login tokens
    users      the table of users and roles                       passwords  password hashes
    authorization    the permissions that each kind of command needs

Permissions depend only on replicated state, so they are the same on every member. `raftkv.server.auth.access`
defines the permissions that API methods need.
"""

from raftkv.state.auth.caller import ANONYMOUS, THE_NODE, Caller
from raftkv.state.auth.users import UserTable

__all__ = ["ANONYMOUS", "THE_NODE", "Caller", "UserTable"]
