"""Compares two call files: which calls match, which differ, and the difference in money.

The data is in a DuckDB database in memory. Its table ``pair`` has the calls that are in both files. The table
``difference`` has all calls that differ or are missing in one file:

    outcome        differs, only_ours, only_theirs, duplicate_ours, duplicate_theirs
    why            if it differs: answered, talk, time-out, called number or origin
    row_ours, row_theirs
    start_ms       by our clock
    number         the called number in international format
"""

from collections.abc import Iterator, Mapping
from dataclasses import replace
from itertools import combinations
from typing import TYPE_CHECKING, Final, NamedTuple

from ledger.errors import ConfigError
from ledger.texts import Setting
from ledgerd.base.tables.guesses import Guess
from ledgerd.base.tables.sql import render_sql
from ledgerd.base.tables.table_file import Files, as_file_list
from ledgerd.base.tables.time_columns import format_utc
from ledgerd.file_checks.calls.call_file_pricing import PricedFiles
from ledgerd.file_checks.calls.call_selection import exclude_calls, select_matched_calls
from ledgerd.file_checks.calls.column_choice import choose_by_agreement
from ledgerd.file_checks.calls.doubts import doubts_on_matches
from ledgerd.file_checks.calls.long_calls import join_long_calls
from ledgerd.file_checks.calls.number_correction import IS_SAME_NUMBER, complete_called_numbers, drop_row_counters
from ledgerd.file_checks.calls.supplier_charges import SupplierCharges
from ledgerd.file_checks.calls.time_zones import has_known_zone, move_to_other_zone, zone_offset_ms
from ledgerd.file_checks.verdict.assumptions import Totals
from ledgerd.file_checks.verdict.choices import Choices
from ledgerd.file_checks.verdict.reconciliation import OUTSIDE_PERIOD
from ledgerd.pairs.clock_fit import ClockOffset
from ledgerd.rating.call_matching import (
    difference_reason_sql,
    match_calls,
    remove_duplicates,
    remove_remaining_duplicates,
)
from ledgerd.rating.clock_offset import measure_clock_offset
from ledgerd.rating.decks.deck_guesses import INCREMENT
from ledgerd.rating.decks.price_conditions import FALLBACK_CONDITIONS
from ledgerd.rating.money import format_total

if TYPE_CHECKING:
    from ledgerd.file_checks.calls.call_file import CallFile

BY_MINUTE_MS: Final = 90_000
"""Tolerance for the time of a call in both files if one of them has no seconds."""
BILLED_TOLERANCE_S: Final = 1
"""Billed minutes with two decimals are not whole seconds."""
READ_ROWS: Final = 10_000
"""Number of rows that are fetched from the database at a time."""
CONFIRMING_CALLS_MIN: Final = 10
"""If so many calls are all charged as the rate deck is read, that settles its increments."""
OUTCOMES: Final = ("differs", "only_ours", "only_theirs", "duplicate_ours", "duplicate_theirs")


class ComparisonSummary(NamedTuple):
    """The totals of a comparison. Repeated rows are counted, but their seconds and amounts are left out."""

    matched: int
    differs: int
    only_ours: int
    only_theirs: int
    duplicates_ours: int
    duplicates_theirs: int
    seconds_ours: int
    """Talk time; each call is rounded up to whole seconds."""
    seconds_theirs: int
    amount_ours: str
    amount_theirs: str
    currency: str


class OutcomeTotals(NamedTuple):
    """The number of calls with one outcome, such as ``only_ours``, and the sums of their prices."""

    outcome: str
    calls: int
    price_ours: int
    """In 10^-4 of the currency."""
    price_theirs: int
    unanswered: int = 0
    """Calls that neither carrier recorded as answered."""


class DestinationTotals(NamedTuple):
    """The totals of the answered calls to one destination of the price list."""

    destination: str
    """Empty for calls that have no price."""
    calls_ours: int
    calls_theirs: int
    seconds_ours: int
    seconds_theirs: int
    price_ours: int
    """In 10^-4 of the currency."""
    price_theirs: int


class CallDifference(NamedTuple):
    """A call that is in only one file, a call that differs between the files, or a repeated row."""

    outcome: str
    why: str
    start: str
    """In UTC, by our clock."""
    called: str
    destination: str
    seconds_ours: int | None
    """None: not in our file; 0: not answered."""
    seconds_theirs: int | None
    price_ours: int | None
    """In 10^-4 of the currency; None: not in our file, or without a price."""
    price_theirs: int | None
    call_id_ours: str
    call_id_theirs: str

    @property
    def price_difference(self) -> int:
        """Return the other carrier's price less ours, in 10^-4 of the currency."""
        return (self.price_theirs or 0) - (self.price_ours or 0)


_NONE: Final = OutcomeTotals("", 0, 0, 0)


