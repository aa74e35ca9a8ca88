"""The helpers that read the memory of a process from /proc."""

import mmap
import os
from pathlib import Path

import pytest

from tests.rigs.gauges import MIB, memory_bytes


@pytest.mark.long
def test_private_memory_excludes_pages_of_mapped_files(tmp_path: Path) -> None:
    path = tmp_path / "mapped"
    path.write_bytes(os.urandom(32 * MIB))
    private_before, mapped_before = memory_bytes(os.getpid())
    with path.open("rb") as file, mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ) as pages:
        sum(pages[at] for at in range(0, len(pages), 4096))

        private, mapped = memory_bytes(os.getpid())

    assert mapped - mapped_before > 30 * MIB
    assert private - private_before < 8 * MIB


@pytest.mark.long
def test_private_memory_includes_a_file_in_memory_that_is_not_mapped():
    before, _ = memory_bytes(os.getpid())
    with open(os.memfd_create("index"), "wb") as file:
        os.posix_fallocate(file.fileno(), 0, 128 * MIB)

        private, _ = memory_bytes(os.getpid())

    assert private - before > 64 * MIB


def test_the_memory_of_an_ended_process_is_zero() -> None:
    assert memory_bytes(0) == (0, 0)
