"""Writes the results of matching to the database, with the same few statements for any number of partners."""

from collections.abc import Collection, Iterator, Mapping, Sequence
from types import NoneType
from typing import Final, NamedTuple, get_args

import msgspec

from ledger.util.time_units import DAY_MS
from ledgerd.carrier.billing.legs.bulk_insert import Rows, create_table, json_rows, price_sql, short_name
from ledgerd.carrier.billing.legs.call_database import CallDatabase
from ledgerd.carrier.billing.legs.leg_facts import FACTS_TYPE, LegFacts
from ledgerd.carrier.billing.legs.partner_records import RecordToMatch
from ledgerd.carrier.billing.terms.partner_terms import ReportedPrice
from ledgerd.carrier.settlement.calls.waiting_records import CallLeg, delete_records


class SettledCall(msgspec.Struct, gc=False, rename=short_name):
    """A row of the table ``settled``. Prices are in 10^-4 of the currency."""

    partner: str
    outcome: str
    why: str | None
    direction: str | None
    start_ms: int
    prefix: str | None
    destination: str | None
    talk_ms_ours: int | None
    talk_ms_theirs: int | None
    units_ours: int | None
    units_theirs: int | None
    currency: str | None
    record_ours: str | None
    record_theirs: str | None
    agreement: int
    found_ms: int
    trunk: str | None
    shift_ms: int
    height_ours: int | None
    height_theirs: int | None
    is_corrected: bool
    transit_key: int | None
    product: str | None
    id: int | None = None
    """With ``facts``, of our record; None for the duplicate of an answered call."""
    facts: LegFacts | None = None
    call_id: int | None = None


class _SeenRecord(msgspec.Struct, gc=False, rename=short_name):
    """A row of the table ``seen``."""

    partner: str
    is_ours: bool
    place: str
    call_key: int | None
    number_key: int | None
    start_ms: int
    answer_ms: int | None
    talk_ms: int
    origin: int
    is_duplicate: bool
    shift_ms: int | None


_TYPES: Final[dict[object, str]] = {
    int: "BIGINT",
    str: "VARCHAR",
    bool: "BOOLEAN",
    Sequence[int]: "BIGINT[]",
    LegFacts: FACTS_TYPE,
}


class StepResults(NamedTuple):
    """What a step has found out about its new records."""

    records: Sequence[RecordToMatch]
    legs: Sequence[CallLeg]
    """For each of ``records``."""
    duplicates: Collection[int]
    """Indexes in ``records``."""
    opened: Sequence[CallLeg]
    """The records to add to the table ``record``."""
    closed: Sequence[CallLeg]
    """The earlier records to delete from it."""
    settled: Sequence[SettledCall]
    unpaired: Sequence[CallLeg]
    """The records of calls that are deleted, because they were paired anew."""

    def originals(self) -> Iterator[tuple[RecordToMatch, CallLeg]]:
        """Yield the new records that are no duplicates."""
        pairs = enumerate(zip(self.records, self.legs, strict=True))
        return (pair for index, pair in pairs if index not in self.duplicates)

    def store(self, tables: CallDatabase) -> None:
        """Write the results. The caller has begun a transaction."""
        seen = [
            _SeenRecord(
                partner=one.partner,
                is_ours=one.is_ours,
                place=one.place,
                call_key=one.call_key,
                number_key=one.number_key,
                start_ms=one.start_ms,
                answer_ms=one.answer_ms,
                talk_ms=one.talk_ms,
                origin=one.origin,
                is_duplicate=index in self.duplicates,
                shift_ms=one.shift_ms,
            )
            for index, one in enumerate(self.records)
        ]
        _insert(tables, "seen", _SeenRecord, seen)
        delete_records(tables.db, [leg.id for leg in self.closed])
        if self.unpaired:
            query = """DELETE FROM book.settled WHERE start_ms BETWEEN ? AND ? AND outcome = 'differs'
                AND partner || record_ours IN (SELECT unnest(string_split(?, ' ')))"""
            starts = [leg.start_ms for leg in self.unpaired]
            tables.db.execute(
                query, [min(starts), max(starts), " ".join(leg.partner + leg.place for leg in self.unpaired)]
            )
        _insert(tables, "settled", SettledCall, self.settled)
        _insert(tables, "record", CallLeg, self.opened)
        tables.reopen_days({(leg.partner, leg.start_ms // DAY_MS) for leg in (*self.legs, *self.closed)})


def _insert(tables: CallDatabase, table: str, kind: type[msgspec.Struct], rows: Rows) -> None:
    """Add rows to a table. Their fields ``units...`` become the columns ``price...``."""
    if not rows:
        return
    columns = {}
    values = []
    for name, annotation in kind.__annotations__.items():
        short = short_name(name)
        is_optional = NoneType in get_args(annotation)
        columns[short] = _TYPES[get_args(annotation)[0] if is_optional else annotation]
        is_price = name.startswith("units")
        values.append(f"{price_sql(short)} AS {name.replace('units', 'price')}" if is_price else f"{short} AS {name}")
    with json_rows(columns, rows) as source:
        tables.db.execute(f"INSERT INTO book.{table} BY NAME SELECT {', '.join(values)} FROM {source}")


def store_reported_prices(
    tables: CallDatabase,
    prices: Sequence[tuple[str, ReportedPrice]],
    currencies: Mapping[tuple[str, int, str], str | None],
) -> None:
    """Add prices that partners reported to their unmatched records, and to calls with another called number.

    prices: each with its partner. currencies: by partner, agreement and direction. Raises StoreError.
    """
    if not prices:
        return
    texts = dict.fromkeys(("partner", "place", "direction", "destination", "currency"), "VARCHAR")
    columns = texts | {"agreement": "BIGINT", "units": "BIGINT"}
    db = tables.db
    unmatched = price_sql("CASE WHEN answer_ms IS NULL THEN 0 ELSE units END")
    # The partner reports no further price for a call that it has withdrawn.
    paired = price_sql("CASE WHEN talk_ms_theirs = 0 AND (is_corrected OR price_theirs = 0) THEN 0 ELSE units END")
    with tables.transaction():
        create_table(db, "reported", columns, [{"partner": name, **price._asdict()} for name, price in prices])
        rows = [
            dict(zip(("partner", "agreement", "direction"), key, strict=True), currency=currency)
            for key, currency in currencies.items()
        ]
        create_table(db, "term", columns, rows)
        changed = db.execute(f"""UPDATE book.record SET price = {unmatched}, destination = known.destination,
                direction = known.direction, currency = known.currency
            FROM (SELECT reported.* REPLACE (term.agreement AS agreement, term.currency AS currency)
                FROM reported JOIN term USING (partner, direction)) known
            WHERE record.partner = known.partner AND record.place = known.place AND record.agreement = known.agreement
                AND NOT is_ours AND standing IS NULL
                AND (price IS DISTINCT FROM {unmatched} OR record.direction <> known.direction)
            RETURNING record.partner, start_ms // {DAY_MS}""").fetchall()
        changed += db.execute(f"""UPDATE book.settled SET price_theirs = {paired} FROM reported
            WHERE settled.partner = reported.partner AND record_theirs = place AND why = 'called number'
                AND price_theirs IS DISTINCT FROM {paired}
            RETURNING settled.partner, start_ms // {DAY_MS}""").fetchall()
        tables.reopen_days(set(changed))
        db.execute("DROP TABLE reported; DROP TABLE term")
