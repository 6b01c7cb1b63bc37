"""Shows a progress bar on the terminal while a large file is read."""

import os
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import BinaryIO, Final

SHOWN_FROM_BYTES: Final = 10_000_000


@contextmanager
def reading_progress(stream: BinaryIO, label: str) -> Iterator[Callable[[int], bytes]]:
    """Yield a function that reads ``stream``. The bar is on standard error, if that is a terminal."""
    size = os.fstat(stream.fileno()).st_size
    if size < SHOWN_FROM_BYTES or not sys.stderr.isatty():
        yield stream.read
        return
    from rich.console import Console
    from rich.progress import BarColumn, DownloadColumn, Progress, TextColumn, TimeRemainingColumn, TransferSpeedColumn

    name = TextColumn("{task.description}", markup=False)
    columns = name, BarColumn(), DownloadColumn(), TransferSpeedColumn(), TimeRemainingColumn()
    with Progress(*columns, console=Console(stderr=True), transient=True, redirect_stdout=False) as progress:
        yield progress.wrap_file(stream, total=size, description=label).read
