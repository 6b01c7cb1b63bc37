"""The preview and the closing of a month for the reference carrier, and the backup and audit afterwards."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import date, timedelta
from decimal import Decimal
from typing import Any, Final, NamedTuple

from harness.reference_carrier.partners import make_partners

from benchmarks.months import CLOSING_DELAY_MS, FIRST_WEEK, MONTH_STARTS, MonthsService, installed, midnight_ms
from benchmarks.processes import Run
from benchmarks.report import Figure
from benchmarks.scale import scaled, sized
from benchmarks.wholesale_service import WARM_UP_CALLS

QUIET_CALLS: Final = scaled(3_000, 100)
"""Enough for nearly every period to have a statement."""
BUSY_CALLS: Final = QUIET_CALLS + sized(100_000, 600)


class Month(NamedTuple):
    """What was closed at the end of a month, and what that took."""

    statements: int
    calls: float
    """Those in the statements, answered or not. A call counts half for each of its two partners."""
    preview_s: float
    closing_s: float
    backup_s: float
    audit: Run
    """Like the backup, of all months so far."""


def run() -> list[Figure]:
    """Close a quiet month and a busy one. Their difference separates a statement's cost from a call's.

    The statements of a month cost as much as tens of thousands of calls, so a small ``--size`` measures mostly noise.
    """
    with installed(make_partners(FIRST_WEEK)) as service, service.started():
        quiet = _live_through(service, MONTH_STARTS[1], QUIET_CALLS, earlier_calls=WARM_UP_CALLS)
        busy = _live_through(service, MONTH_STARTS[2], BUSY_CALLS, earlier_calls=WARM_UP_CALLS + QUIET_CALLS)
    statement_s, call_s = split_cost(quiet, busy, quiet.preview_s + quiet.closing_s, busy.preview_s + busy.closing_s)
    _, preview_call_s = split_cost(quiet, busy, quiet.preview_s, busy.preview_s)
    audit_call_s = (busy.audit.cpu_s - quiet.audit.cpu_s) / BUSY_CALLS
    backup_call_s = (busy.backup_s - quiet.backup_s) / BUSY_CALLS
    note = "; ".join(
        f"{month.statements} statements with {month.calls:,.0f} calls: {month.preview_s:.1f} + {month.closing_s:.1f} s"
        for month in (quiet, busy)
    )
    figures = [
        Figure("closing_statement_ms", "CPU time to preview and close a statement", 1e3 * statement_s, "ms", note=note),
        Figure("closing_call_us", "and for each call", 1e6 * call_s, "us"),
        Figure("closing_preview_call_us", "of which in the preview", 1e6 * preview_call_s, "us"),
        Figure("closing_backup_call_us", "CPU time to back up a call, and verify that", 1e6 * backup_call_s, "us"),
        Figure("closing_audit_call_us", "CPU time to audit a call, with the vault", 1e6 * audit_call_s, "us"),
        Figure("closing_audit_mb", "the audit's peak memory", busy.audit.rss_mb, "MB"),
    ]
    if scaled(full=True, smoke=False) and any(figure.value <= 0 for figure in figures):
        raise RuntimeError(f"the months differ by less than the noise ({note}); use a larger --size")
    return figures


def split_cost(first: Month, second: Month, first_s: float, second_s: float) -> tuple[float, float]:
    """Return the costs of a statement and of a call that add up to the cost of each month."""
    determinant = first.statements * second.calls - second.statements * first.calls
    statement_s = (first_s * second.calls - second_s * first.calls) / determinant
    call_s = (second_s * first.statements - first_s * second.statements) / determinant
    return statement_s, call_s


def _live_through(service: MonthsService, next_month: date, calls: int, *, earlier_calls: int) -> Month:
    """Record calls until the month can be closed; then close it, and audit a backup."""
    last_day = next_month - timedelta(1)
    service.record(midnight_ms(next_month) + CLOSING_DELAY_MS, calls)
    # A service that runs all the time has priced its calls and summed its past days before the closing.
    service.pass_hours(2)
    service.check_amounts()
    service.api.get("/v1/traffic")
    service.settle()
    partners: list[str] = []
    periods: list[Any] = []
    preview = service.measure(lambda: partners.extend(service.preview(last_day)))
    closing = service.measure(lambda: periods.extend(service.close_previewed(last_day, partners)))
    closed_share = _check_statements(service, periods) / service.model.answered.total()
    backup = service.carrier.path.with_name(f"{last_day}.backup")
    backing_up = service.measure(lambda: service.run_command("ledgerctl", "backup", backup))
    return Month(
        statements=len(periods),
        calls=closed_share * (earlier_calls + calls),
        preview_s=preview.cpu_s,
        closing_s=closing.cpu_s,
        backup_s=backing_up.cpu_s,
        # It exits with an error unless it passes.
        audit=service.run_command("ledger-verify", "carrier", backup, "--jobs", 1),
    )


def _check_statements(service: MonthsService, periods: Sequence[Any]) -> int:
    """Return the answered calls that closed periods bill. Raises RuntimeError if an amount is not the model's."""
    answered = 0
    for partner in service.partners:
        balances = service.model.balances(partner)
        own = [period for period in periods if period["partner"] == partner.name]
        for period in own:
            actual = sum(
                Decimal(payment["amount"]) * (1 if payment["pays"] == partner.name else -1)
                for payment in period["payments"]
            )
            expected = balances.get(period["period"], 0)
            if actual != expected:
                raise RuntimeError(f"{partner.name} owes {actual} instead of {expected} for {period['period']}")
        answered += service.model.count_answered(partner, {period["period"] for period in own})
    return answered
