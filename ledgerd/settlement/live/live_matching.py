"""Matches and prices the calls of two carriers as soon as their records are final.

New records are compared with those that are still unmatched, by the same functions as two call files. The partner's
records do not have called numbers: the numbers are taken from our records of the same calls. Waiting times are measured
by the time of the blocks, not by this machine's clock.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from ledger.cdr import Leg
from ledger.errors import StoreError
from ledger.partner_references import NO_CALLER_NUMBER, UNKNOWN_ORIGIN
from ledger.time_units import DAY_MS, MINUTE_MS
from ledgerd.runtime.logs import get_log
from ledgerd.settlement.call_matching import difference_reason_sql, match_calls
from ledgerd.settlement.clock_offset import measure_clock_offset
from ledgerd.settlement.documents.terms import PriceRow, conditions_from_terms
from ledgerd.settlement.live.bulk_insert import create_table
from ledgerd.settlement.live.call_database import RECORD_COLUMNS, CallDatabase
from ledgerd.settlement.live.call_quality import ADD_QUALITY_SQL
from ledgerd.settlement.live.partner_records import ChainEvent, RecordToMatch
from ledgerd.settlement.live.partner_terms import Amendment, PartnerTerms
from ledgerd.settlement.live.rereading import find_known_numbers, reread_height, select_for_rereading
from ledgerd.settlement.prices.increments import CallRounding
from ledgerd.settlement.prices.price_conditions import PriceListConditions, condition_name_sql
from ledgerd.settlement.prices.price_list import PriceList
from ledgerd.settlement.prices.price_list_reader import FOR_EVER_MS
from ledgerd.settlement.prices.rating import price_calls

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection

CLOCK_RECORDS: Final = 5_000
"""Number of the latest records of a partner from which the clock offset is measured."""
DUPLICATE_MS: Final = 2_000
"""Answered calls of one carrier with the same Call-ID are one call if they start this close together."""
CLOCK_TOLERANCE_MS: Final = 3_600_000
"""Records are compared even if their times differ by this much more than the terms allow."""
PURGE_MS: Final = 60_000
"""Pause between deletions of old matched records."""
OUTGOING: Final = "outgoing"
INCOMING: Final = "incoming"
STREAMING: Final = "streaming"
"""Reason to ignore our own records: streaming sessions name no partner."""
NO_PARTNER: Final = "no-partner"
"""Reason to ignore our own records: they name no carrier with an agreement."""


_FRESH_COLUMNS: Final = RECORD_COLUMNS | {"recorded_answer_ms": "BIGINT", "recorded_talk_ms": "BIGINT"}
_CALLER_NUMBER: Final = f"""CASE coalesce(origin, {UNKNOWN_ORIGIN}) WHEN {UNKNOWN_ORIGIN} THEN -1
    WHEN {NO_CALLER_NUMBER} THEN NULL ELSE CAST(rpad(CAST(origin AS VARCHAR), 11, '0') AS BIGINT) END"""
CALLED_NUMBER_SQL: Final = "CAST(rpad(CAST(number AS VARCHAR), 11, '0') AS BIGINT)"
"""SQL of the calling and the called number. Only their first digits are known: zeros replace the others, because the
functions for price conditions expect complete numbers.
"""


class HashedCalledNumber(NamedTuple):
    """The first digits and the hashes of a called number, as an agent returned them for one of our calls."""

    prefix: str
    """The first digits; empty if they are unknown."""
    number: int | None
    """Hash of the called number, which is equal for all calls to this number on one day."""
    first_minute: int
    minutes: list[int]
    """For each minute from ``first_minute`` on, a hash of the called number and the minute.

    The partner's record has the hash for the minute in which the call began.
    """
    is_from_partner: bool
    """Whether the call came from one of the partner's addresses."""
    trunk: str = ""
    """The trunk between the two carriers that the call used; empty if unknown."""
    is_recognised: bool = False
    """Whether the agent, as it is configured now, recognises the call as one with the partner."""


UNKNOWN_NUMBER: Final = HashedCalledNumber("", None, 0, [], is_from_partner=False)


class _PriceTable(NamedTuple):
    """Describes a table of the database with an agreement's prices for one direction."""

    name: str
    lengths: list[int]
    """Lengths of the prefixes, the longest first."""
    conditions: PriceListConditions | None
    """Conditions of the prices; None if they have no conditions."""
    rounding: CallRounding


