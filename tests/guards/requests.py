"""The fields of a request for each method. A method that is not listed gets an empty request."""

from raftkv.pb import auth_pb2, drill_pb2, election_pb2, paths, rpc_pb2, store_pb2
from tests.guards.installation import AUTH, KEY, LEASE, SECRET


def numbered(*commands):
    return {"number": 1, "batch": store_pb2.BatchRequest(commands=commands).SerializeToString()}


def harmless_fields(index=0):
    """Requests that root can repeat without destroying anything. The log is read after `index`."""
    everything = {"key": b"root/", "range_end": b"root0", "serializable": True}
    return {
        paths.RANGE: everything,
        paths.RANGE_STREAM: everything,
        paths.PUT: {"key": b"root/new"},
        paths.DELETE_RANGE: {"key": b"root/new"},
        paths.TXN: {"success": [{"request_range": {"key": KEY}}]},
        paths.WATCH: {"create_request": {"key": KEY, "start_revision": 1}},
        paths.BATCHES: numbered({"range": everything}, {"range": {"key": KEY}}),
        paths.LEASE_GRANT: {"TTL": 3600},
        paths.LEASE_KEEP_ALIVE: {"ID": LEASE},
        paths.LEASE_TIME_TO_LIVE: {"ID": LEASE, "keys": True},
        paths.LOCK: {"name": b"root/lock", "lease": LEASE},
        paths.UNLOCK: {"key": b"root/new"},
        paths.CAMPAIGN: {"name": b"root/election", "lease": LEASE},
        paths.PROCLAIM: {"leader": election_pb2.LeaderKey(key=KEY, lease=LEASE)},
        paths.RESIGN: {"leader": election_pb2.LeaderKey(key=KEY)},
        paths.LEADER: {"name": b"root"},
        paths.OBSERVE: {"name": b"root"},
        paths.WAIT_FOR_JOBS: {"prefix": b"root/"},
        paths.WAIT_FOR_TURN: {"prefix": b"root/", "lease": 1, "create_revision": 1, "slots": 1},
        paths.SNAPSHOT: {"allowStale": True},
        paths.BACKUP_READ: {"after": index},
        paths.FLIGHT_RECORD: {"bytes_max": 1000},
        AUTH + "UserGet": {"name": "root"},
        AUTH + "RoleGet": {"role": SECRET},
    }


def harmful_fields(site):
    members = {one.name: one.ID for one in site.do(paths.MEMBER_LIST).members}
    unused_url = "http://127.0.0.1:1"
    return harmless_fields(site.index_before_secrets) | {
        paths.DELETE_RANGE: {"key": KEY},
        paths.COMPACT: {"revision": 3},
        paths.SKIP_REVISIONS: {"revision_min": 1000},
        paths.BATCHES: numbered({"range": {"key": KEY, "serializable": True}}, {"put": {"key": KEY, "prev_kv": True}}),
        paths.LEASE_REVOKE: {"ID": LEASE},
        paths.UNLOCK: {"key": KEY},
        paths.MEMBER_ADD: {"peerURLs": [unused_url], "isLearner": True},
        paths.MEMBER_REMOVE: {"ID": members[site.leader]},
        paths.MEMBER_UPDATE: {"ID": members[site.leader], "peerURLs": [unused_url]},
        paths.MEMBER_PROMOTE: {"ID": members.get(site.member, 1)},
        paths.MOVE_LEADER: {"anySuccessor": True},
        paths.ALARM: {"action": rpc_pb2.AlarmRequest.ACTIVATE, "alarm": rpc_pb2.NOSPACE, "memberID": 1},
        paths.DOWNGRADE: {"action": rpc_pb2.DowngradeRequest.CANCEL},
        paths.SETTINGS_CHANGE: {"fields": {"replace_after_ms": 3_600_000}},
        paths.SET_TIE_BREAKER: {"address": f"file://{site.cluster.directory}/intruder"},
        paths.BACKUP_REPORT: {"archive": "intruder"},
        paths.BREAK: {"fault": drill_pb2.Fault.CRASH, "duration_ms": 1000},
        AUTH + "UserAdd": {"name": "intruder", "password": "x"},
        AUTH + "UserDelete": {"name": "bob"},
        AUTH + "UserChangePassword": {"name": "root", "password": "x"},
        AUTH + "UserGrantRole": {"user": "bob", "role": "root"},
        AUTH + "UserRevokeRole": {"name": "bob", "role": "bob"},
        AUTH + "RoleAdd": {"name": "intruder"},
        AUTH + "RoleDelete": {"role": "bob"},
        AUTH + "RoleGrantPermission": {"name": "bob", "perm": auth_pb2.Permission(key=KEY)},
        AUTH + "RoleRevokePermission": {"role": "bob", "key": b"bob/", "range_end": b"bob0"},
    }
