"""Finds what puts a result in doubt once the calls are rated, such as calls without a rate."""

from collections.abc import Iterator
from typing import TYPE_CHECKING, Any, Final, Protocol

from ledger.texts import Setting, Text
from ledgerd.base.runtime.count_format import format_count
from ledgerd.base.tables.guesses import Guess
from ledgerd.base.tables.phone_numbers import EXTENSION_DIGITS_MAX
from ledgerd.base.tables.time_columns import format_utc
from ledgerd.file_checks.calls.call_table import NOT_A_CALL
from ledgerd.file_checks.calls.numbering import COUNTRY, has_possible_length
from ledgerd.file_checks.calls.unknown_outcomes import unknown_outcome_guesses
from ledgerd.file_checks.verdict.assumptions import MATERIAL_SHARE
from ledgerd.file_checks.verdict.reconciliation import INTERNAL, UNREADABLE, WITHOUT_RATE
from ledgerd.rating.money import format_total

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection

    from ledgerd.file_checks.calls.call_table import CallTable
    from ledgerd.rating.decks.price_list import PriceList

TRAFFIC: Final = "traffic"
"""The subject of the doubt that an invoice is for our calls at all."""
UNRELATED_SHARE: Final = 0.05
"""If a smaller share of the calls is in both files, the files are probably of different days or partners."""
MISREAD_SHARE: Final = 0.2
MISREAD_CALLS: Final = 3
"""If at least this many calls, and a larger share, differ for one reason, a column was probably misread."""
INCOMPLETE_SHARE: Final = 0.5
"""If a smaller share of the calls is in both files, the called number was probably misread, or calls are missing."""
_DIFFERENCE_WORDS: Final = {
    "answered": "answer status",
    "talk": "duration",
    "time-out": "duration",
    "origin": "caller origin",
}


class RatedCalls(Protocol):
    """The tables of one or two call files, after the calls were rated."""

    db: DuckDBPyConnection
    sides: dict[str, CallTable]
    price_list: PriceList

    def first_row(self, query: str) -> Any:
        """Return the first row of a query's result."""


def find_doubts(files: RatedCalls) -> Iterator[Guess]:
    """Yield the doubts that may move the result by more than MATERIAL_SHARE."""
    for side in files.sides.values():
        yield from _unreadable_rows(files, side)
        yield from unknown_outcome_guesses(files.db, side.file)
        if files.price_list.lengths:
            yield from _unrated_calls(files, side)
            yield from _impossible_numbers(files, side)
            yield from _empty_answers(files, side)
        file = side.file
        source = side.file.talk_sources[0]
        if file.name == "ours" and file.choices.ringing:
            continue
        if side.has_ringing and source.column is not None:
            advice = Text("if the talk time is in another column, use ", Setting(f"{file.name}_columns", key="talk"))
            reading = (
                f"unanswered calls in {file.file} also have a {source.column.name} value, so durations include ringing"
            )
            yield Guess("ringing", reading, advice=advice)
        if source.begun == "start" and not _has_same_durations(files):
            yield Guess("ringing", f"{file.file} contains only start and end times, so durations include ringing")


def _empty_answers(files: RatedCalls, side: CallTable) -> Iterator[Guess]:
    if side.empty_answers is None:
        return
    name = side.file.name
    amount, total = files.first_row(f"""SELECT coalesce(sum(price) FILTER (talk_ms = 0), 0), coalesce(sum(price), 0)
        FROM {name} JOIN {name}_price USING (row)""")
    if amount > MATERIAL_SHARE * total:
        cost = f"{format_total(amount)} {files.price_list.currency}".strip()
        calls = format_count(side.empty_answers.calls, "call")
        reading = f"{calls} in {side.file.file} have an answer time but no duration, and are rated as answered ({cost})"
        advice = Text("if a column shows which calls failed, use ", Setting(f"{name}_columns", key="status"))
        yield Guess("answer status", reading, advice=advice)