class Comparison(PricedFiles):
    """Compares two call files, and prices their differences.

    Attributes:
        clocks: the offset between the clocks of the two carriers.
        charges: what their file charges for each call; None if it does not say.
    """

    def __init__(
        self,
        ours: Files,
        theirs: Files,
        price_list: Files | None = None,
        choices: Choices | None = None,
        *,
        has_details: bool = False,
        countries: tuple[str, ...] = (),
    ) -> None:
        """Read, match and price the calls. Raises ConfigError that names the file, column or line."""
        _check_two_files(ours, theirs)
        super().__init__(
            {"ours": ours, "theirs": theirs},
            price_list,
            choices or Choices(),
            has_details=has_details,
            countries=countries,
        )

    def _choose_columns(self, opened: Mapping[str, CallFile]) -> dict[str, dict[str, str]]:
        choose_by_agreement(self.db, opened["ours"], opened["theirs"])
        charges = SupplierCharges(self.db, opened["theirs"])
        self.charges = charges if charges.columns else None
        return {"ours": {}, "theirs": dict(charges.columns)}

    def _needs_details(self, side: str) -> bool:
        return self._has_details or (self.charges is not None if side == "theirs" else self._may_have_billed_durations)

    @property
    def _may_have_billed_durations(self) -> bool:
        """Whether their durations come from a column, which may be rounded up by the rate deck's increments."""
        return bool(self.price_list.lengths) and self.sides["theirs"].file.talk_sources[0].column is not None

    def _prepare_calls(self) -> None:
        """Match the calls, and correct each file with the help of the other one."""
        drop_row_counters(self.db, *self.sides)
        for name, side in self.sides.items():
            self._guesses += join_long_calls(self.db, side)
            remove_duplicates(self.db, name)
        self.clocks = self._measure_clocks()
        match_calls(self.db, "ours", "theirs", self.clocks, self._reason_sql())
        self._guesses += select_matched_calls(self.db, self.sides, self.choices.direction, self.choices.where)
        for name in self.sides:
            remove_remaining_duplicates(self.db, name)
        complete_called_numbers(self.db)
        if self.has_callers:
            self._complete_callers()
        self._zone_offset_ms = zone_offset_ms(self.clocks)
        unknown = [side.file for side in self.sides.values() if not has_known_zone(side.file, self.choices)]
        if self._zone_offset_ms and len(unknown) == 1:
            self._guesses.append(move_to_other_zone(self.db, unknown[0], self.clocks))
            self.clocks = self._measure_clocks()
            self._zone_offset_ms = 0

    def _measure_clocks(self) -> ClockOffset:
        clocks = measure_clock_offset(self.db, "ours", "theirs", round(self.choices.time_tolerance * 1000))
        if self.choices.time_tolerance or not any(side.file.is_by_minute for side in self.sides.values()):
            return clocks
        near_ms = max(clocks.near_ms, BY_MINUTE_MS)
        return replace(clocks, near_ms=near_ms, far_ms=max(clocks.far_ms, near_ms))

    def _reason_sql(self, is_timed_out: str = "FALSE") -> str:
        """Return SQL for the reason why two paired calls differ; null if they agree within the user's tolerance."""
        return difference_reason_sql(round(self.choices.talk_tolerance * 1000), IS_SAME_NUMBER, is_timed_out)

    def _price(self) -> None:
        super()._price()
        self._create_difference_table(self._reason_sql("a.is_timed_out OR b.is_timed_out"))
        if self.charges is not None:
            self.charges.check()

    def _exclude_outside(self, is_outside: str) -> None:
        """Decide by our clock, and for a call that both files have by our record, so that no pair is torn apart."""
        time = "coalesce(answer_ms, start_ms)"
        alone = f"row IN (SELECT row FROM alone_theirs) AND {self.clocks.to_our_clock_sql(time)}"
        for name, condition in (("ours", time), ("theirs", alone)):
            rows = f"SELECT row FROM {name} WHERE {condition} {is_outside}"
            exclude_calls(self.db, name, OUTSIDE_PERIOD, rows, is_matched=True)
            self.db.execute(f"DELETE FROM difference WHERE row_{name} IN (SELECT row FROM {name}_excluded)")

    def _complete_callers(self) -> None:
        """Copy the callers' numbers of paired calls from the other file if a file has no column for them."""
        for name, other in (("ours", "theirs"), ("theirs", "ours")):
            if "caller" not in self.sides[name].file.columns:
                self.db.execute(f"""UPDATE {name} SET caller_number = other.caller_number
                    FROM pair JOIN {other} other ON other.row = pair.{other} WHERE pair.{name} = {name}.row""")

    def _create_difference_table(self, reason_sql: str) -> None:
        begun = "coalesce(start_ms, answer_ms)"
        by_our_clock = self.clocks.to_our_clock_sql(begun)
        self.db.execute(f"""
            CREATE TABLE difference AS
            SELECT 'differs' AS outcome, {reason_sql} AS why, a.row AS row_ours, b.row AS row_theirs,
                coalesce(a.start_ms, a.answer_ms) AS start_ms, a.number AS number
            FROM (FROM pair WHERE is_odd) odd JOIN ours a ON a.row = odd.ours JOIN theirs b ON b.row = odd.theirs
            WHERE {reason_sql} IS NOT NULL
            UNION ALL SELECT 'only_ours', NULL, row, NULL, {begun}, number FROM ours SEMI JOIN alone_ours USING (row)
            UNION ALL SELECT 'only_theirs', NULL, NULL, row, {by_our_clock}, number
                FROM theirs SEMI JOIN alone_theirs USING (row)
            UNION ALL SELECT 'duplicate_ours', NULL, row, NULL, {begun}, number FROM ours_twice
            UNION ALL SELECT 'duplicate_theirs', NULL, NULL, row, {by_our_clock}, number FROM theirs_twice
        """)
        if self._may_have_billed_durations:
            self._accept_billed_durations()
        if self.has_callers:
            self._add_origin_differences()

    def _accept_billed_durations(self) -> None:
        """Remove the calls from the differences whose duration in their file is our billed one."""
        self.db.execute(f"""DELETE FROM difference USING ours_price a, theirs_price b
            WHERE why IN ('talk', 'time-out') AND a.row = row_ours AND b.row = row_theirs
                AND abs(a.billed - b.seconds) <= {BILLED_TOLERANCE_S} AND a.price = b.price
                AND a.destination IS NOT DISTINCT FROM b.destination""")

    def _add_origin_differences(self) -> None:
        """Add paired calls to the differences if their prices differ because the files name different callers."""
        names = set(self.price_list.conditions)
        instead = " ".join(
            f"WHEN '{name}' THEN '{other}'" for name, other in FALLBACK_CONDITIONS.items() if name not in names
        )
        a, b = (
            f"CASE {one}.condition {instead} ELSE {one}.condition END" if instead else f"{one}.condition"
            for one in "ab"
        )
        self.db.execute(f"""
            INSERT INTO difference
            SELECT 'differs', 'origin', pair.ours, pair.theirs, coalesce(start_ms, answer_ms), number FROM pair
            JOIN ours ON ours.row = pair.ours
            JOIN ours_met a ON a.row = pair.ours JOIN theirs_met b ON b.row = pair.theirs
            JOIN ours_price p ON p.row = pair.ours JOIN theirs_price q ON q.row = pair.theirs
            WHERE {a} <> {b} AND p.price <> q.price
                AND pair.ours NOT IN (SELECT row_ours FROM difference WHERE outcome = 'differs')
        """)

    # -- results -----------------------------------------------------------------------------------------------------

    def guesses(self) -> list[Guess]:
        """Return the guesses of both files, and the doubts that their comparison raises."""
        guesses = [*super().guesses(), *doubts_on_matches(self)]
        if self.charges is None:
            return guesses
        total = self.charges.total()
        if total.calls >= CONFIRMING_CALLS_MIN and not total.wrong and total.charge is not None and total.price:
            # Each call costs what the supplier charges for it, so it bills by the increments that were assumed.
            evidence = "this reproduces the supplier's own charge for every call"
            guesses = [guess._replace(evidence=evidence) if guess.subject == INCREMENT else guess for guess in guesses]
        return guesses + self.charges.guesses(self.price_list.currency)

    def totals(self) -> Totals:
        """Return the amounts of both files, and what the supplier charges."""
        totals = super().totals()
        charge = self.amount_charged
        return (
            totals._replace(amounts={**totals.amounts, "the amount charged": charge})
            if charge and self.price_list.lengths
            else totals
        )

    @property
    def amount_charged(self) -> int | None:
        """Return the sum of the charges in their file, in 10^-4 of the currency; None if it has none."""
        return self.charges.total().charge if self.charges else None

    @property
    def summary(self) -> ComparisonSummary:
        """Return the totals of the comparison."""
        totals = self.outcomes()
        seconds = [self.first_row(f"SELECT coalesce(sum(seconds), 0) FROM {name}_price")[0] for name in self.sides]
        amounts = sum(one.price_ours for one in totals), sum(one.price_theirs for one in totals)
        counts = (one.calls for one in totals)
        return ComparisonSummary._make(
            [*counts, *map(int, seconds), *map(format_total, amounts), self.price_list.currency]
        )

    def outcomes(self) -> list[OutcomeTotals]:
        """Return the number of calls and their prices by outcome. Repeated rows have no price."""
        found = self.db.execute("""
            SELECT outcome, count(*), coalesce(sum(a.price), 0)::BIGINT, coalesce(sum(b.price), 0)::BIGINT,
                count(*) FILTER (a.row IS NULL AND b.row IS NULL)
            FROM difference LEFT JOIN ours_price a ON a.row = row_ours LEFT JOIN theirs_price b ON b.row = row_theirs
            GROUP BY outcome""").fetchall()
        others = {row[0]: OutcomeTotals(*row) for row in found}
        (pairs,) = self.first_row("SELECT count(*) FROM pair")
        totals = [self.first_row(f"SELECT coalesce(sum(price), 0)::BIGINT FROM {name}_price")[0] for name in self.sides]
        matched = OutcomeTotals(
            "matched",
            pairs - others.get("differs", _NONE).calls,
            totals[0] - sum(other.price_ours for other in others.values()),
            totals[1] - sum(one.price_theirs for one in others.values()),
        )
        return [matched, *(others.get(name, OutcomeTotals(name, 0, 0, 0)) for name in OUTCOMES)]

    def count_paired_attempts(self) -> tuple[int, int]:
        """Return how many calls that both carriers recorded as unanswered match, and how many differ."""
        (paired,) = self.first_row("""SELECT count(*) FROM pair
            ANTI JOIN ours_price a ON a.row = pair.ours ANTI JOIN theirs_price b ON b.row = pair.theirs""")
        differing = next(each.unanswered for each in self.outcomes() if each.outcome == "differs")
        return paired - differing, differing

    def count_answered(self) -> tuple[int, int]:
        """Return the number of answered calls of each carrier."""
        ours, theirs = (self.first_row(f"SELECT count(*) FROM {name}_price")[0] for name in self.sides)
        return ours, theirs

    def destinations(self) -> list[DestinationTotals]:
        """Return totals by destination, the largest difference in money first."""
        side = """SELECT coalesce(destination, '') AS destination, count(*) AS calls, sum(seconds) AS seconds,
            coalesce(sum(price), 0) AS price FROM {}_price GROUP BY 1"""
        rows = self.db.execute(f"""
            SELECT coalesce(a.destination, b.destination), coalesce(a.calls, 0), coalesce(b.calls, 0),
                coalesce(a.seconds, 0)::BIGINT, coalesce(b.seconds, 0)::BIGINT,
                coalesce(a.price, 0)::BIGINT, coalesce(b.price, 0)::BIGINT
            FROM ({side.format("ours")}) a FULL JOIN ({side.format("theirs")}) b ON a.destination = b.destination
            ORDER BY abs(coalesce(b.price, 0) - coalesce(a.price, 0)) DESC, 1
        """).fetchall()
        return [DestinationTotals(*row) for row in rows]

    def differences(self, limit: int = 0) -> Iterator[CallDifference]:
        """Yield calls that do not match, the largest difference in money first. limit: 0 for all."""
        texts = {name: f"t_{name}.call_id" for name, side in self.sides.items() if "call_id" in side.file.columns}
        found = self.db.execute(f"""
            SELECT outcome, coalesce(why, ''), d.start_ms, d.number,
                coalesce(nullif(a.destination, ''), b.destination, ''),
                CASE WHEN row_ours IS NOT NULL THEN coalesce(a.seconds, 0) END,
                CASE WHEN row_theirs IS NOT NULL THEN coalesce(b.seconds, 0) END,
                a.price, b.price, coalesce({texts.get("ours", "''")}, ''), coalesce({texts.get("theirs", "''")}, '')
            FROM difference d
            LEFT JOIN ours_price a ON a.row = row_ours LEFT JOIN theirs_price b ON b.row = row_theirs
            LEFT JOIN ours_text t_ours ON t_ours.rowid = row_ours
            LEFT JOIN theirs_text t_theirs ON t_theirs.rowid = row_theirs
            ORDER BY abs(coalesce(b.price, 0) - coalesce(a.price, 0)) DESC, d.start_ms, d.number
            {render_sql(t"LIMIT {limit}") if limit else ""}
        """)
        while rows := found.fetchmany(READ_ROWS):
            for outcome, why, start_ms, number, *rest in rows:
                yield CallDifference(outcome, why, format_utc(start_ms), str(number), *rest)


def _check_two_files(ours: Files, theirs: Files) -> None:
    """Raise ConfigError if a file is given twice."""
    files = [*as_file_list(ours), *as_file_list(theirs)]
    for file, other in combinations(files, 2):
        try:
            is_same = file.samefile(other)
        except OSError:
            continue
        if is_same:
            where = Setting("theirs" if other in as_file_list(theirs) else "ours")
            raise ConfigError(
                "the same file was specified twice",
                where=where,
                expected="two different files",
                actual=str(other),
                reason="conflict",
            )
