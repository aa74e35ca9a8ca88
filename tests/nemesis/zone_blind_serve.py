"""`tests.small_limits` with a planted bug: zones only choose among the spares that are ready."""

from raftkv.node.membership import spares
from tests.small_limits import serve

if __name__ == "__main__":
    spares.survives_any_zone = lambda *_, **__: False
    serve()
