"""The writer of the failover benchmark."""

from benchmarks.failover.client import LARGE_VALUES_BYTES_MAX, SMALL_VALUE_BYTES, NewKeys


async def test_a_writer_of_large_values_continues_with_small_ones_before_it_fills_the_disks():
    sizes = []

    class Client:
        async def put(self, _key, value, *, timeout_s):
            sizes.append(len(value))

    keys = NewKeys(Client(), b"k", value_bytes=LARGE_VALUES_BYTES_MAX // 128)

    for number in range(1, 131):
        await keys.put(number)

    assert sizes == [LARGE_VALUES_BYTES_MAX // 128] * 128 + [SMALL_VALUE_BYTES] * 2