def _has_same_durations(files: RatedCalls) -> bool:
    """Return whether the other file, which does not include ringing, shows that a file's start is the answer."""
    if len(files.sides) < 2 or all(side.file.talk_sources[0].begun == "start" for side in files.sides.values()):
        return False
    (gap,) = files.first_row("""SELECT median(abs(a.talk_ms - b.talk_ms)) FROM pair
        JOIN ours a ON a.row = pair.ours JOIN theirs b ON b.row = pair.theirs""")
    return gap is not None and gap <= 1000


def _estimate(files: RatedCalls, side: str, seconds: float) -> str:
    """Return what some seconds would cost at the average rate, as the end of a sentence."""
    price, rated = files.first_row(f"SELECT sum(price), sum(seconds) FROM {side}_price WHERE price IS NOT NULL")
    amount = f"{format_total(round(price * seconds / rated))} {files.price_list.currency}".strip() if rated else ""
    return f"; at the average rate they would add {amount}" if amount else ""


def _unreadable_rows(files: RatedCalls, side: CallTable) -> Iterator[Guess]:
    name = side.file.name
    # A row whose time or duration is invalid may be a call of average length.
    calls, total = files.first_row(f"SELECT count(*), coalesce(sum(seconds), 0) FROM {name}_price")
    has_duration = "seconds > 0 OR why LIKE '%called number%'"
    seconds, count, first = files.first_row(f"""
        SELECT sum(CASE WHEN {has_duration} THEN seconds ELSE {total / max(calls, 1)} END), count(*),
            min(row) FROM {name}_excluded WHERE kind = '{UNREADABLE}' AND why <> '{NOT_A_CALL}'""")
    (others,) = files.first_row(f"SELECT count(*) FROM {name}_excluded WHERE why = '{NOT_A_CALL}'")
    if (seconds or 0) > MATERIAL_SHARE * total:
        rows = f"{format_count(count, 'row')} of {side.file.file} cannot be read, starting at table row {first + 1}"
        yield Guess("unreadable rows", rows + _estimate(files, name, float(seconds)))
    elif others > max(side.rows // 5, 10):
        yield Guess("unreadable rows", f"{others:,} of the {side.rows:,} rows of {side.file.file} are not calls")


def _unrated_calls(files: RatedCalls, side: CallTable) -> Iterator[Guess]:
    name = side.file.name
    query = f"SELECT coalesce(sum(seconds) FILTER (price IS NULL), 0), coalesce(sum(seconds), 0) FROM {name}_price"
    seconds, total = files.first_row(query)
    if seconds <= MATERIAL_SHARE * total:
        return
    count, national, example, longest = files.first_row(f"""
        SELECT count(*), count(*) FILTER (is_national AND number >= {10**EXTENSION_DIGITS_MAX}), mode(number),
            max(number) FROM {name} SEMI JOIN (FROM {name}_price WHERE price IS NULL) USING (row)""")
    if longest < 10**EXTENSION_DIGITS_MAX:
        reading = (
            f"{side.file.file} contains {format_count(count, 'call')} to extensions such as {example}, which "
            "are not charged"
        )
        column = side.file.columns["called"].name
        advice = Text(f"if the dialled numbers are not in {column}, use ", Setting(f"{name}_columns", key="called"))
        yield Guess(f"{INTERNAL} calls", reading, advice=advice)
        return
    reading = f"the rate deck has no rate for {format_count(count, 'call')} in {side.file.file}, e.g. to {example}"
    reading += _estimate(files, name, seconds)
    if national:
        reading += f". {national:,} of the numbers lack a country code"
    yield Guess(f"calls {WITHOUT_RATE}", reading, advice=Text("use ", Setting("country")) if national else None)


def _impossible_numbers(files: RatedCalls, side: CallTable) -> Iterator[Guess]:
    name = side.file.name
    numbering = side.file.numbering
    if not numbering.has_unmarked_numbers or numbering.plan.is_literal:
        return
    groups = files.db.execute(f"""SELECT left(number::VARCHAR, 3)::INT, strlen(number::VARCHAR), count(*), sum(price),
        min(number) FROM {name} JOIN {name}_price USING (row) WHERE price > 0
        GROUP BY ALL ORDER BY 4 DESC, 5""").fetchall()
    impossible = [group[2:] for group in groups if not has_possible_length(*group[:2])]
    amount = sum(price for _, price, _ in impossible)
    if amount > MATERIAL_SHARE * sum(group[3] for group in groups):
        calls = format_count(sum(count for count, _, _ in impossible), "call")
        cost = f"{format_total(amount)} {files.price_list.currency}".strip()
        yield Guess(
            COUNTRY,
            f"numbers such as {impossible[0][2]} in {side.file.file} are not valid in any country, and were rated "
            f"by their first digits ({calls}, {cost})",
            advice=Text(
                "use ",
                Setting("country"),
                " or ",
                Setting("strip_prefix"),
                ", or confirm with ",
                Setting("country", "none"),
            ),
        )


def _count_calls(files: RatedCalls) -> tuple[int, int]:
    """Return the number of calls that are in both files, and in the smaller one."""
    counts = (f"(SELECT count(*) FROM {table})" for table in ("pair", "ours", "theirs"))
    pairs, *calls = files.first_row(f"SELECT {', '.join(counts)}")
    return pairs, min(calls)


def are_unrelated(files: RatedCalls) -> bool:
    """Return whether almost no calls are in both files."""
    pairs, fewest = _count_calls(files)
    return pairs < UNRELATED_SHARE * fewest or not fewest


def doubts_on_matches(files: RatedCalls) -> Iterator[Guess]:
    """Yield a doubt if so few calls match that the files are unrelated, or one of them was misread."""
    pairs, fewest = _count_calls(files)
    call_files = [side.file for side in files.sides.values()]
    if are_unrelated(files):
        begun = "coalesce(start_ms, answer_ms)"
        ranges = {
            file.file: files.first_row(f"SELECT min({begun}), max({begun}) FROM {file.name}") for file in call_files
        }
        spans = "; ".join(
            f"{name}: {format_utc(first)[:16]} to {format_utc(last)[:16]}"
            for name, (first, last) in ranges.items()
            if first
        )
        yield Guess(
            "matches",
            (f"the files have almost no calls in common: check that they cover the same period and carrier ({spans})"),
        )
        return
    if pairs < INCOMPLETE_SHARE * fewest:
        columns = " and ".join(f"{file.columns['called'].name} of {file.file}" for file in call_files)
        reading = f"only {pairs:,} of {fewest:,} calls are in both files; called numbers are read from {columns}"
        yield Guess("matches", reading)
    query = "SELECT count(*), why FROM difference WHERE outcome = 'differs' GROUP BY why ORDER BY 1 DESC, 2"
    count, why = files.first_row(query) or (0, "")
    if count >= MISREAD_CALLS and count > MISREAD_SHARE * pairs:
        differ = f"{count:,} of the {pairs:,} matched calls differ in {_DIFFERENCE_WORDS.get(why, why)}"
        yield _doubt_on_column(files, why, differ)


def _doubt_on_column(files: RatedCalls, why: str, differ: str) -> Guess:
    field = {"origin": "caller", "called number": "called"}.get(why, "talk")
    columns = " and ".join(
        f"{', '.join(filter(None, (column.column, column.format)))} ({reading.file})"
        for reading in (side.file.reading() for side in files.sides.values())
        for column in reading.columns
        if column.field == field
    )
    (ratio,) = files.first_row("""SELECT median(b.talk_ms / a.talk_ms) FROM pair JOIN ours a ON a.row = pair.ours
        JOIN theirs b ON b.row = pair.theirs WHERE a.talk_ms > 0 AND b.talk_ms > 0""")
    factor = f", typically by a factor of {ratio:.3g}" if why == "talk" and ratio else ""
    ours, theirs = (Setting(f"{side}_columns", key=field) for side in ("ours", "theirs"))
    reading = f"{differ}{factor}, so the amounts may be wrong. The columns compared are {columns}"
    return Guess("matches", reading, advice=Text("if either is wrong, use ", ours, " or ", theirs))
