"""Writes notes for the user: how the files of a comparison were read, and what is unusual about them."""

import filecmp
from typing import TYPE_CHECKING, Final

from ledger.texts import Text
from ledgerd.base.runtime.count_format import format_count
from ledgerd.base.tables.sql import render_sql
from ledgerd.base.tables.time_columns import format_utc
from ledgerd.file_checks.calls.doubts import are_unrelated
from ledgerd.rating.decks.price_conditions import describe_condition, describe_conditions
from ledgerd.rating.money import format_total

if TYPE_CHECKING:
    from ledgerd.file_checks.calls.call_file_pricing import PricedFiles
    from ledgerd.file_checks.calls.comparison import Comparison

OUTSIDE_CALLS_MIN: Final = 10
"""This many calls before the first or after the last call of the other file are worth a note."""


def describe_files(files: PricedFiles) -> list[str]:
    """Return a sentence for each call file and rate deck that says which columns were used."""
    return [*(side.file.reading().sentence() for side in files.sides.values()), *files.price_list.read]


def comparison_notes(comparison: Comparison) -> list[str | Text]:
    """Return what is unusual about a comparison without putting its amounts in doubt, one sentence each."""
    notes = notes_on_prices(comparison)
    ours, theirs = (side.sheet.name for side in comparison.sides.values())
    if filecmp.cmp(ours, theirs, shallow=False):
        notes.append("both files have the same contents, so one may be a copy of the other")
    if not are_unrelated(comparison):
        notes += [*_notes_on_time_ranges(comparison), *_notes_on_unanswered_calls(comparison)]
    notes += notes_on_rows(comparison)
    count, charge = comparison.charges.uncompared() if comparison.charges else (0, 0)
    if count:
        amount = f"{format_total(charge)} {comparison.price_list.currency}".strip()
        rows = f"{format_count(count, 'repeated, inbound, internal or unreadable row')}"
        notes.append(f"{comparison.sides['theirs'].file.file} charges a further {amount} for {rows}")
    if not comparison.clocks.pairs:
        notes.append("the clock offset could not be measured, so times are compared without correction")
    return notes


def notes_on_rows(files: PricedFiles) -> list[str]:
    """Return a sentence for each file with unreadable rows."""
    notes = []
    for name, side in files.sides.items():
        query = f"SELECT count(*), why FROM {name}_excluded WHERE why IS NOT NULL GROUP BY why ORDER BY why"
        if reasons := [f"{format_count(count, 'row')} {why}" for count, why in files.db.execute(query).fetchall()]:
            notes.append(f"unreadable rows excluded from {side.file.file}: {', '.join(reasons)}")
    return notes


def notes_on_prices(files: PricedFiles) -> list[str | Text]:
    """Return the rate deck's notes, and a sentence on what its rates depend on."""
    notes = list(files.price_list.notes)
    if differ := describe_conditions(files.conditions):
        counts = "; ".join(
            f"{name}: " + ", ".join(f"{count:,} {describe_condition(condition)}" for condition, count in met.items())
            for name, met in files.calls_by_condition.items()
        )
        notes.append(Text(differ, f" ({counts})"))
    return notes


def _notes_on_unanswered_calls(comparison: Comparison) -> list[str]:
    """Return a note if only one file has unanswered calls."""
    count = "SELECT count(*) FROM {} WHERE answer_ms IS NULL"
    ours, theirs = (comparison.first_row(count.format(name))[0] for name in ("ours", "theirs"))
    if (ours > 0) == (theirs > 0):
        return []
    names = [side.file.file for side in comparison.sides.values()]
    without, other = names if theirs else reversed(names)
    return [
        (
            f"{without} contains only answered calls; {other} also contains "
            f"{format_count(ours or theirs, 'unanswered call')}"
        )
    ]


def _notes_on_time_ranges(comparison: Comparison) -> list[str]:
    """Return a note for each file that begins later or ends earlier than the other one."""
    begun = "coalesce(start_ms, answer_ms)"
    notes = list[str]()
    times = {"ours": begun, "theirs": comparison.clocks.to_our_clock_sql(begun)}
    for name, other in (("ours", "theirs"), ("theirs", "ours")):
        first, last = comparison.first_row(f"SELECT min({times[name]}), max({times[name]}) FROM {name}")
        for outside, how in (
            (render_sql(t"< {first}"), f"begins at {format_utc(first)[:19]}Z"),
            (render_sql(t"> {last}"), f"ends at {format_utc(last)[:19]}Z"),
        ):
            query = f"SELECT count(*) FROM difference WHERE outcome = 'only_{other}' AND start_ms {outside}"
            (count,) = comparison.first_row(query)
            if count >= OUTSIDE_CALLS_MIN:
                which = "earlier" if outside[0] == "<" else "later"
                notes.append(
                    f"{comparison.sides[name].file.file} {how}, and {count:,} calls in the other file are {which}"
                )
    return notes
