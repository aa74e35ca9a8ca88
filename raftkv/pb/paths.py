"""The paths of RPCs, as constants, so that a client need not load every proto file. `tests/test_pb_current.py` compares
them with those that `services` derives.
"""

from __future__ import annotations

RANGE = "/etcdserverpb.KV/Range"
RANGE_STREAM = "/etcdserverpb.KV/RangeStream"
PUT = "/etcdserverpb.KV/Put"
DELETE_RANGE = "/etcdserverpb.KV/DeleteRange"
TXN = "/etcdserverpb.KV/Txn"
COMPACT = "/etcdserverpb.KV/Compact"

WATCH = "/etcdserverpb.Watch/Watch"

LEASE_GRANT = "/etcdserverpb.Lease/LeaseGrant"
LEASE_REVOKE = "/etcdserverpb.Lease/LeaseRevoke"
LEASE_KEEP_ALIVE = "/etcdserverpb.Lease/LeaseKeepAlive"
LEASE_TIME_TO_LIVE = "/etcdserverpb.Lease/LeaseTimeToLive"
LEASE_LEASES = "/etcdserverpb.Lease/LeaseLeases"

MEMBER_ADD = "/etcdserverpb.Cluster/MemberAdd"
MEMBER_REMOVE = "/etcdserverpb.Cluster/MemberRemove"
MEMBER_UPDATE = "/etcdserverpb.Cluster/MemberUpdate"
MEMBER_LIST = "/etcdserverpb.Cluster/MemberList"
MEMBER_PROMOTE = "/etcdserverpb.Cluster/MemberPromote"

ALARM = "/etcdserverpb.Maintenance/Alarm"
STATUS = "/etcdserverpb.Maintenance/Status"
DEFRAGMENT = "/etcdserverpb.Maintenance/Defragment"
HASH = "/etcdserverpb.Maintenance/Hash"
HASH_KV = "/etcdserverpb.Maintenance/HashKV"
SNAPSHOT = "/etcdserverpb.Maintenance/Snapshot"
MOVE_LEADER = "/etcdserverpb.Maintenance/MoveLeader"
DOWNGRADE = "/etcdserverpb.Maintenance/Downgrade"

AUTHENTICATE = "/etcdserverpb.Auth/Authenticate"
AUTH_ENABLE = "/etcdserverpb.Auth/AuthEnable"
AUTH_DISABLE = "/etcdserverpb.Auth/AuthDisable"
AUTH_STATUS = "/etcdserverpb.Auth/AuthStatus"
USER_ADD = "/etcdserverpb.Auth/UserAdd"
USER_GET = "/etcdserverpb.Auth/UserGet"
USER_LIST = "/etcdserverpb.Auth/UserList"
USER_DELETE = "/etcdserverpb.Auth/UserDelete"
USER_CHANGE_PASSWORD = "/etcdserverpb.Auth/UserChangePassword"  # noqa: S105 - a path
USER_GRANT_ROLE = "/etcdserverpb.Auth/UserGrantRole"
USER_REVOKE_ROLE = "/etcdserverpb.Auth/UserRevokeRole"
ROLE_ADD = "/etcdserverpb.Auth/RoleAdd"
ROLE_GET = "/etcdserverpb.Auth/RoleGet"
ROLE_LIST = "/etcdserverpb.Auth/RoleList"
ROLE_DELETE = "/etcdserverpb.Auth/RoleDelete"
ROLE_GRANT_PERMISSION = "/etcdserverpb.Auth/RoleGrantPermission"
ROLE_REVOKE_PERMISSION = "/etcdserverpb.Auth/RoleRevokePermission"

LOCK = "/v3lockpb.Lock/Lock"
UNLOCK = "/v3lockpb.Lock/Unlock"

CAMPAIGN = "/v3electionpb.Election/Campaign"
PROCLAIM = "/v3electionpb.Election/Proclaim"
LEADER = "/v3electionpb.Election/Leader"
OBSERVE = "/v3electionpb.Election/Observe"
RESIGN = "/v3electionpb.Election/Resign"

# raftkv's own services. Their files in proto/raftkv/pb/ describe them.
BATCHES = "/raftkv.store.Store/Batches"
WAIT_FOR_JOBS = "/raftkv.store.Store/WaitForJobs"
WAIT_FOR_TURN = "/raftkv.store.Store/WaitForTurn"
IDENTIFY = "/raftkv.store.Store/Identify"
SKIP_REVISIONS = "/raftkv.store.Store/SkipRevisions"
OPEN_SESSION = "/raftkv.store.Store/OpenSession"
FLIGHT_RECORD = "/raftkv.flight.Flight/Record"
NODE_REPORT = "/raftkv.report.Report/Node"
SETTINGS_GET = "/raftkv.settings.Settings/Get"
SETTINGS_CHANGE = "/raftkv.settings.Settings/Change"
SET_TIE_BREAKER = "/raftkv.settings.Settings/SetTieBreaker"
BACKUP_READ = "/raftkv.backup.Backup/Read"
BACKUP_REPORT = "/raftkv.backup.Backup/Report"
BREAK = "/raftkv.drill.Drill/Break"
HEAL = "/raftkv.drill.Drill/Heal"
