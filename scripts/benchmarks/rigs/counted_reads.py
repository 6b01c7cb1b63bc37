"""Runs a program of the project, and counts the blocks and bytes that it reads.

    python -m benchmarks.rigs.counted_reads COUNTER_FILE MODULE [ARGUMENT ...]

LevelDB maps its tables into memory, which the kernel does not count as reading, so its rows are counted here. All other
files are counted by the kernel, less the program's own code. Two background jobs read the whole history by design: the
scrubber does not run, and the backfill waits until the benchmark releases it.
"""

import asyncio
import mmap
import runpy
import sys
from contextlib import suppress
from enum import IntEnum
from pathlib import Path
from typing import Any, Final, NamedTuple

import ledger

NODE: Final = "ledgerd.cli.ledgerd"
VERIFY: Final = "ledgerd.cli.verify.verify"


class Field(IntEnum):
    """The numbers in a counter file."""

    HEADERS = 0
    ROW_BYTES = 1
    CODE_BYTES = 2
    MAY_BACKFILL = 3


class Reads(NamedTuple):
    """What a job has cost. A block counts each time that its header is read."""

    blocks: int = 0
    size: int = 0
    cpu_s: float = 0.0

    def plus(self, other: Reads) -> Reads:
        """Return the sum of two costs."""
        return Reads(self.blocks + other.blocks, self.size + other.size, self.cpu_s + other.cpu_s)

    def since(self, earlier: Reads) -> Reads:
        """Return what has been added to an earlier cost."""
        return Reads(self.blocks - earlier.blocks, self.size - earlier.size, self.cpu_s - earlier.cpu_s)


class Counters:
    """Numbers that a benchmark shares with the program that it measures."""

    def __init__(self, path: Path) -> None:
        self._path = path
        if not path.exists():
            path.write_bytes(bytes(8 * len(Field)))
        with path.open("r+b") as file:
            self.values = memoryview(mmap.mmap(file.fileno(), 0)).cast("q")

    def program(self, module: str) -> list[str]:
        """Return the arguments with which Python runs ``module`` with these counters."""
        return ["-m", "benchmarks.rigs.counted_reads", str(self._path), module]

    def read(self, pid: int) -> Reads:
        """Return the cost of the program so far. It may have ended, but must not have been waited for."""
        from benchmarks.rigs.processes import cpu_s

        file_bytes = int(Path(f"/proc/{pid}/io").read_text().split()[1]) - self.values[Field.CODE_BYTES]
        return Reads(self.values[Field.HEADERS], self.values[Field.ROW_BYTES] + file_bytes, cpu_s(pid))


def _count_code(counters: Counters) -> None:
    """Count the modules and bundled tables that the program loads, which would hide the growth of its data."""
    installation = (sys.base_prefix + "/lib", sys.prefix + "/lib", str(Path(ledger.__file__).parents[1]))

    def note_open(event: str, arguments: tuple[Any, ...]) -> None:
        if event == "open" and str(arguments[0]).startswith(installation) and arguments[1] == "r":
            with suppress(OSError):
                counters.values[Field.CODE_BYTES] += Path(arguments[0]).stat().st_size

    counters.values[Field.CODE_BYTES] = int(Path("/proc/self/io").read_text().split()[1])
    sys.addaudithook(note_open)


def _count_rows(counters: Counters) -> None:
    from ledger.storage import leveldb_handle
    from ledger.storage.store import KeySpace

    def count(key: bytes, value: bytes | None) -> None:
        if value is not None:
            counters.values[Field.ROW_BYTES] += len(key) + len(value)
            counters.values[Field.HEADERS] += key.startswith(KeySpace.HEADER.value)

    class Counted:
        """A database, a snapshot or an iterator."""

        def __init__(self, inner: Any) -> None:
            self._inner = inner

        def __getattr__(self, name: str) -> Any:
            return getattr(self._inner, name)

        def get(self, key: bytes, **options: Any) -> Any:
            value = self._inner.get(key, **options)
            count(key, value)
            return value

        def item(self) -> Any:
            row = self._inner.item()
            count(*row)
            return row

        def snapshot(self) -> Counted:
            return Counted(self._inner.snapshot())

        def raw_iterator(self, **options: Any) -> Counted:
            return Counted(self._inner.raw_iterator(**options))

    open_handle = leveldb_handle._open  # noqa: SLF001 - every database is opened here
    leveldb_handle._open = lambda path, *, create: Counted(open_handle(path, create=create))  # noqa: SLF001


def _hold_background_jobs(counters: Counters) -> None:
    from ledgerd.base.runtime.scrubber import Scrubber
    from ledgerd.node.core.backfill.backfill import Backfill

    run_backfill = Backfill.run

    async def run_when_released(self: Backfill) -> None:
        while not counters.values[Field.MAY_BACKFILL]:  # noqa: ASYNC110 - another process sets it
            await asyncio.sleep(0.05)
        await run_backfill(self)

    async def never_scrub(self: Scrubber) -> None:  # noqa: ARG001
        await asyncio.Event().wait()

    Backfill.run = run_when_released  # type: ignore[method-assign]
    Scrubber.run = never_scrub  # type: ignore[method-assign]


def main() -> None:
    """Run the program with fresh counters."""
    _, path, module, *arguments = sys.argv
    counters = Counters(Path(path))
    for field in Field:
        counters.values[field] = 0
    _count_code(counters)
    if module == NODE:
        _count_rows(counters)
        _hold_background_jobs(counters)
    sys.argv = [module, *arguments]
    runpy.run_module(module, run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    main()
