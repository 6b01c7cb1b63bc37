"""The records that wait for the other carrier's record, and how they are found by the keys of new records.

Source: docs/settle/partners.md, "Follow the calls".
"""

from collections.abc import Collection, Sequence
from typing import TYPE_CHECKING, Final

import msgspec

from ledger.util.time_units import DAY_MS, MINUTE_MS
from ledgerd.carrier.billing.legs.bulk_insert import short_name
from ledgerd.carrier.billing.legs.leg_facts import LegFacts
from ledgerd.carrier.billing.legs.record_queries import integers_sql, join_integers

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection

SLOT_MS: Final = 10 * MINUTE_MS
"""Only our records in the same slots of time as a new record of the partner are searched for its called number."""
REPEAT: Final = "repeat"
"""The standing of a partner's record that counts as a duplicate, unless one of our records is left for it."""
PAIRED: Final = "paired"
"""The standing of the records of a call that differs. A further record with its Call-ID may fit one of them better."""
OTHER_KEYS_MAX: Final = 2_000
"""How many records with another agreement's key are compared with new ones, besides those of the same minutes."""


class CallLeg(msgspec.Struct, gc=False, rename=short_name):
    """One carrier's record of a call, as corrected: a row of the table ``record``.

    Most fields are those of ``RecordToMatch``. Those from ``direction`` on are only known for our own records, or if
    the partner has reported them.
    """

    id: int
    partner: str
    agreement: int
    is_ours: bool
    place: str
    start_ms: int
    answer_ms: int | None
    talk_ms: int
    call_key: int | None
    number_key: int | None
    announced_key: int | None
    origin: int | None
    is_timed_out: bool | None
    transit_key: int | None
    final_ms: int
    height: int | None
    is_corrected: bool | None = False
    direction: str | None = None
    prefix: str | None = None
    number: int | None = None
    first_minute: int = 0
    minutes: Sequence[int] = ()
    trunk: str | None = None
    units: int | None = None
    """The price in 10^-4 of the currency."""
    destination: str | None = None
    currency: str | None = None
    record_key: str | None = None
    """In hex, by which an agent finds our own record."""
    link_number: int | None = None
    """The agreement with whose key its hashes were made."""
    standing: str | None = None
    """REPEAT or PAIRED; None if it waits."""
    product: str | None = None
    """None for the default product."""
    facts: LegFacts | None = None
    """A leg that was read from the table has them as a dictionary, only to be stored again."""
    call_id: int | None = None
    """As in ``Leg``."""


_COLUMNS: Final = ", ".join(
    "CAST(price * 10000 AS BIGINT)" if name == "units" else name for name in CallLeg.__struct_fields__
)


def find_by_call(db: DuckDBPyConnection, fresh: Sequence[CallLeg], ids: Collection[int]) -> list[CallLeg]:
    """Return the records of any standing with the Call-ID or announcement of a new one, and open ones by their ids."""
    calls = join_integers({leg.call_key for leg in fresh} | {leg.announced_key for leg in fresh})
    query = f"""WITH wanted AS MATERIALIZED {integers_sql("$1")} SELECT id FROM book.record
        WHERE {_near_sql(fresh)} AND (call_key IN (FROM wanted) OR announced_key IN (FROM wanted))"""
    found = {row[0] for row in db.execute(query, [calls]).fetchall()}
    return [leg for leg in _read(db, {*ids, *found}) if leg.standing is None or leg.id in found]


def find_by_number(
    db: DuckDBPyConnection, fresh: Sequence[CallLeg], tolerance_ms: int, known: Collection[int]
) -> list[CallLeg]:
    """Return the open records that may have the called number of a new record of the other carrier.

    tolerance_ms: how far the clocks may be apart. known: ids to leave out.
    """
    if not fresh:
        return []
    theirs = [leg for leg in fresh if not leg.is_ours]
    slots = _slots_near(theirs, tolerance_ms)
    query = f"""SELECT id FROM book.record
            WHERE {_near_sql(fresh)} AND NOT is_ours AND number_key IN {integers_sql("$1")}
        UNION ALL SELECT id FROM (
            SELECT id, unnest(minutes) AS token FROM book.record
            WHERE {_near_sql(fresh)} AND is_ours AND start_ms // {SLOT_MS} IN {integers_sql("$2")}
        ) WHERE token IN {integers_sql("$3")}"""
    minutes = msgspec.json.encode([token for leg in fresh for token in leg.minutes])[1:-1].decode().replace(",", " ")
    values = [minutes, join_integers(slots), join_integers(leg.number_key for leg in theirs)]
    found = _read(db, {row[0] for row in db.execute(query, values).fetchall()}.difference(known))
    return [leg for leg in found if leg.standing is None]


def find_with_other_keys(db: DuckDBPyConnection, fresh: Sequence[CallLeg], tolerance_ms: int) -> list[CallLeg]:
    """Return the other carrier's open records that began near new ones with one partner, but have another key."""
    found = set[int]()
    for is_ours, number in {(leg.is_ours, leg.link_number) for leg in fresh if leg.link_number}:
        legs = [leg for leg in fresh if (leg.is_ours, leg.link_number) == (is_ours, number)]
        days = join_integers({leg.start_ms // DAY_MS for leg in legs})
        query = f"""SELECT id FROM (
                SELECT id, start_ms, start_ms // {SLOT_MS} IN {integers_sql("$1")} AS is_near FROM book.record
                WHERE {_near_sql(legs)} AND partner = $2 AND is_ours <> $3 AND link_number <> $4 AND standing IS NULL
            ) WHERE is_near OR start_ms // {DAY_MS} IN {integers_sql("$5")}
            QUALIFY is_near
                OR row_number() OVER (PARTITION BY is_near ORDER BY abs(start_ms - $6)) <= {OTHER_KEYS_MAX}"""
        values = [
            join_integers(_slots_near(legs, tolerance_ms)),
            legs[0].partner,
            is_ours,
            number,
            days,
            legs[0].start_ms,
        ]
        found.update(row[0] for row in db.execute(query, values).fetchall())
    return _read(db, found)


def _slots_near(legs: Sequence[CallLeg], tolerance_ms: int) -> set[int]:
    """Return the slots of time in which the other carrier's records of some calls may begin."""
    reach = range(-(tolerance_ms + MINUTE_MS) // SLOT_MS, (tolerance_ms + MINUTE_MS) // SLOT_MS + 2)
    return {slot + step for slot in {leg.start_ms // SLOT_MS for leg in legs} for step in reach}


def _near_sql(fresh: Sequence[CallLeg]) -> str:
    """Return the condition for records that may share a hash with new ones: each day has its own key for hashes."""
    starts = [leg.start_ms for leg in fresh]
    return f"start_ms BETWEEN {min(starts) - DAY_MS} AND {max(starts) + DAY_MS}"


def _read(db: DuckDBPyConnection, ids: Collection[int]) -> list[CallLeg]:
    if not ids:
        return []
    query = f"SELECT {_COLUMNS} FROM book.record WHERE {_has_id_sql(ids)} ORDER BY id"
    return [CallLeg(*row) for row in db.execute(query, [join_integers(ids)]).fetchall()]


def delete_records(db: DuckDBPyConnection, ids: Collection[int]) -> None:
    """Delete open records."""
    if ids:
        db.execute(f"DELETE FROM book.record WHERE {_has_id_sql(ids)}", [join_integers(ids)])


def _has_id_sql(ids: Collection[int]) -> str:
    return f"id BETWEEN {min(ids)} AND {max(ids)} AND id IN {integers_sql('$1')}"
