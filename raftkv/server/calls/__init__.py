"""The call handling that all gRPC services share.

`dispatch.py` routes calls by path, applies deadlines, and converts errors to gRPC statuses. Each method gets its caller
and its timeout as an argument (`context.py`). `limits.py` checks writes before they enter the log, and
`responses.py` completes the results.
"""
