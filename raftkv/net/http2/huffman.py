"""The Huffman code with which HPACK shortens strings in headers.

In this canonical Huffman code, codes of equal length are in the order of their symbols, so the lengths define all
codes. The decoder processes four bits at a time with a table, which is created when the first string is decoded.

Source: RFC 7541 §5.2 and Appendix B.
"""

from __future__ import annotations

from functools import cache, lru_cache
from itertools import groupby

from raftkv.net.http2.errors import CompressionError

CODE_LENGTHS = bytes.fromhex(
    "0d171c1c1c1c1c1c1c181e1c1c1e1c1c1c1c1c1c1c1c1e1c1c1c1c1c1c1c1c1c060a0a0c0d06080b0a0a080b0806060605050506060606"
    "06060607080f060c0a0d06070707070707070707070707070707070707070707070807080d130d0e060f05060506050606060507070606"
    "060506070605050607070707070f0b0e0d1c14161414161616171617171717171817181816171817171717151617161717181615141616"
    "1717151716161815161717151516151716171714161616171616171a1a1413161716191a1a1a1b1b1a181913151a1b1b1a1b1815151a1a"
    "1c1b1b1b14181415161515171616191918181a171a1b1a1a1b1b1b1b1b1c1b1b1b1b1b1a1e"
)
"""Length of each symbol's code in bits. The last length belongs to the end-of-string symbol, which is never sent."""
END = 256

Step = tuple[int, bytes, bool]
"""Result of decoding four bits: the next state, the symbols, and whether a string may end in that state."""


KNOWN_BYTES_MAX = 64
"""Encoded strings up to this size are cached, because most headers are repeated."""


def decode(coded: bytes) -> bytes:
    """Decode a string. Raises CompressionError for an invalid code or padding."""
    return _decode_known(coded) if len(coded) <= KNOWN_BYTES_MAX else _decode(coded)


def _decode(coded: bytes) -> bytes:
    steps = _steps()
    state, may_end = 0, True
    found: list[bytes] = []
    for byte in coded:
        state, first, _ = steps[state][byte >> 4]
        if state < 0:
            raise CompressionError("not Huffman codes")
        state, second, may_end = steps[state][byte & 15]
        if state < 0:
            raise CompressionError("not Huffman codes")
        found += (first, second)
    if not may_end:
        raise CompressionError("a Huffman code is cut off")
    return b"".join(found)


_decode_known = lru_cache(maxsize=1024)(_decode)


@cache
def _steps() -> list[list[Step]]:
    """Return the decoder's table, with a transition for each state and each value of four bits."""
    children = _tree()
    filling = {0}
    state = 0
    for _ in range(7):  # The last byte is padded with up to seven 1 bits.
        state = children[state][1]
        filling.add(state)
    return [[_step(children, start, half, filling) for half in range(16)] for start in range(len(children))]


def _step(children: list[list[int]], state: int, half: int, filling: set[int]) -> Step:
    symbols = bytearray()
    for shift in (3, 2, 1, 0):
        state = children[state][half >> shift & 1]
        if state < 0:
            symbol = -1 - state
            if symbol == END:
                return -1, b"", False
            symbols.append(symbol)
            state = 0
    return state, bytes(symbols), state in filling


def _tree() -> list[list[int]]:
    """Return the binary tree of all codes. A node is a list of its children for the bits 0 and 1. A child is the index
    of another node, or `-1 - symbol` for a leaf.
    """
    children = [[0, 0]]
    code = length_before = 0
    by_length = sorted((length, symbol) for symbol, length in enumerate(CODE_LENGTHS))
    for length, group in groupby(by_length, key=lambda pair: pair[0]):
        code <<= length - length_before
        length_before = length
        for _, symbol in group:
            state = 0
            for shift in range(length - 1, 0, -1):
                bit = code >> shift & 1
                if not children[state][bit]:
                    children[state][bit] = len(children)
                    children.append([0, 0])
                state = children[state][bit]
            children[state][code & 1] = -1 - symbol
            code += 1
    return children
