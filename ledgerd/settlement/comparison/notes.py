"""Writes notes for the user: how the files of a comparison were read, and what may be wrong with the result."""

from __future__ import annotations

import filecmp
from pathlib import Path
from typing import TYPE_CHECKING, Final

from ledgerd.settlement.money import format_price
from ledgerd.settlement.prices.price_conditions import describe_condition, describe_conditions
from ledgerd.tables.time_columns import format_utc

if TYPE_CHECKING:
    from ledgerd.settlement.comparison.call_file_pricing import PricedFiles
    from ledgerd.settlement.comparison.call_table import CallTable
    from ledgerd.settlement.comparison.comparison import Comparison

UNRELATED_SHARE: Final = 0.05
"""If a smaller share of the calls is in both files, the files are probably of different days or partners."""
OUTSIDE_CALLS_MIN: Final = 10
"""This many calls before the first or after the last call of the other file are worth a note."""
USUAL_MINUTE_PRICE_MAX: Final = 5_000
"""In 10^-4 of the currency. If a minute costs more on average, the prices are probably in cents."""
MISREAD_SHARE: Final = 0.2
MISREAD_CALLS: Final = 3
"""If at least this many calls, and a larger share, differ for one reason, a column was probably misread."""
INCOMPLETE_SHARE: Final = 0.5
"""If a smaller share of the calls is in both files, the called number was probably misread, or calls are missing."""
FACT_WORDS: Final = {
    "start": "start", "start_time": "time of day", "answer": "answer", "end": "end", "called": "called number",
    "caller": "caller", "call_id": "Call-ID", "status": "status", "direction": "direction", "cause": "cause of the end",
}  # fmt: skip
"""The words for the fields of columns in messages for the user."""


def describe_files(files: PricedFiles) -> list[str]:
    """Return a sentence for each call file and price list: which columns were used, and which rows were left out."""
    return [*map(_describe_call_file, files.sides.values()), *files.price_list.read]


def _describe_call_file(side: CallTable) -> str:
    """Return which columns of a call file were used, and which rows were left out."""
    columns = [
        f"{word} = {side.sheet.names[side.columns[fact]]}" for fact, word in FACT_WORDS.items() if fact in side.columns
    ]
    is_by_times = side.talk.startswith("from ")
    talk = f"talk {side.talk}" if is_by_times else f"talk = {side.talk}"
    parts = [f"{Path(side.sheet.name).name}: {', '.join([*columns, talk])}"]
    parts += side.sheet.describe_parts()
    if side.unused:
        parts.append(f"not used: {', '.join(side.unused)}")
    left_out = [f"{count:,} {why}" for why, count in side.unread.items() if count]
    parts.append(f"{side.rows:,} rows" + (f", of which left out: {'; '.join(left_out)}" if left_out else ""))
    return "; ".join(parts)


def comparison_notes(comparison: Comparison) -> list[str]:
    """Return warnings about possible mistakes in a comparison, one sentence each."""
    notes = notes_on_prices(comparison)
    ours, theirs = (side.sheet.name for side in comparison.sides.values())
    if filecmp.cmp(ours, theirs, shallow=False):
        notes.append("both files have the same contents: is one of them a copy?")
    (pairs,) = comparison.first_row("SELECT count(*) FROM pair")
    calls = {
        name: comparison.first_row(f"SELECT count(*), min(start_ms), max(start_ms) FROM {name}")
        for name in comparison.sides
    }
    if pairs < UNRELATED_SHARE * min(count for count, _, _ in calls.values()):
        spans = "; ".join(
            f"{name}: {format_utc(first)[:16]} to {format_utc(last)[:16]}"
            for name, (_, first, last) in calls.items()
            if first is not None
        )
        notes.append(f"hardly any call is in both files: are they of one day and one partner? ({spans})")
    else:
        if pairs < INCOMPLETE_SHARE * (fewest := min(count for count, _, _ in calls.values())):
            columns = " and ".join(
                f"{side.sheet.names[side.columns['called']]} of {Path(side.sheet.name).name}"
                for side in comparison.sides.values()
            )
            notes.append(
                f"only {pairs:,} of {fewest:,} calls are in both files. Called numbers are read from {columns}"
            )
        notes += [
            *_notes_on_misread_columns(comparison),
            *_notes_on_time_ranges(comparison),
            *_notes_on_unanswered_calls(comparison),
        ]
    notes += notes_on_rows(comparison)
    if not comparison.clocks.pairs:
        notes.append("the difference between the clocks could not be measured: times are compared as they are")
    return notes


def notes_on_rows(files: PricedFiles) -> list[str]:
    """Return sentences for the user about rows that were left out, and about calls without a price."""
    notes = []
    for name, side in files.sides.items():
        if total := sum(side.unread.values()):
            rows = "1 row is no call, and is" if total == 1 else f"{total:,} rows are no calls, and are"
            whys = ", ".join(f"{count:,} {why}" for why, count in side.unread.items() if count)
            notes.append(f"{side.sheet.name}: {rows} left out ({whys})")
        (unrated,) = files.first_row(f"SELECT count(*) FROM {name}_price WHERE price IS NULL")
        if unrated and files.price_list.lengths:
            notes.append(f"{side.sheet.name}: {unrated:,} answered calls have no price in the list, and count nothing")
            (national,) = (
                files.first_row(f"""SELECT count(*) FROM {name}_price SEMI JOIN (FROM {name} WHERE is_national)
                USING (row) WHERE price IS NULL""")
            )
            if national:
                notes[-1] += f"; {national:,} of them lack the country's code: name it, as --country 44"
    return notes


