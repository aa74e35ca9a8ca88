"""The call handling that all gRPC services share.

`dispatch.py` routes calls by path, applies deadlines, and converts errors to gRPC statuses. Each method gets its caller
and its deadline as an argument (`context.py`). `validation.py` validates writes, `write_checks.py` checks space and alarms,
`responses.py` completes the results, and `counts.py` holds the counters. These steps are the same for unary calls, JSON
and the commands of a batch.

Short calls that arrive together are served together: writes by `call_groups.py`, and reads by `read_calls.py`.
"""
