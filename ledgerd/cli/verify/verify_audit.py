"""Runs the audit of a whole chain for ``ledger-verify``, and shows its progress."""

import sys
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, nullcontext
from typing import TYPE_CHECKING

import typer

from ledger.errors import WorkInterrupted

if TYPE_CHECKING:
    from pathlib import Path

    from ledger.genesis import Genesis
    from ledgerd.audit.chain.dask_pool import DaskPool
    from ledgerd.audit.chain.raw_blocks import RawBlock
    from ledgerd.audit.chain.report import AuditReport, Progress
    from ledgerd.audit.chain.source import ChainSource
    from ledgerd.audit.chain.verify import KnownBlock

PROGRESS_INTERVAL_S = 5
"""Interval at which progress is printed if the output is not a terminal."""


def run_audit(
    source: ChainSource,
    genesis: Genesis,
    known_blocks: list[KnownBlock],
    *,
    jobs: int | None = None,
    dask: str | None = None,
    resume: Path | None = None,
    on_block: Callable[[RawBlock], None] = lambda _block: None,
) -> AuditReport:
    """Audit a chain, and show the progress.

    jobs: number of processes; None: one for each core if the chain is long. on_block: gets each block before it is
    checked. dask: address of the scheduler of a Dask cluster to use. resume: the file to continue from, created if it
    does not exist. Raises WorkInterrupted if the user interrupts it.
    """
    from ledger.codec import encode
    from ledger.genesis import chain_id_of
    from ledgerd.audit.chain.report import AuditReport, Difference
    from ledgerd.audit.chain.resume import ResumeFile
    from ledgerd.audit.chain.verify import verify_chain

    carried = source.genesis()
    if carried is not None and carried != encode(genesis):
        report = AuditReport(source.name, chain_id_of(genesis))
        report.head_id = report.chain_id
        what = "the embedded genesis differs from the one specified"
        report.first_difference = Difference(0, "genesis", what, f"chain {report.chain_id.hex()}", "another")
        return report
    with (
        ResumeFile(resume, genesis) if resume is not None else nullcontext() as file,
        closing(_dask_pool(dask, genesis)) if dask is not None else nullcontext() as pool,
    ):
        if pool is not None:
            jobs = pool.count + 1
            print_message(f"using {pool.count} threads on a Dask cluster")
        speed = AuditSpeed()
        if file is not None and file.saved is not None:
            speed = AuditSpeed(file.saved.point.height, file.saved.sums.records)
            print_message(
                f"resuming after height {speed.first_height:,} from {resume}; earlier blocks are not checked again"
            )
        try:
            with show_progress(speed) as show:
                report = verify_chain(
                    source,
                    genesis,
                    known=known_blocks,
                    on_progress=show,
                    on_block=on_block,
                    jobs=jobs,
                    pool=pool,
                    resume=file,
                )
        except KeyboardInterrupt:
            hint = (
                f"Continue with --resume {resume}"
                if resume is not None
                else "Use --resume FILE to make an audit resumable"
            )
            raise WorkInterrupted(f"interrupted after height {speed.height:,}", hint=hint) from None
    report.resumed_height = speed.first_height
    return report


def _dask_pool(address: str, genesis: Genesis) -> DaskPool:
    from ledgerd.audit.chain.dask_pool import DaskPool

    return DaskPool(address, genesis, print_message)


class AuditSpeed:
    """Measures the speed of an audit since its start, or since it was continued."""

    def __init__(self, first_height: int = 0, first_records: int = 0) -> None:
        """first_height, first_records: the progress that an earlier run has saved."""
        self.first_height = self.height = first_height
        self._first_records = first_records
        self._begun = time.monotonic()

    def rate(self, progress: Progress) -> str:
        """Return the mean number of records per second."""
        seconds = max(time.monotonic() - self._begun, 0.001)
        return f"{(progress.records - self._first_records) / seconds:,.0f} records/s"

    def remaining_s(self, progress: Progress) -> float:
        """Return the estimated remaining seconds, by the mean time of a block."""
        done = max(progress.height - self.first_height, 1)
        return (time.monotonic() - self._begun) * (progress.final_height - progress.height) / done


@contextmanager
def show_progress(speed: AuditSpeed | None = None) -> Iterator[Callable[[Progress], None]]:
    """Yield a function that shows the progress: as a bar on a terminal, else in plain lines."""
    speed = speed or AuditSpeed()
    if not sys.stderr.isatty():
        printed_s = time.monotonic()

        def print_progress(progress: Progress) -> None:
            nonlocal printed_s
            speed.height = progress.height
            now = time.monotonic()
            if now - printed_s >= PROGRESS_INTERVAL_S:
                printed_s = now
                place = f"height {progress.height:,} of {progress.final_height:,}"
                print_message(f"{place}, {speed.rate(progress)}, {speed.remaining_s(progress):,.0f} s left")

        yield print_progress
        return
    from rich.console import Console
    from rich.progress import BarColumn, MofNCompleteColumn, TextColumn, TimeRemainingColumn
    from rich.progress import Progress as Bar

    columns = (
        TextColumn("auditing"),
        BarColumn(),
        MofNCompleteColumn(),
        TextColumn("{task.description}"),
        TimeRemainingColumn(),
    )
    with Bar(*columns, console=Console(stderr=True), transient=True) as bar:
        task = bar.add_task("", total=None, completed=speed.first_height)

        def draw(progress: Progress) -> None:
            speed.height = progress.height
            bar.update(task, completed=progress.height, total=progress.final_height, description=speed.rate(progress))

        yield draw


def print_message(line: str) -> None:
    """Print a message on standard error. The verdict alone is printed on standard output."""
    typer.echo(line, err=True)


def head_time_ms(report: AuditReport, genesis: Genesis) -> int:
    """Return the time of the last block of a valid chain; that of its genesis if it has none."""
    return genesis.genesis_time_ms if report.head_time_ms is None else report.head_time_ms


def block_time_of(block: RawBlock, genesis: Genesis) -> int:
    """Return the time of a valid block."""
    from ledger.block import SealedHeader
    from ledger.codec import decode
    from ledger.state.transition import block_time_ms

    return block_time_ms(genesis, decode(block.sealed, SealedHeader).header.slot)
