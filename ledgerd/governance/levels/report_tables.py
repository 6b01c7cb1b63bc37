"""A member's month as the figures of the report, in ordinary units, and as CSV.

Source: docs/operate/service-levels.md, "The monthly report".
"""

import csv
import io
from collections.abc import Sequence
from decimal import ROUND_HALF_UP, Decimal
from typing import Final, NamedTuple

from ledger.util.time_units import MINUTE_MS
from ledgerd.base.schemas.levels import MemberFigures, MonthResults
from ledgerd.governance.levels.energy_report import MJ_PER_WH
from ledgerd.governance.levels.established import Judge, describe_doubt
from ledgerd.governance.service_level import PPM_PER_PERCENT

CSV_COLUMNS: Final = ("member", "period", "subject", "figure", "value", "unit")


class Figure(NamedTuple):
    """One figure of a month. ``detail`` tells several of one name apart; the value is None if nothing was measured."""

    name: str
    title: str
    value: Decimal | int | None
    unit: str = ""
    detail: str = ""

    @property
    def text(self) -> str:
        """Return the value with its unit."""
        return "not available" if self.value is None else f"{self.value:,} {self.unit}".rstrip()


def _quotient(dividend: int, divisor: int, decimals: int) -> Decimal | None:
    if not divisor:
        return None
    return (Decimal(dividend) / divisor).quantize(Decimal(1).scaleb(-decimals), ROUND_HALF_UP)


def figures_of(member: MemberFigures) -> list[Figure]:
    """Return a member's figures. A sum without any measurement is missing, and not 0."""
    has_energy = bool(member.energy_records)
    figures = [
        Figure("calls", "Call attempts", member.calls),
        Figure("answered", "Answered calls", member.answered),
        Figure("answer_ratio", "Answer ratio", _quotient(100 * member.answered, member.calls, 2), "%"),
        Figure("minutes", "Minutes", _quotient(member.talk_ms, MINUTE_MS, 1)),
    ]
    for mos in member.mos:
        method, band, kind = mos.scale.split()
        title = f"Mean MOS-{kind.upper()} of {mos.calls:,} calls ({method}, {band})".replace("_", " ")
        figures.append(Figure("mos", title, _quotient(mos.sum_milli, 1_000 * mos.calls, 2), detail=mos.scale))
    if not member.mos:
        figures.append(Figure("mos", "Mean MOS", None))
    figures += [
        Figure("energy", "Energy, estimated", _quotient(member.energy_mj, MJ_PER_WH, 3) if has_energy else None, "Wh"),
        Figure("co2e", "CO2e, estimated", _quotient(member.co2_ug, 1_000_000, 3) if has_energy else None, "g"),
        Figure("energy_records", "Records with energy figures", member.energy_records),
    ]
    if member.sessions:
        figures.append(Figure("sessions", "Streaming sessions, included only in energy and CO2e", member.sessions))
    if member.user_records:
        figures.append(Figure("user_records", "Users' own records, left out", member.user_records))
    return figures


def report_csv(results: MonthResults, judge: Judge, assumptions: Sequence[str]) -> bytes:
    """Return the results of one member with one figure in each row, so that a pivot table can arrange them."""
    (member,) = results.members
    month = results.month
    rows: list[tuple[str, str, str, object, str]] = [
        (month, "ledger", "counted_to_block", results.to_height, ""),
        (month, "ledger", "closed", "yes" if results.is_closed else "no", ""),
        (month, "ledger", "partial", "yes" if results.is_partial else "no", ""),
    ]
    rows += [
        (month, "traffic", f"{figure.name} {figure.detail}".rstrip(), figure.value, figure.unit)
        for figure in figures_of(member)
    ]
    rows += [(month, "estimates", "assumption", sentence, "") for sentence in assumptions if member.energy_records]
    for level in results.levels:
        (result,) = level.members
        # With this prefix, no spreadsheet takes a level's name for a number or a date.
        subject = f"level {level.name}"
        rows.append((month, subject, "verdict", judge.verdict(level, result), ""))
        if doubt := judge.doubt(level, result):
            rows.append((month, subject, "reason", f"The level {describe_doubt(doubt)}", ""))
        rows.append((month, subject, "limit", f"{Decimal(level.max_ppm) / PPM_PER_PERCENT:f}", "%"))
        rows.append((month, subject, "share", _quotient(100 * result.bad, result.covered, 4), "%"))
        rows += [(month, subject, name, getattr(result, name), "") for name in ("user_covered", "user_bad")]
        for period, counts in [(month, result), *((day.day, day) for day in result.days)]:
            rows += [(period, subject, name, getattr(counts, name), "") for name in ("covered", "bad", "unmeasured")]
    text = io.StringIO()
    csv.writer(text).writerows([CSV_COLUMNS, *((member.member_id, *row) for row in rows)])
    return text.getvalue().encode()
