"""Records one month of the reference carrier, and keeps the stopped directory for later runs.

The calls of a batch follow from its number. An interrupted recording therefore continues by sending its last batch
again, of which the service drops what it already has.
"""

import json
import shutil
import sys
import tempfile
from pathlib import Path
from typing import Final

import msgspec
from harness.reference_carrier.partners import make_partners
from harness.reference_carrier.traffic import Call, Traffic

from benchmarks.billing.carrier_pair import until
from benchmarks.billing.months import (
    CLOSING_DELAY_MS,
    FIRST_CALL_MS,
    FIRST_WEEK,
    MONTH_STARTS,
    MonthsService,
    midnight_ms,
)
from benchmarks.billing.wholesale_service import WARM_UP_CALLS
from benchmarks.rigs.processes import peak_bytes
from benchmarks.scale import scaled
from ledger.util.time_units import HOUR_MS

PARTNERS: Final = make_partners(FIRST_WEEK)
MONTH: Final = MONTH_STARTS[0]
END_MS: Final = midnight_ms(MONTH_STARTS[1])
BATCHES: Final = scaled(60, 2)
PROGRESS_FILE: Final = "progress.json"


class Progress(msgspec.Struct):
    """How far a recording has come, and what it has cost the service."""

    batches: int = 0
    is_complete: bool = False
    cpu_s: float = 0
    peak_mb: float = 0


def draw_batch(attempts: int, batch: int) -> list[Call]:
    """Return the calls of one of the month's batches."""
    traffic = Traffic(FIRST_WEEK, PARTNERS, seed=f"batch {batch}")
    numbers = range(attempts * batch // BATCHES, attempts * (batch + 1) // BATCHES)
    return [traffic.call_at(FIRST_CALL_MS + (END_MS - FIRST_CALL_MS) * number // attempts) for number in numbers]


def draw_warm_up(count: int = WARM_UP_CALLS) -> list[Call]:
    """Return the calls that the installation ends with."""
    traffic = Traffic(FIRST_WEEK, PARTNERS, seed="warm-up")
    return [traffic.call_at(FIRST_CALL_MS - HOUR_MS - count + number) for number in range(count)]


def record_month(attempts: int) -> tuple[Path, Progress]:
    """Return the directory that has the month in a stopped carrier. Only what it still lacks is recorded."""
    folder = Path(tempfile.gettempdir()) / f"ledgerd-month-{MONTH:%Y-%m}-{attempts}"
    if (folder / PROGRESS_FILE).exists():
        progress = msgspec.json.decode((folder / PROGRESS_FILE).read_bytes(), type=Progress)
    else:
        # The installation is not resumed.
        shutil.rmtree(folder, ignore_errors=True)
        folder.mkdir(mode=0o700)
        progress = Progress()
    if not progress.is_complete:
        _Recorder(folder, progress).record_rest(attempts)
    return folder, progress


class _Recorder(MonthsService):
    def __init__(self, folder: Path, progress: Progress) -> None:
        super().__init__(folder, PARTNERS)
        self._progress = progress
        self._file = folder / PROGRESS_FILE
        self._counted_s = 0.0

    def recent_calls(self, count: int) -> list[Call]:
        return draw_warm_up(count)

    def record_rest(self, attempts: int) -> None:
        progress = self._progress
        # The clock must not be behind the blocks of an interrupted batch.
        self.advance_clock(_sending_time_ms(progress.batches) + HOUR_MS)
        with self.started():
            # The counts are final once the rest of an interrupted batch has left the spool.
            until(lambda: not self.api.get("/v1/chains")["oldest_call_age_ms"])
            self.settle()
            counts = self.api.get("/v1/chains")["calls"]
            self._cdrs = counts["delivered"] + counts["repeated"] + counts["waiting"]
            self._counted_s = self.cpu_s()
            for batch in range(progress.batches, BATCHES):
                # They are drawn while the service records the previous batch.
                cdrs = [json.dumps(cdr).encode() for cdr in self.traffic.arrivals(draw_batch(attempts, batch))]
                self._advance_to(batch)
                self.send(cdrs)
                self._cdrs += len(cdrs)
            self._advance_to(BATCHES)
            # A service that runs all the time has summed its past days before the closing.
            self.settle()
            self.api.get("/v1/traffic")
            self.settle()
            self._add_cost()
        progress.is_complete = True
        self._save()

    def _advance_to(self, batch: int) -> None:
        self.wait_until_recorded()
        self._progress.batches = batch
        self._add_cost()
        self._save()
        print(f"{self._file.parent}: {batch} of {BATCHES} batches recorded", file=sys.stderr)
        self.advance_clock(_sending_time_ms(batch))

    def _add_cost(self) -> None:
        cpu_s = self.cpu_s()
        self._progress.cpu_s += cpu_s - self._counted_s
        self._counted_s = cpu_s
        self._progress.peak_mb = max(self._progress.peak_mb, peak_bytes(self.pid) / 1e6)

    def _save(self) -> None:
        unfinished = self._file.with_suffix(".new")
        unfinished.write_bytes(msgspec.json.encode(self._progress))
        unfinished.replace(self._file)


def _sending_time_ms(batch: int) -> int:
    """Return when all calls of a batch have ended. After the last batch, return when the month can be closed."""
    if batch == BATCHES:
        return END_MS + CLOSING_DELAY_MS
    return FIRST_CALL_MS + (END_MS - FIRST_CALL_MS) * (batch + 1) // BATCHES + HOUR_MS
