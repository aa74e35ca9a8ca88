"""The client of the cluster in $RAFTKV_ENDPOINTS. Except under uWSGI, `raftkv.member(…)` can take its place."""

import raftkv

kv = raftkv.connect()
