"""Passes rates that have already been read, such as those of an agreement, to code that expects a rate deck's file."""

import csv
from collections.abc import Iterable, Sequence
from pathlib import Path, PosixPath
from typing import TYPE_CHECKING, Final

import msgspec

from ledgerd.base.tables.sql import render_sql
from ledgerd.rating.decks.deck_choices import BY_LRN, BY_NUMBER
from ledgerd.rating.decks.increments import CallRounding
from ledgerd.rating.decks.price_conditions import CallerRules, PriceListConditions
from ledgerd.rating.decks.price_list import PriceList

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection

COLUMNS: Final = {
    "prefix": "VARCHAR", "from_ms": "BIGINT", "until_ms": "BIGINT", "rate": "BIGINT", "fee": "BIGINT",
    "minimum_s": "BIGINT", "increment_s": "BIGINT", "destination": "VARCHAR", "first_rate": "BIGINT",
    "least": "BIGINT", "condition": "VARCHAR", "grace_s": "BIGINT", "included_s": "BIGINT",
}  # fmt: skip
"""The columns of a row, as in the table ``price_list``."""
_WITH_ROUNDING: Final = COLUMNS | {"places": "INTEGER", "is_up": "BOOLEAN"}


class RateTerms(msgspec.Struct, frozen=True):
    """What applies to all rates of a table."""

    currency: str
    rounding: CallRounding
    conditions: PriceListConditions
    rate_by: str = ""
    """As in ``PriceList``."""
    later_roundings: tuple[tuple[int, CallRounding], ...] = ()
    """Each applies to the calls that are answered from its time on; the earliest first."""

    def rounding_at(self, time_ms: int) -> CallRounding:
        """Return the rounding of a call that is answered at an instant."""
        for from_ms, rounding in reversed(self.later_roundings):
            if from_ms <= time_ms:
                return rounding
        return self.rounding


class RateTable(PosixPath):
    """The path of a table that ``write`` has made. Its type marks it, so that no user's file is taken for one."""

    def write(self, terms: RateTerms, rows: Iterable[Sequence[object]], caller_rules: CallerRules) -> None:
        """Write rows with ``COLUMNS``, each followed by the fields of its ``CallRounding``."""
        Path(f"{self}.callers").write_bytes(msgspec.json.encode(caller_rules))
        Path(f"{self}.terms").write_bytes(msgspec.json.encode(terms))
        with self.open("w", encoding="utf-8", newline="") as file:
            writer = csv.writer(file)
            writer.writerow(_WITH_ROUNDING)
            writer.writerows(rows)

    def terms(self) -> RateTerms:
        """Return what applies to all rates."""
        return msgspec.json.decode(Path(f"{self}.terms").read_bytes(), type=RateTerms)

    def load(self, db: DuckDBPyConnection) -> PriceList:
        """Create the table ``price_list``."""
        columns = [t"{name}: {kind}" for name, kind in _WITH_ROUNDING.items()]
        db.execute(
            render_sql(t"""CREATE TABLE price_list AS
            SELECT * REPLACE (coalesce(destination, '') AS destination, coalesce(condition, '') AS condition),
                length(prefix)::INTEGER AS length
            FROM read_csv({self}, header = TRUE, auto_detect = FALSE, columns = {{{columns}}})""")
        )
        lengths, has_more_terms, has_grace, has_included = db.execute("""SELECT
            coalesce(list(DISTINCT length ORDER BY length DESC), []), bool_or(first_rate <> rate OR least > 0),
            bool_or(grace_s > 0), bool_or(included_s > 0) FROM price_list""").fetchall()[0]
        query = "SELECT DISTINCT places, is_up FROM price_list ORDER BY ALL"
        terms = self.terms()
        roundings = tuple(map(CallRounding._make, db.execute(query).fetchall()))
        return PriceList(
            currency=terms.currency,
            lengths=tuple(lengths),
            notes=(),
            conditions=terms.conditions.names,
            region=terms.conditions.region,
            region_codes=terms.conditions.codes,
            caller_rules=msgspec.json.decode(Path(f"{self}.callers").read_bytes(), type=CallerRules),
            is_by_lrn=terms.rate_by == BY_LRN,
            is_by_dialled_number=terms.rate_by == BY_NUMBER,
            has_more_terms=bool(has_more_terms),
            has_grace=bool(has_grace),
            has_included=bool(has_included),
            rounding=next(iter(roundings), terms.rounding),
            rate_roundings=roundings,
            stated_rounding=terms.rounding,
        )
