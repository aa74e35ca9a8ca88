"""The blocking client runs its event loop on a separate thread, and other threads wait for the results.

Ctrl-C can interrupt a waiting thread at any step. The thread therefore waits only on a plain `threading.Lock`
(`LoopCall`), and never keeps a lock that the event loop needs. `forwarding.py` derives the blocking methods from the
asyncio ones. If no other call is in progress, the calling thread sends its request itself (`direct_line.py`).

Every `with` block ends through `Runner.finish`, also after an interrupt (`blocks.py`) or on the client's own thread.
"""
