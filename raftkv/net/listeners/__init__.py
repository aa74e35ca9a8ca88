"""The ports of a node, with TLS, HTTP/2 and HTTP/1.1, and the interface through which they call RPC methods.

    listener.py ─► http2_protocol.py ─► grpc_call.py ─► an `Rpc` (rpc.py)

The packages `raftkv.server.services` and `raftkv.transport` implement the RPC methods.
"""
