"""Shows the progress of an audit or a backup on standard error."""

import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

import typer

PROGRESS_INTERVAL_S: Final = 5


@contextmanager
def audit_progress(prefix: str = "auditing ") -> Iterator[Callable[[str, int, int], None]]:
    """Yield a function that shows a stage and its progress: as a bar on a terminal, else in plain lines.

    prefix: precedes the stage on a terminal.
    """
    if not sys.stderr.isatty():
        printed_s = time.monotonic()

        def print_progress(stage: str, done: int, total: int) -> None:
            nonlocal printed_s
            if (now_s := time.monotonic()) - printed_s >= PROGRESS_INTERVAL_S:
                printed_s = now_s
                typer.echo(f"{stage}: {done:,} of {total:,}" if total else stage, err=True)

        yield print_progress
        return
    from rich.console import Console
    from rich.progress import BarColumn, Progress, TaskProgressColumn, TextColumn, TimeElapsedColumn

    columns = (
        TextColumn(prefix + "{task.description}", markup=False),
        BarColumn(),
        TaskProgressColumn(),
        TimeElapsedColumn(),
    )
    with Progress(*columns, console=Console(stderr=True), transient=True) as bar:
        task = bar.add_task("files", total=None)
        # One more than the total, because a bar that is complete stops its clock.
        yield lambda stage, done, total: bar.update(task, description=stage, completed=done, total=total + 1)
