"""Files and pipes that block in the kernel."""

import os
from contextlib import contextmanager, suppress


@contextmanager
def hanging(*paths):
    """Replace files with named pipes, which block every `open`. Restore them afterwards, and release their readers."""
    for path in paths:
        os.link(path, f"{path}.saved")
        os.mkfifo(f"{path}.pipe")
        os.link(f"{path}.pipe", f"{path}.next")
        os.replace(f"{path}.next", path)
    try:
        yield
    finally:
        for path in paths:
            os.replace(f"{path}.saved", path)
        for path in paths:
            os.close(os.open(f"{path}.pipe", os.O_RDWR))
            os.unlink(f"{path}.pipe")


@contextmanager
def full_pipe():
    """Yield the reader and the writer of a pipe that is full of empty lines."""
    reading, writing = os.pipe()
    os.set_blocking(writing, False)
    with suppress(BlockingIOError):
        while True:
            os.write(writing, b"\n" * 4096)
    os.set_blocking(writing, True)
    with open(reading) as reader, open(writing, "w") as writer:
        yield reader, writer