LookUpNumbers = Callable[[PartnerTerms, Sequence[RecordToMatch]], Sequence[HashedCalledNumber]]
"""Returns the called numbers of our own records, in their order."""


class LiveMatcher:
    """Adds final records to the database, and matches and prices them."""

    def __init__(self, tables: CallDatabase, look_up_numbers: LookUpNumbers) -> None:
        self._tables, self._db, self._look_up_numbers = tables, tables.db, look_up_numbers
        self._terms: dict[tuple[str, int], PartnerTerms] = {}
        self._price_tables: dict[tuple[str, int, str], _PriceTable] = {}
        """Prices by partner, agreement and direction."""
        self._purged_ms = 0
        self._partner_prices: list[tuple[str, str, str, str, int]] = []
        self._amendments: dict[str, Mapping[tuple[bool, str], Amendment]] = {}
        self._load_terms([])

    def set_terms(self, terms: Sequence[PartnerTerms]) -> None:
        """Set the terms by which calls are compared and priced.

        Calls without terms are compared with default tolerances, and have no prices.
        """
        self._amendments = {one.partner: one.amendments for one in terms if one.amendments}
        priced = [replace(one, reported_prices=(), changes=(), amendments={}) for one in terms]
        if priced != list(self._terms.values()):
            self._load_terms(priced)
        self._set_reported_prices([(one.partner, *price) for one in terms for price in one.reported_prices])

    def _load_terms(self, terms: Sequence[PartnerTerms]) -> None:
        self._terms, self._price_tables = {}, {}
        self._db.execute("""CREATE OR REPLACE TABLE term (partner VARCHAR, agreement BIGINT, currency VARCHAR,
            their_currency VARCHAR, talk_tolerance_ms BIGINT)""")
        for place, one in enumerate(terms):
            self._db.execute(
                "INSERT INTO term VALUES (?, ?, ?, ?, ?)",
                [one.partner, one.agreement, one.currency, one.their_currency or one.currency, one.talk_tolerance_ms],
            )
            for direction, rows, given in (
                (INCOMING, one.ours, one.conditions_ours),
                (OUTGOING, one.theirs, one.conditions_theirs),
            ):
                if rows:
                    table = f"deck_{place}_{direction}"
                    load_prices(self._db, table, rows)
                    lengths = sorted({len(row.prefix) for row in rows}, reverse=True)
                    conditions = None if given is None else conditions_from_terms(given, rows)
                    prices = _PriceTable(table, lengths, conditions, one.rounding)
                    self._price_tables[one.partner, one.agreement, direction] = prices
        self._terms = {(each.partner, each.agreement): each for each in terms}
        self._digits = dict(sorted((each.partner, each.digits) for each in terms if each.currency))

    def _set_reported_prices(self, reported_prices: list[tuple[str, str, str, str, int]]) -> None:
        """Store the prices that partners reported, and add them to the calls that we cannot price."""
        if reported_prices == self._partner_prices:
            return
        kinds = {"partner": "VARCHAR", "place": "VARCHAR", "direction": "VARCHAR", "destination": "VARCHAR"}
        kinds["units"] = "BIGINT"
        create_table(self._db, "partner_price", kinds, [dict(zip(kinds, row, strict=True)) for row in reported_prices])
        self._partner_prices = reported_prices
        self._add_reported_prices_to_unmatched()
        self._add_reported_prices_to_matched("book.settled")

    def _add_reported_prices_to_unmatched(self) -> None:
        """Add reported prices to the records of partners that are still unmatched."""
        if self._partner_prices:
            price = _amount_sql("CASE WHEN answer_ms IS NULL THEN 0 ELSE reported.units END")
            self._db.execute(f"""UPDATE book.record SET price = {price}, destination = reported.destination,
                    direction = reported.direction, currency = {_currency_sql("reported.direction")}
                FROM partner_price reported, term
                WHERE record.partner = reported.partner AND record.place = reported.place
                    AND term.partner = record.partner AND term.agreement = record.agreement
                    AND is_open AND NOT is_ours AND price IS DISTINCT FROM {price}""")

    def _add_reported_prices_to_matched(self, table: str) -> None:
        """Add reported prices to the matched calls for which the partner recorded another called number.

        table: the table with these calls.
        """
        if self._partner_prices:
            self._db.execute(f"""UPDATE {table} AS call SET price_theirs = {_amount_sql("partner_price.units")}
                FROM partner_price WHERE call.partner = partner_price.partner AND record_theirs = partner_price.place
                    AND why = 'called number'""")

    def add_records(
        self, records: Sequence[RecordToMatch], height: int, time_ms: int, events: Sequence[ChainEvent] = ()
    ) -> list[dict[str, Any]]:
        """Add the records of final blocks up to ``height``, match them, and return the new differences.

        time_ms: time of the last block, or the present time if there is no new block. It decides which records have
        waited too long for the partner's record, and now count as differences.

        Raises StoreError if the database cannot be written. None of the records is stored then.
        """
        before = self._tables.read_position()
        # New differences must have a later time than earlier ones, because clients ask for those after a time.
        time_ms = max(time_ms, before.time_ms + 1)
        self._add(records, events, height, time_ms, f"height = {height}, time_ms = {time_ms}")
        return self._tables.differences(before.time_ms)

    def add_records_again(
        self, records: Sequence[RecordToMatch], height: int, time_ms: int, events: Sequence[ChainEvent] = ()
    ) -> None:
        """Add those records of earlier blocks, up to ``height``, that ``rereading`` has removed. Raises StoreError."""
        self._add(select_for_rereading(self._tables, records), events, height, time_ms, f"reread_height = {height + 1}")

    def _add(
        self, records: Sequence[RecordToMatch], events: Sequence[ChainEvent], height: int, time_ms: int, progress: str
    ) -> None:
        """Match records, and write the results in one transaction. progress: SQL that updates the table ``about``."""
        import duckdb

        last_id = self._tables.read_position().last_id
        linked = [record for record in records if record.partner]
        try:
            if linked:
                self._db.execute("""CREATE OR REPLACE TABLE done AS FROM book.settled LIMIT 0;
                    CREATE OR REPLACE TABLE paired (id BIGINT); CREATE OR REPLACE TABLE twice (id BIGINT)""")
                self._load_records(linked, last_id, height, time_ms)
                for partner in sorted({record.partner for record in linked}):
                    self._match_partner(partner, time_ms)
                self._add_reported_prices_to_matched("done")
            with self._tables.transaction():
                if linked:
                    self._store_results(time_ms)
                self._count_left_out([record for record in records if not record.partner])
                for event in events:
                    self._db.execute("INSERT OR IGNORE INTO book.event VALUES (?, ?, ?, ?, ?, ?)", list(event))
                self._db.execute(f"UPDATE book.about SET {progress}, last_id = {last_id + len(linked)}")
        except duckdb.Error as error:
            self._drop_temporary_tables()
            reason = str(error).partition("\n")[0]
            raise StoreError(f"the tables of calls cannot be written: {reason}") from None

    def _drop_temporary_tables(self) -> None:
        """Drop the temporary tables of a failed ``add_records``, so that it can be called again."""
        kept = {"term", "partner_price", *(table.name for table in self._price_tables.values())}
        query = "SELECT database_name, table_name FROM duckdb_tables() WHERE database_name IN ('memory', 'temp')"
        for database, table in self._db.execute(query).fetchall():
            if table not in kept:
                self._db.execute(f"DROP TABLE {database}.{table}")

    # -- new records ---------------------------------------------------------------------------------------------------

    def _load_records(self, records: Sequence[RecordToMatch], last_id: int, height: int, time_ms: int) -> None:
        """Create the table ``fresh`` with the new records as corrected; our own ones have called numbers and prices."""
        numbers = self._find_numbers(records)
        rows = [
            _record_row(last_id + place + 1, one, numbers.get(place), height, time_ms)
            for place, one in enumerate(records)
        ]
        for row, record in zip(rows, records, strict=True) if self._amendments else ():
            _amend(row, self._amendments.get(record.partner, {}).get((record.is_ours, record.place)))
        create_table(self._db, "fresh_read", _FRESH_COLUMNS, rows)
        self._db.execute(f"""CREATE OR REPLACE TABLE fresh AS
            SELECT fresh_read.* EXCLUDE (recorded_answer_ms, recorded_talk_ms), CAST(NULL AS BIGINT) AS units,
                CAST(NULL AS VARCHAR) AS destination, {_currency_sql("direction")} AS currency
            FROM fresh_read LEFT JOIN term USING (partner, agreement)""")
        self._price_calls("""SELECT id AS row, partner, agreement, direction, prefix, answer_ms, talk_ms, origin
            FROM fresh WHERE is_ours""")
        self._db.execute("""UPDATE fresh SET units = price.units, destination = price.destination
            FROM price WHERE price.row = fresh.id""")

    def _find_numbers(self, records: Sequence[RecordToMatch]) -> dict[int, HashedCalledNumber]:
        """Return the called numbers of our own records, by their index."""
        groups: dict[tuple[str, int, int], list[int]] = {}
        for place, record in enumerate(records):
            if record.is_ours:
                groups.setdefault((record.partner, record.agreement, record.key_number), []).append(place)
        numbers: dict[int, HashedCalledNumber] = {}
        for (partner, agreement, _), places in groups.items():
            terms = self._terms.get((partner, agreement)) or PartnerTerms(partner, agreement)
            # Around the first day of an agreement, the partner's record may be priced by the other one.
            terms = replace(terms, least_digits=self._digits.get(partner, 0))
            numbers |= zip(places, self._look_up_numbers(terms, [records[place] for place in places]), strict=True)
        # A call that is read again keeps its destination, even if its number was erased from the vault since.
        unknown = {place: records[place] for place, number in numbers.items() if number == UNKNOWN_NUMBER}
        known = find_known_numbers(self._tables, list(unknown.values()))
        for place, record in unknown.items():
            if (found := known.get((record.partner, record.place))) is not None:
                (prefix, direction, trunk), token = found, record.number_key
                minute, minutes = record.start_ms // MINUTE_MS, [] if token is None else [token]
                numbers[place] = HashedCalledNumber(prefix, token, minute, minutes, direction == INCOMING, trunk)
        return numbers

    def _price_calls(self, calls: str) -> None:
        """Create the table ``price`` with the prices of some calls. calls: SQL that selects them."""
        import duckdb

        self._db.execute(f"CREATE OR REPLACE TABLE to_rate AS {calls}")
        self._db.execute("CREATE OR REPLACE TABLE price (row BIGINT, units BIGINT, destination VARCHAR)")
        found = self._db.execute("SELECT DISTINCT partner, agreement, direction FROM to_rate").fetchall()
        for partner, agreement, direction in found:
            prices = self._price_tables.get((partner, agreement, direction))
            if prices is None:
                continue
            self._db.execute(
                f"""CREATE OR REPLACE TABLE rated AS
                SELECT row, try_cast(prefix AS BIGINT) AS number, answer_ms, talk_ms, {_CALLER_NUMBER} AS caller_number
                FROM to_rate WHERE partner = ? AND agreement = ? AND direction = ?""",
                [partner, agreement, direction],
            )
            try:
                self._price_by_list(prices)
            except (duckdb.DataError, duckdb.NotSupportedError) as error:
                # A partner may have offered a price that overflows, or an unknown time zone. That must not stop the
                # settlement with all other partners.
                why = str(error).partition("\n")[0]
                get_log("ledger-settle").warning(
                    "calls without prices", member_id=partner, agreement=agreement, why=why
                )
            self._db.execute("DROP TABLE IF EXISTS rated_price")

    def _price_by_list(self, prices: _PriceTable) -> None:
        """Add the prices of the calls in the table ``rated`` to the table ``price``."""
        self._db.execute(f"CREATE OR REPLACE VIEW price_list AS FROM {prices.name}")
        price_list, condition = PriceList("", tuple(prices.lengths), (), rounding=prices.rounding), ""
        if prices.conditions is not None:
            condition = condition_name_sql(self._db, prices.conditions, CALLED_NUMBER_SQL)
            price_list = replace(price_list, conditions=prices.conditions.names, has_more_terms=True)
        price_calls(self._db, "rated", price_list, condition)
        self._db.execute("""INSERT INTO price SELECT row, price, destination FROM rated_price
            UNION ALL SELECT row, 0, NULL FROM rated WHERE answer_ms IS NULL""")

    @property
    def _has_conditions(self) -> bool:
        return any(table.conditions is not None for table in self._price_tables.values())

    # -- matching ------------------------------------------------------------------------------------------------------

    def _match_partner(self, partner: str, time_ms: int) -> None:
        """Pair our records with the partner's records of the same calls: new ones, and earlier ones still unmatched."""
        self._remove_duplicates(partner)
        apart_ms = CLOCK_TOLERANCE_MS + max((each.clock_tolerance_ms for each in self._terms.values()), default=0)
        self._db.execute(
            f"""CREATE OR REPLACE TABLE near AS
            WITH span AS (SELECT min(start_ms) - {apart_ms} AS low, max(start_ms) + {apart_ms} AS high,
                    min(id) - {CLOCK_RECORDS} AS recent FROM fresh WHERE partner = $1),
                known AS (
                    SELECT record.* EXCLUDE (price), CAST(price * 10000 AS BIGINT) AS units FROM book.record, span
                    WHERE partner = $1 AND ((is_open AND start_ms BETWEEN low AND high) OR id >= recent)
                    UNION ALL BY NAME
                    SELECT *, TRUE AS is_open FROM fresh WHERE partner = $1 AND id NOT IN (FROM twice)
                )
            SELECT *, row_number() OVER (ORDER BY id) AS row FROM known""",
            [partner],
        )
        self._db.execute("""UPDATE near SET number = found.number FROM (
                SELECT token, any_value(number) AS number
                FROM (SELECT unnest(minutes) AS token, number FROM near WHERE is_ours) GROUP BY token
            ) found WHERE NOT is_ours AND number_key = token""")
        # Records that name the same announcement are of one call, even if a carrier in between changed the Call-ID.
        self._db.execute("""UPDATE near SET call_key = found.own FROM (
                SELECT announced_key AS key, any_value(coalesce(call_key, announced_key)) AS own FROM near
                WHERE is_ours AND announced_key IS NOT NULL GROUP BY announced_key
            ) found WHERE announced_key = key""")
        for side, which in (("ours", "is_ours"), ("theirs", "NOT is_ours")):
            self._db.execute(f"""CREATE OR REPLACE TABLE every_{side} AS SELECT row, start_ms, answer_ms, talk_ms,
                answer_ms - start_ms AS rang_ms, number, call_key, CAST(NULL AS VARCHAR) AS caller, is_open
                FROM near WHERE {which};
                CREATE OR REPLACE VIEW open_{side} AS FROM every_{side} WHERE is_open""")
        clocks = measure_clock_offset(self._db, "every_ours", "every_theirs")
        match_calls(self._db, "open_ours", "open_theirs", clocks, are_phone_numbers=False)
        self._store_pairs(time_ms)
        self._db.execute("DROP TABLE pair; DROP TABLE alone_ours; DROP TABLE alone_theirs")

    def _remove_duplicates(self, partner: str) -> None:
        """Move new records that repeat an earlier one of the same carrier from the table ``fresh`` to ``done``."""
        # A record that is read again must not be taken for a duplicate of its own duplicate.
        originals = "" if reread_height(self._tables) is None else "AND NOT is_duplicate"
        # One range for each day, so that a single late record does not make DuckDB scan all records since then.
        spans = f"SELECT min(start_ms), max(start_ms) FROM fresh WHERE partner = ? GROUP BY start_ms // {DAY_MS}"
        seen = " UNION ALL ".join(
            f"""SELECT 0, is_ours, call_key, number_key, start_ms, answer_ms, talk_ms FROM book.seen
                WHERE partner = $1 {originals}
                    AND start_ms BETWEEN {first_ms - DUPLICATE_MS} AND {last_ms + DUPLICATE_MS}"""
            for first_ms, last_ms in self._db.execute(spans, [partner]).fetchall()
        )
        # Records are compared as they were made, so that the duplicate of a withdrawn call does not take its place.
        same = """JOIN earlier e ON e.is_ours = f.is_ours AND e.id < f.id
            AND e.call_key IS NOT DISTINCT FROM f.call_key"""
        self._db.execute(
            f"""CREATE OR REPLACE TABLE twice AS
            WITH names AS (SELECT id, is_ours, call_key, number_key, start_ms, recorded_answer_ms AS answer_ms,
                    recorded_talk_ms AS talk_ms FROM fresh_read WHERE partner = $1),
                earlier AS (FROM names UNION ALL {seen})
            SELECT f.id FROM names f {same} AND e.number_key = f.number_key AND e.start_ms = f.start_ms
                AND e.answer_ms IS NOT DISTINCT FROM f.answer_ms AND e.talk_ms = f.talk_ms
            UNION SELECT f.id FROM names f {same} AND f.call_key IS NOT NULL
                AND abs(e.start_ms - f.start_ms) <= {DUPLICATE_MS}
                AND e.answer_ms IS NOT NULL AND f.answer_ms IS NOT NULL""",
            [partner],
        )
        self._db.execute("""INSERT INTO done SELECT partner, 'duplicate', NULL, direction, start_ms, prefix,
            destination, CASE WHEN is_ours THEN talk_ms END, CASE WHEN NOT is_ours THEN talk_ms END,
            NULL, NULL, currency, CASE WHEN is_ours THEN place END, CASE WHEN NOT is_ours THEN place END,
            agreement, final_ms, trunk, 0, NULL, NULL, FALSE, NULL FROM fresh WHERE id IN (FROM twice);
            DELETE FROM fresh WHERE id IN (FROM twice)""")

    def _store_pairs(self, time_ms: int) -> None:
        """Add the outcome and the prices of each pair of records to the results in the table ``done``."""
        joined = "pair JOIN near a ON a.row = pair.ours JOIN near b ON b.row = pair.theirs"
        # Each record is priced by the agreement of its own day, so that both carriers find the same two prices.
        theirs = "SELECT b.row, a.partner, b.agreement, a.direction, a.prefix, b.answer_ms, b.talk_ms"
        # If the two records have different origins of the caller, also price the partner's record with our origin: if
        # that gives another price, the origin is the reason for the difference.
        is_elsewhere = f"a.origin <> b.origin AND b.origin <> {UNKNOWN_ORIGIN}" if self._has_conditions else "FALSE"
        self._price_calls(f"{theirs}, a.origin FROM {joined} WHERE {is_elsewhere}")
        self._db.execute("CREATE OR REPLACE TABLE price_from_ours AS FROM price")
        self._price_calls(f"{theirs}, coalesce(nullif(b.origin, {UNKNOWN_ORIGIN}), a.origin) AS origin FROM {joined}")
        # The called numbers differ if the partner's token is none of those that our number may have at that minute.
        is_asked = f"b.start_ms // {MINUTE_MS} BETWEEN a.first_minute AND a.first_minute + len(a.minutes) - 1"
        is_same = f"b.number_key IS NULL OR NOT ({is_asked}) OR list_contains(a.minutes, b.number_key)"
        is_timed_out = "a.is_timed_out OR b.is_timed_out"
        why = f"""coalesce({difference_reason_sql("coalesce(talk_tolerance_ms, 2000)", is_same, is_timed_out)},
            CASE WHEN price_from_ours.units <> price.units THEN 'origin' END)"""
        agreement = f"CASE a.direction WHEN '{INCOMING}' THEN a.agreement ELSE b.agreement END"
        self._db.execute(f"""INSERT INTO done SELECT a.partner,
            CASE WHEN {why} IS NULL THEN 'matched' ELSE 'differs' END, {why}, a.direction, a.start_ms, a.prefix,
            coalesce(a.destination, price.destination), a.talk_ms, b.talk_ms,
            {_amount_sql("a.units")}, {_amount_sql("price.units")}, {_currency_sql("a.direction")}, a.place, b.place,
            {agreement}, {time_ms}, a.trunk, b.start_ms - a.start_ms, a.height, b.height,
            (a.is_corrected AND a.height >= b.height) OR (b.is_corrected AND b.height >= a.height), a.transit_key
            FROM {joined} LEFT JOIN price ON price.row = b.row LEFT JOIN price_from_ours ON price_from_ours.row = b.row
            LEFT JOIN term ON term.partner = a.partner AND term.agreement = {agreement}""")
        self._db.execute(f"INSERT INTO paired SELECT unnest([a.id, b.id]) FROM {joined}")

    def _store_results(self, time_ms: int) -> None:
        """Write the new records and the outcomes of their calls to the database."""
        columns = ", ".join(RECORD_COLUMNS)
        self._db.execute(f"""INSERT INTO book.record BY NAME SELECT {columns}, id NOT IN (FROM paired) AS is_open,
                {_amount_sql("units")} AS price, destination, currency FROM fresh;
            UPDATE book.record SET is_open = FALSE WHERE is_open AND id IN (FROM paired);
            INSERT INTO book.settled FROM done;
            INSERT INTO book.seen SELECT partner, is_ours, place, call_key, number_key, start_ms, recorded_answer_ms,
                recorded_talk_ms, origin, id NOT IN (SELECT id FROM fresh) FROM fresh_read;
            {ADD_QUALITY_SQL}""")
        self._add_reported_prices_to_unmatched()
        if abs(time_ms - self._purged_ms) >= PURGE_MS:
            self._db.execute(
                "DELETE FROM book.record WHERE NOT is_open AND final_ms < ? - (SELECT wait_ms FROM book.about)",
                [time_ms],
            )
            self._purged_ms = time_ms

    def _count_left_out(self, records: Sequence[RecordToMatch]) -> None:
        """Add our records that name no partner to the sums of their days."""
        counts, seconds = Counter[tuple[int, str]](), Counter[tuple[int, str]]()
        for record in records:
            key = record.start_ms // DAY_MS, STREAMING if record.is_stream else NO_PARTNER
            counts[key] += 1
            seconds[key] += -(-record.talk_ms // 1000)
        query = """INSERT INTO book.unmatched VALUES (?, ?, ?, ?) ON CONFLICT DO UPDATE
            SET records = records + excluded.records, seconds = coalesce(seconds, 0) + excluded.seconds"""
        for key, count in counts.items():
            self._db.execute(query, [*key, count, seconds[key]])


def _currency_sql(direction: str) -> str:
    """Return the SQL of a call's currency, from the table ``term``. direction: SQL of the call's direction."""
    return f"CASE {direction} WHEN '{INCOMING}' THEN term.currency ELSE term.their_currency END"


def _amount_sql(units: str) -> str:
    """Return the SQL that converts an amount from 10^-4 of the currency to a decimal number, without floats."""
    return f"CAST({units} * CAST(0.0001 AS DECIMAL(5, 4)) AS DECIMAL(18, 4))"


def _record_row(
    number: int, record: RecordToMatch, dialled_numbers: HashedCalledNumber | None, height: int, time_ms: int
) -> dict[str, Any]:
    direction = None
    if dialled_numbers is not None:
        is_incoming = dialled_numbers.is_from_partner or record.leg == Leg.TERMINATING
        direction = INCOMING if is_incoming else OUTGOING
    prefix, called, first_minute, minutes, _, trunk, _ = dialled_numbers or UNKNOWN_NUMBER
    return {
        **{name: value for name, value in record._asdict().items() if name in RECORD_COLUMNS},
        "id": number,
        "final_ms": time_ms,
        "direction": direction,
        "prefix": prefix or None,
        "number": called,
        "first_minute": first_minute,
        "minutes": minutes,
        "trunk": trunk or None,
        "height": record.height or height,
        "is_corrected": False,
        "recorded_answer_ms": record.answer_ms,
        "recorded_talk_ms": record.talk_ms,
    }


def _amend(row: dict[str, Any], amendment: Amendment | None) -> None:
    """Apply a correction to the row of a record."""
    if amendment is None or row["start_ms"] // DAY_MS not in amendment.days:
        return
    row.update(height=max(row["height"], amendment.height), is_corrected=True)
    if amendment.talk_ms is not None:
        answer_ms = (row["answer_ms"] or row["start_ms"]) if amendment.talk_ms else None
        row.update(talk_ms=amendment.talk_ms, answer_ms=answer_ms, is_timed_out=False)


def load_prices(db: DuckDBPyConnection, table: str, rows: Sequence[PriceRow]) -> None:
    """Create a table with a rate deck, in the form that ``price_calls`` reads."""
    names = list(rows[0].__struct_fields__)
    kinds = dict.fromkeys(names, "BIGINT") | dict.fromkeys({"prefix", "destination", "condition"} & {*names}, "VARCHAR")
    create_table(db, table, kinds, [{name: getattr(row, name) for name in names} for row in rows])
    db.execute(f"""CREATE OR REPLACE TABLE {table} AS
        SELECT * REPLACE (coalesce(until_ms, {FOR_EVER_MS}) AS until_ms), CAST(length(prefix) AS INTEGER) AS length
        FROM {table}""")