def notes_on_prices(files: PricedFiles) -> list[str]:
    """Return sentences for the user about the prices.

    They say on what the prices depend, whether they may be in cents, and whether ringing is billed.
    """
    notes = list(files.price_list.notes)
    if differ := describe_conditions(files.conditions):
        counts = "; ".join(
            f"{name}: " + ", ".join(f"{count:,} {describe_condition(condition)}" for condition, count in met.items())
            for name, met in files.calls_by_condition.items()
        )
        notes.append(f"{differ} ({counts})")
        if files.has_callers and not any("caller" in side.columns for side in files.sides.values()):
            notes.append("no call file has the numbers of callers, so these prices are guesses: --columns caller=NAME")
    price, seconds = files.first_row("SELECT coalesce(sum(price), 0), coalesce(sum(seconds), 0) FROM ours_price")
    if price * 60 > USUAL_MINUTE_PRICE_MAX * seconds:
        average = format_price(price * 60 // seconds)
        notes.append(f"a minute costs {average} on average; if that is in cents, name the column so, as Rate (cents)")
    notes += [
        f"{side.sheet.name}: unanswered calls have a duration, too ({side.talk}), so ringing counts as talk there"
        for side in files.sides.values()
        if side.has_ringing
    ]
    return notes


def _notes_on_misread_columns(comparison: Comparison) -> list[str]:
    """Return a warning if most paired calls differ, because a column was probably misread."""
    whys = dict(
        comparison.db.execute("SELECT why, count(*) FROM difference WHERE outcome = 'differs' GROUP BY why").fetchall()
    )
    (pairs,) = comparison.first_row("SELECT count(*) FROM pair")
    why, count = max(whys.items(), key=lambda one: one[1], default=("", 0))
    if count < MISREAD_CALLS or count <= MISREAD_SHARE * pairs:
        return []
    (ratio,) = comparison.first_row("""SELECT median(b.talk_ms / a.talk_ms) FROM pair JOIN ours a ON a.row = pair.ours
        JOIN theirs b ON b.row = pair.theirs WHERE a.talk_ms > 0 AND b.talk_ms > 0""")
    by = f" (theirs is {ratio:.3g} times ours as a rule)" if why == "talk" and ratio else ""
    differ = f"{count:,} of the {pairs:,} calls in both files differ in {why}{by}: the amounts are likely wrong"
    if why == "origin":
        callers = " and ".join(
            side.sheet.names[side.columns["caller"]] for side in comparison.sides.values() if "caller" in side.columns
        )
        return [
            f"{differ}. Callers are read from {callers}; if one is another number, name it: --ours-columns caller=NAME"
        ]
    columns = " and ".join(f"{Path(side.sheet.name).name} {side.talk}" for side in comparison.sides.values())
    hint = "name its column: --ours-columns talk=NAME, --theirs-columns talk=NAME"
    ringing = [
        f"{side.sheet.name} does not say when calls were answered: ringing counts as talk there"
        for side in comparison.sides.values()
        if side.talk == "from start to end"
    ]
    return [f"{differ}. Read were {columns}. If that is not the talk, {hint}", *ringing]


def _notes_on_unanswered_calls(comparison: Comparison) -> list[str]:
    """Return a warning if only one file has unanswered calls."""
    count = "SELECT count(*) FROM {} WHERE answer_ms IS NULL"
    ours, theirs = (comparison.first_row(count.format(name))[0] for name in ("ours", "theirs"))
    if (ours > 0) == (theirs > 0):
        return []
    names = [side.sheet.name for side in comparison.sides.values()]
    without, other = names if theirs else reversed(names)
    return [f"{without} has answered calls only; {other} also has {ours or theirs:,} that nobody answered"]


def _notes_on_time_ranges(comparison: Comparison) -> list[str]:
    """Return a warning for each file that begins later or ends earlier than the other one."""
    begun, notes = "coalesce(start_ms, answer_ms)", list[str]()
    times = {"ours": begun, "theirs": comparison.clocks.to_our_clock_sql(begun)}
    for name, other in (("ours", "theirs"), ("theirs", "ours")):
        first, last = comparison.first_row(f"SELECT min({times[name]}), max({times[name]}) FROM {name}")
        for outside, how in (
            (f"< {first}", f"begins at {format_utc(first)[:19]}Z"),
            (f"> {last}", f"ends at {format_utc(last)[:19]}Z"),
        ):
            query = f"SELECT count(*) FROM difference WHERE outcome = 'only_{other}' AND start_ms {outside}"
            (count,) = comparison.first_row(query)
            if count >= OUTSIDE_CALLS_MIN:
                which = "earlier" if outside[0] == "<" else "later"
                notes.append(
                    f"{comparison.sides[name].sheet.name} {how}: {count:,} calls of the other file are {which}"
                )
    return notes
