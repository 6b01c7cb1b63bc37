"""Writes the report of an audit as text: the verdict first, then the figures, and last what it does not show."""

from collections.abc import Iterable, Iterator, Sequence
from decimal import Decimal
from typing import Final

from ledgerd.audit.unchecked import Unchecked, name_unchecked
from ledgerd.base.runtime.clock import format_time
from ledgerd.base.runtime.count_format import format_count
from ledgerd.carrier.audit.context import Report
from ledgerd.carrier.audit.figures import PARTS, RecordFigures

LISTED_CHANGES_MAX: Final = 50
NO_EVIDENCE: Final = (
    "A holder of the carrier's keys could have rewritten all of this. To rule that out, keep the report that --json "
    "writes, and pass it to a later audit with --evidence."
)
_MJ_PER_KWH = 3_600_000_000
_UG_PER_KG = 10**9


def describe_report(report: Report) -> Iterator[str]:
    """Yield the lines. Names and comments are the carrier's, so characters that control a terminal are replaced."""
    for line in _describe(report):
        yield "".join(character if character.isprintable() else "?" for character in line)


def _describe(report: Report) -> Iterator[str]:
    subject = f"{report.carrier}'s {report.source}" + (f" for {report.period}" if report.period else "")
    if report.problems:
        count = sum(report.problem_counts.values())
        yield f"NOT OK: {count:,} problem{'s' * (count != 1)} in {subject}"
        yield from (f"  {problem}" for problem in report.problems)
        yield from [f"  and {count - len(report.problems):,} more"] * (count > len(report.problems))
        yield from _section("No verdict on the rest", report.undecided)
    elif report.undecided:
        yield f"NO VERDICT on {subject}"
        yield from (f"  {reason}" for reason in report.undecided)
    else:
        until = "" if report.to_time_ms is None else f" up to {format_time(report.to_time_ms)}"
        limits = name_unchecked(report.not_checked)
        yield f"OK: the chains, calls, prices, statements and books in {subject} are consistent{until}{limits}"
        if report.source == "export":
            yield _describe_exporter_audit(report.exporter_problems, report.exporter_not_checked)
        yield from _describe_figures(report)
    yield from _section("Not checked", map(_describe_unchecked, report.not_checked))
    if report.evidence:
        confirmed = (f"{each.confirms} ({each.file})" for each in report.evidence)
        yield from _section("Verified against the holder of the keys", confirmed)
        yield "  A holder of the keys could have rewritten anything else."
    elif report.ok:
        yield from ("", NO_EVIDENCE)


def _describe_exporter_audit(problems: int | None, unchecked: Sequence[Unchecked]) -> str:
    if problems is None:
        return "The carrier did not compare the calls with its vault when it made this export."
    result = f"{problems:,} problem{'s' * (problems != 1)}" if problems else "no problem"
    return (
        f"The carrier states that its own audit, with the vault, found {result} when it made this export"
        f"{name_unchecked(unchecked)}. For an independent check, audit a backup."
    )


def _describe_unchecked(item: Unchecked) -> str:
    amounts = ", ".join(f"{Decimal(amount):,} {currency}" for currency, amount in item.amounts.items())
    return item.what + (f": {item.count:,}" if item.count else "") + (f" ({amounts})" if amounts else "")


def _describe_figures(report: Report) -> Iterator[str]:
    accounts = [
        [
            *(each.partner, each.currency, f"{each.calls:,}", f"{Decimal(each.seconds) / 60:,.1f}"),
            *(f"{Decimal(amount):,.4f}" for amount in (each.revenue, each.cost)),
            *("-" if count is None else f"{count:,}" for count in (each.open_calls, each.unpriced_calls)),
        ]
        for each in report.accounts
    ]
    heads = ["partner", "currency", "calls", "minutes", "revenue", "cost", "open calls", "unpriced"]
    yield from _section("Answered calls", _table(heads, accounts) if accounts else ["none"])
    if report.held_calls:
        yield f"  Not included: {format_count(report.held_calls, 'held call')}, which at least one account lacks."
    parts = [
        [
            each.partner,
            f"{each.side} in {each.currency}",
            *(f"{Decimal(amount):,.4f}" for amount in (*each.parts.values(), each.total)),
        ]
        for each in report.reconciliation
    ]
    heads = ["partner", "", *(name.replace("_", " ") for name in PARTS), "total"]
    yield from _section("From statements to revenue and cost", _table(heads, parts))
    yield from _section("Records", (line for each in report.records for line in _describe_records(each)))
    yield from _section("Chain IDs", (f"{each.name}: {each.chain_id}" for each in report.chains))
    last_blocks = (f"{each.name}: block {each.height:,}, dated {format_time(each.time_ms)}" for each in report.chains)
    yield from _section("Last blocks", last_blocks)
    balances = [
        [each.partner, each.currency]
        + [f"{Decimal(amount):,}" for amount in (each.statements, each.other_entries, each.payments, each.balance)]
        for each in report.balances
    ]
    heads = ["partner", "currency", "statements", "other entries", "payments", "balance"]
    when = f" at the end of {report.period.rpartition('..')[2]}" if report.period else ""
    yield from _section(f"Balances{when} (positive if the partner owes)", _table(heads, balances))
    counts = {f"Rows by their fate on arrival: {fate.replace('_', ' ')}": rows for fate, rows in report.rows.items()}
    counts |= {"Statements of own accounts": report.statements, **report.counts}
    if report.anchoring is not None:
        counts[f"Checkpoints, the last at {report.anchoring.last_utc} UTC"] = report.anchoring.checkpoints
    yield from _section("Counts", (f"{what}: {count:,}" for what, count in counts.items()))
    changes = [f"{each.time_utc}  {each.actor or 'unknown'}  {each.partner}: {each.what}" for each in report.changes]
    if (omitted := len(changes) - LISTED_CHANGES_MAX) > 0:
        changes = [f"{omitted:,} earlier changes are only in the JSON report", *changes[omitted:]]
    yield from _section("Later changes (UTC)", changes)


def _describe_records(figures: RecordFigures) -> Iterator[str]:
    energy = Decimal(figures.energy_mj) / _MJ_PER_KWH
    co2e = Decimal(figures.co2e_ug) / _UG_PER_KG
    yield f"chain {figures.chain}: {format_count(figures.records)}, {energy:,.3f} kWh, {co2e:,.3f} kg CO2e"
    yield from (f"  MOS {each.mos:.2f} in {format_count(each.records)} ({each.scale})" for each in figures.mos)
    yield from ["  no record has a MOS"] * (not figures.mos)


def _table(heads: Sequence[str], rows: Sequence[Sequence[str]]) -> Iterator[str]:
    """Yield aligned rows, of which the first two columns are names; nothing if there are none."""
    widths = [max(map(len, column)) for column in zip(heads, *rows, strict=True)]
    for row in (heads, *rows) if rows else ():
        cells = zip(row, widths, strict=True)
        yield "  ".join(f"{cell:{'<' if at in {0, 1} else '>'}{width}}" for at, (cell, width) in enumerate(cells))


def _section(title: str, lines: Iterable[str]) -> Iterator[str]:
    if indented := [f"  {line}" for line in lines]:
        yield from ("", title, *indented)
