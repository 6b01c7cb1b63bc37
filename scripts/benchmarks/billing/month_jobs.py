"""What a carrier does with a recorded month. A job raises RuntimeError if its result is not the model's."""

import time
from collections.abc import Iterator
from datetime import timedelta
from decimal import Decimal
from pathlib import Path
from typing import Any, Final

from harness.reference_carrier.installation import read_balances, upload_deck

from benchmarks.billing.carrier_pair import until
from benchmarks.billing.month_truth import LARGEST_CUSTOMER, NEW_TARIFF, NEW_TARIFF_DAY, Balances, Truth
from benchmarks.billing.months import CLOSING_DELAY_MS, MONTH_STARTS, POLL_S, Cost, MonthsService
from benchmarks.billing.recorded_month import END_MS, MONTH, PARTNERS, draw_warm_up
from benchmarks.rigs.processes import Run, peak_bytes
from benchmarks.scale import scaled
from ledger.util.time_units import HOUR_MS

LAST_DAY: Final = MONTH_STARTS[1] - timedelta(1)
JOBS_MS: Final = END_MS + CLOSING_DELAY_MS + 3 * HOUR_MS
"""After the last block of any recording."""
DEFERRED_S: Final = scaled(70, 0)
"""The alarms, the sums and the checkpoint follow a job after a pause, in which the service would pass for quiet."""
CACHED_S: Final = scaled(130, 0)
"""The service empties its database caches up to two minutes after their last use, which may be deferred work."""


class MonthJobs:
    """Runs the jobs on a copy of the month.

    Attributes:
        closed: the periods that the closing has reported.
    """

    def __init__(self, folder: Path, truth: Truth) -> None:
        self._service = MonthsService(folder, PARTNERS)
        self._service.advance_clock(JOBS_MS)
        self._truth = truth
        self._folder = folder
        self._previewed: list[str] = []
        self.closed: list[Any] = []
        self.stored_bytes = self._service.stored_bytes()

    def run(self) -> Iterator[tuple[str, Cost]]:
        """Do the jobs in the order of a month's end, and yield the name and cost of each."""
        service = self._service
        backup = self._folder / "carrier.backup"
        statement = self._folder / "statement.zip"
        began_s = time.monotonic()
        with service.started():
            start_s = time.monotonic() - began_s
            self._wait_for_deferred_work()
            yield "restart", Cost(service.cpu_s(), peak_bytes(service.pid) / 1e6, start_s)
            yield "pages", service.measure(self._view_pages)
            self._check_accounts(self._truth.recorded)
            yield "deck", service.measure(self._backdate_deck)
            self._check_accounts(self._truth.repriced)
            # Otherwise the preview's peak is that of the deck's caches in some runs, and its own in others.
            time.sleep(CACHED_S)
            yield "preview", service.measure(self._preview)
            yield "closing", service.measure(self._close, is_settled=False)
            yield "afterwards", service.measure(self._wait_for_deferred_work, is_settled=False)
            self._check_statements()
            yield "pdf", service.measure(lambda: self._download("pdf", self._folder / "statement.pdf"))
            yield "zip", service.measure(lambda: self._download("proof", statement))
            number = next(call.called for call in draw_warm_up() if call.talk_ms)
            yield "erasure", self._measure_command("erase", f"+{number}", "--reason", "a request")
            self._check_accounts(self._truth.repriced)
            yield "backup", self._measure_command("backup", backup)
        yield "check", self._verify("statement", statement)
        yield "audit", self._verify("carrier", backup, f"{MONTH:%Y-%m}", "--jobs", 1)

    def count_calls(self, period: Any) -> int:
        """Return the answered calls of a closed period."""
        return self._truth.answered[period["partner"]].get(period["period"], 0)

    def _wait_for_deferred_work(self) -> None:
        time.sleep(DEFERRED_S)
        self._service.settle()

    def _view_pages(self) -> None:
        api = self._service.api
        until(lambda: api.get("/v1/overview")["is_current"], POLL_S)
        days = f"first_day={MONTH}&last_day={LAST_DAY}"
        traffic = f"traffic?{days}", f"traffic?by=destination&{days}", f"traffic/calls?{days}"
        for path in ("money", "reconciliation", "sources", *traffic):
            api.get(f"/v1/{path}")
        account = f"/chains/{LARGEST_CUSTOMER.name}-own/v1/settlement"
        api.get(f"{account}/accounts")
        api.get(f"{account}?period={MONTH:%Y-%m}")
        self._service.review(LARGEST_CUSTOMER, MONTH)

    def _backdate_deck(self) -> None:
        request = self._service.request
        upload_deck(request, NEW_TARIFF, next(NEW_TARIFF.decks())._replace(first_day=NEW_TARIFF_DAY))
        expected = self._truth.repriced[LARGEST_CUSTOMER.name]
        until(lambda: read_balances(request, LARGEST_CUSTOMER) == expected, 5 * POLL_S)
        # The traffic of the repriced days is summed again.
        self._service.api.get(f"/v1/traffic?first_day={MONTH}&last_day={LAST_DAY}")
        self._wait_for_deferred_work()

    def _preview(self) -> None:
        self._previewed = self._service.preview(LAST_DAY)

    def _close(self) -> None:
        self.closed = self._service.close_previewed(LAST_DAY, self._previewed)

    def _download(self, kind: str, target: Path) -> None:
        """Save a file of the largest statement."""
        largest = max(self.closed, key=self.count_calls)
        path = f"/chains/{largest['chain']}/v1/settlement/statements/{largest['partner']}/{largest['period']}/{kind}"
        with self._service.api.stream_body(path, accept="*/*") as chunks, target.open("wb") as file:
            file.writelines(chunks)

    def _measure_command(self, *arguments: object) -> Cost:
        runs: list[Run] = []
        cost = self._service.measure(lambda: runs.append(self._service.run_command("ledgerctl", *arguments)))
        return cost._replace(peak_mb=max(cost.peak_mb, _peak_mb(runs[0])))

    def _verify(self, *arguments: object) -> Cost:
        # The command exits with an error unless the check passes.
        run = self._service.run_command("ledger-verify", *arguments)
        return Cost(run.cpu_s, _peak_mb(run), run.took_s)

    def _check_accounts(self, expected: Balances) -> None:
        for partner in PARTNERS:
            actual = read_balances(self._service.request, partner)
            if actual != expected[partner.name]:
                raise RuntimeError(f"{partner.name} owes {actual} instead of {expected[partner.name]}")

    def _check_statements(self) -> None:
        for period in self.closed:
            partner = period["partner"]
            actual = sum(
                Decimal(payment["amount"]) * (1 if payment["pays"] == partner else -1) for payment in period["payments"]
            )
            expected = self._truth.repriced[partner].get(period["period"], 0)
            if actual != expected:
                raise RuntimeError(f"{partner} is billed {actual} instead of {expected} for {period['period']}")


def _peak_mb(run: Run) -> float:
    return run.rss_mb * 2**20 / 1e6
