"""Header blocks and their Huffman code, compared with the library hpack."""

from __future__ import annotations

import hpack
import pytest
from hpack.huffman import HuffmanEncoder
from hpack.huffman_constants import REQUEST_CODES, REQUEST_CODES_LENGTH
from hpack.huffman_table import decode_huffman
from hypothesis import given
from hypothesis import strategies as st

from raftkv.net.http2 import huffman
from raftkv.net.http2.errors import CompressionError, EnhanceYourCalm, Http2Error
from raftkv.net.http2.hpack import STATIC, TABLE_BYTES_MAX, Decoder, encode

LIST_BYTES_MAX = 1 << 16
NAMES = st.sampled_from([name for name, _ in STATIC]) | st.binary(max_size=40)
VALUES = st.sampled_from([value for _, value in STATIC]) | st.binary(max_size=100)
FIELDS = st.lists(st.tuples(NAMES, VALUES), max_size=8)


@st.composite
def conversations(draw: st.DrawFn) -> list[tuple[int | None, bool, list[tuple[bytes, bytes, bool]]]]:
    """The header blocks of one connection: a new table size before the block, whether strings are coded, and the
    fields.

    Fields are repeated, as in real requests.
    """
    known = draw(st.lists(st.tuples(NAMES, VALUES, st.booleans()), min_size=1, max_size=12))
    block = st.tuples(
        st.none() | st.integers(0, TABLE_BYTES_MAX), st.booleans(), st.lists(st.sampled_from(known), max_size=8)
    )
    return draw(st.lists(block, min_size=1, max_size=20))


@pytest.mark.long
@given(conversations())
def test_hpack_blocks_decode_to_the_encoded_headers(
    conversation: list[tuple[int | None, bool, list[tuple[bytes, bytes, bool]]]],
) -> None:
    encoder, decoder = hpack.Encoder(), Decoder(list_bytes_max=LIST_BYTES_MAX)
    for table_bytes, is_coded, fields in conversation:
        if table_bytes is not None:
            encoder.header_table_size = table_bytes
        block = encoder.encode(fields, huffman=is_coded)
        assert decoder.decode(block) == tuple((name, value) for name, value, _ in fields)


def test_a_header_larger_than_the_hpack_table_empties_it() -> None:
    encoder, decoder = hpack.Encoder(), Decoder(list_bytes_max=LIST_BYTES_MAX)
    small, large = (b"name", b"value"), (b"name", b"v" * TABLE_BYTES_MAX)

    for fields in ([small], [large], [small], [small, small]):
        assert decoder.decode(encoder.encode(fields)) == tuple(fields)


@pytest.mark.long
@given(FIELDS)
def test_other_hpack_decoders_read_encoded_headers(fields: list[tuple[bytes, bytes]]) -> None:
    assert hpack.Decoder().decode(encode(fields), raw=True) == fields


@given(st.lists(st.binary(max_size=60), max_size=5))
def test_invalid_hpack_data_raises_only_http2_errors(blocks: list[bytes]) -> None:
    decoder = Decoder(list_bytes_max=1_000)
    for block in blocks:
        try:
            decoder.decode(block)
        except Http2Error as error:
            assert isinstance(error, CompressionError | EnhanceYourCalm)  # noqa: PT017 - any other is a bug
            return


@pytest.mark.parametrize(
    "block",
    [
        b"\x80",  # Index 0
        b"\xbe",  # The table is still empty.
        b"\x82\x20",  # A table size after a field
        b"\x3f\xe2\x1f",  # A table of 4097 bytes
        b"\xff\xff\xff\xff\xff\xff\xff\x7f",  # A number without an end
        b"\x00\x05name",
        b"\x00",
    ],
    ids=bytes.hex,
)
def test_a_malformed_hpack_block_is_refused(block: bytes) -> None:
    with pytest.raises(CompressionError):
        Decoder(list_bytes_max=LIST_BYTES_MAX).decode(block)


def test_the_header_size_limit_applies_after_decompression() -> None:
    """A few bytes can refer to a long header again and again."""
    decoder, encoder = Decoder(list_bytes_max=LIST_BYTES_MAX), hpack.Encoder()
    field = (b"name", b"v" * 3_000)
    decoder.decode(encoder.encode([field]))

    assert decoder.decode(encoder.encode([field] * 21)) == (field,) * 21
    with pytest.raises(EnhanceYourCalm):
        decoder.decode(encoder.encode([field] * 22))


# Huffman


@given(st.binary(max_size=300))
def test_huffman_coded_strings_are_decoded(text: bytes) -> None:
    assert huffman.decode(HuffmanEncoder(REQUEST_CODES, REQUEST_CODES_LENGTH).encode(text)) == text


@given(st.binary(max_size=12))
def test_invalid_huffman_codes_are_refused_as_by_other_decoders(coded: bytes) -> None:
    try:
        expected = decode_huffman(coded)
    except hpack.HPACKDecodingError:
        with pytest.raises(CompressionError):
            huffman.decode(coded)
    else:
        assert huffman.decode(coded) == expected
