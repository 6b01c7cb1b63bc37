"""Reads calls from the chain again when an agreement, a rate notice or a correction changes them.

The calls of the affected days are removed, and added again by the same steps as new ones. So the result is that of a
new database. On a private chain, the progress is stored, so that the work continues after a restart. The
legs of own accounts are replaced in one transaction; their decks are applied by ``accounts.repricing``.

Source: docs/settle/partners.md, "Follow the calls".
"""

import re
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import replace
from itertools import chain
from typing import Any, Final, NamedTuple

from ledger.util.time_units import DAY_MS, HOUR_MS
from ledgerd.carrier.billing.legs.bulk_insert import create_table
from ledgerd.carrier.billing.legs.call_database import FOREVER_MS, CallDatabase, DatabaseReader
from ledgerd.carrier.billing.legs.leg_table import PLACE
from ledgerd.carrier.billing.legs.partner_records import RecordToMatch
from ledgerd.carrier.billing.terms.partner_terms import PartnerTerms, TermsChange
from ledgerd.pairs.tolerances import SHIFT_MS_MAX
from ledgerd.rating.periods import Days

EARLY_MS: Final = HOUR_MS
"""A record may be in a block this long before its call began, if the carrier's clock is ahead."""
ADDED_AGENT_DAYS: Final = 35
"""Number of past days whose calls an added agent is asked for."""
ROUTES_KEY: Final = "routes"
BEGUN: Final = "begun: "
"""Precedes the key of a change that only some of its days reflect."""
_LAST_DAY: Final = FOREVER_MS // DAY_MS
_STEP_KEY: Final = re.compile(r"[0-9a-f]{64}|upload .*")
"""The key of a change that a step of a journal makes: terms, a correction, a shift or a deck."""


class KnownNumber(NamedTuple):
    """What the database had about one of our records before it was removed."""

    prefix: str
    direction: str
    trunk: str
    transit_key: int | None
    product: str


class _Window(NamedTuple):
    """The days whose calls with a partner a change affects."""

    partner: str
    first_day: int
    last_day: int
    floor_day: int
    """The first day whose records can be read."""
    height: int
    """Reading begins with this block, or an earlier one."""


def find_unapplied(tables: DatabaseReader, terms: Sequence[PartnerTerms]) -> list[tuple[str, TermsChange]]:
    """Return the changes that the calls in the database do not reflect, each with its partner."""
    applied = tables.fetch_by_partner("FROM book.applied")
    unapplied = []
    for agreement in terms:
        applied_rows = applied.get(agreement.partner, ())
        unapplied += [(agreement.partner, change) for change in agreement.changes if (change.key,) not in applied_rows]
    return unapplied


def forget_lost_steps(tables: CallDatabase, terms: Sequence[PartnerTerms]) -> None:
    """Have each own account read again whose legs reflect a step that its journal lacks, as after a restore."""
    in_journals = set[tuple[str, str]]()
    for agreement in terms:
        in_journals.update((agreement.partner, change.key) for change in agreement.changes)
    applied = {(partner, key.removeprefix(BEGUN)) for partner, key in tables.fetch_rows("FROM book.applied")}
    with_lost_steps = {partner for partner, key in applied - in_journals if _STEP_KEY.fullmatch(key)}
    readable = {agreement.partner for agreement in terms if agreement.schedule is not None}
    for partner in readable & with_lost_steps:
        with tables.transaction():
            tables.db.execute("DELETE FROM book.applied WHERE partner = ?", [partner])


def with_added_agents(
    tables: DatabaseReader, terms: Sequence[PartnerTerms], agents: int, today: int
) -> list[PartnerTerms]:
    """Return the terms with a change for each partner whose calls were never read with this number of agents.

    The change is about the recent days with calls whose called number no agent had: the added agent may have it.
    """
    key = f"{agents} agents"
    applied = set(tables.fetch_rows("FROM book.applied"))
    partners = {agreement.partner for agreement in terms if (agreement.partner, key) not in applied}
    if not partners or not agents:
        return list(terms)
    query = f"""SELECT partner, min(start_ms) // {DAY_MS}, max(start_ms) // {DAY_MS} FROM book.call_row
        WHERE start_ms >= ? AND record_ours IS NOT NULL AND prefix IS NULL GROUP BY partner"""
    rows = tables.fetch_rows(query, [(today - ADDED_AGENT_DAYS) * DAY_MS])
    days_without_numbers = {partner: (first_day, last_day) for partner, first_day, last_day in rows}
    height = tables.read_position().height
    changes = {}
    for partner in partners:
        # A partner without such calls gets a change of no days, so that it is noted as applied.
        first_day, last_day = days_without_numbers.get(partner, (_LAST_DAY, 0))
        changes[partner] = TermsChange(key, first_day, last_day, height, is_rate=False)
    return _with_changes(terms, changes)


def with_routes_fixed(tables: DatabaseReader, terms: Sequence[PartnerTerms]) -> list[PartnerTerms]:
    """Return the terms with a change that has all calls read once, so that the agents store their routes.

    The direction of a call may be stored only in this database.
    """
    change = TermsChange(ROUTES_KEY, 0, None, tables.read_position().height, is_rate=False)
    return _with_changes(terms, {agreement.partner: change for agreement in terms})


def _with_changes(terms: Sequence[PartnerTerms], changes: Mapping[str, TermsChange]) -> list[PartnerTerms]:
    """Return the terms with each partner's change added to its latest agreement."""
    latest = {agreement.partner: agreement for agreement in terms}
    changed = []
    for agreement in terms:
        if agreement.partner in changes and agreement is latest[agreement.partner]:
            changed.append(replace(agreement, changes=[*agreement.changes, changes[agreement.partner]]))
        else:
            changed.append(agreement)
    return changed


def start_rereading(
    tables: CallDatabase,
    terms: Sequence[PartnerTerms],
    first_key_days: Mapping[str, int],
    height_since: Callable[[int], int],
    check_block: Callable[[int], None],
    *,
    moved: Collection[str] = (),
) -> None:
    """Remove the calls that new changes affect, and note that they have to be read again.

    first_key_days: for each partner, the first day whose records can be read. Earlier calls stay as they are.
    height_since: returns the first block at or after a time.
    check_block: raises an error if the node does not have the blocks from a height on. Nothing is removed then.
    moved: the partners with calls from a former chain, which precede even the first block.
    """
    changes = find_unapplied(tables, terms)
    position = tables.read_position()
    if not changes:
        return
    windows = []
    for partner, change in changes:
        floor_day = first_key_days.get(partner, _LAST_DAY)
        first_day = max(change.first_day, floor_day)
        last_day = _LAST_DAY if change.last_day is None else change.last_day
        has_read_calls = position.height > 0 and first_day * DAY_MS <= position.time_ms + EARLY_MS
        if first_day <= last_day and (has_read_calls or partner in moved):
            height = change.height if change.is_in_block else position.height
            windows.append(_Window(partner, first_day, last_day, floor_day, height))
    heights = [window.height for window in windows]
    if windows and tables.has_legs:
        # Before anything is written, because this may be a part of a longer transaction.
        first_ms = min(window.first_day for window in windows) * DAY_MS
        first_height = min(height_since(first_ms - EARLY_MS), *heights)
        check_block(max(first_height, 1))
    changed_partners = {partner for partner, _ in changes}
    with tables.transaction():
        _store_calendars(tables, [agreement for agreement in terms if agreement.partner in changed_partners])
        for partner, change in changes:
            tables.db.execute("INSERT INTO book.applied VALUES (?, ?)", [partner, change.key])
        for window in windows:
            _remove_window(tables, window)
        if windows:
            # A call that was shifted to a later time may be in a block before that time.
            shifts = chain.from_iterable(agreement.shifts for agreement in terms)
            shift_ms = max([0, *(shift.shift_ms for shift in shifts)])
            first_height = _restart(tables, heights, height_since, shift_ms)
            check_block(first_height)


def _remove_window(tables: CallDatabase, window: _Window) -> None:
    _reopen_days(tables, window.partner, window.first_day, window.last_day)
    if tables.has_legs:
        _remove_legs(tables, window.partner, window.first_day, window.last_day)
    else:
        _remove_calls(tables, window)
    query = "DELETE FROM book.quality WHERE partner = ? AND day BETWEEN ? AND ?"
    tables.db.execute(query, [window.partner, window.first_day, window.last_day])


def remove_days(tables: CallDatabase, partner: str, days: Days) -> None:
    """Remove the legs of some days in the present transaction, which must add them again and finish rereading."""
    _remove_window(tables, _Window(partner, *days, floor_day=0, height=0))
    mark_outdated(tables)


def mark_outdated(tables: CallDatabase) -> None:
    """Have readers wait, as they do while calls are read again, until ``finish_rereading``."""
    with tables.transaction():
        tables.db.execute("UPDATE book.about SET reread_height = coalesce(reread_height, height + 1)")


def _store_calendars(tables: CallDatabase, terms: Sequence[PartnerTerms]) -> None:
    """Store the time zones of all agreements with some partners."""
    query = "SELECT partner, first_day, zone FROM book.calendar WHERE list_contains(?, partner)"
    partners = sorted({agreement.partner for agreement in terms})
    zones_before = set(tables.db.execute(query, [partners]).fetchall())
    tables.db.execute("DELETE FROM book.calendar WHERE list_contains(?, partner)", [partners])
    for agreement in terms:
        zone = "UTC" if agreement.billing is None else agreement.billing.zone
        row = [agreement.partner, agreement.agreement, agreement.first_day, zone]
        tables.db.execute("INSERT INTO book.calendar VALUES (?, ?, ?, ?)", row)
    zones_after = set(tables.db.execute(query, [partners]).fetchall())
    # Stored sums are by billing day, which another time zone moves.
    for partner, first_day, _ in zones_before ^ zones_after:
        _reopen_days(tables, partner, first_day, _LAST_DAY)


def _reopen_days(tables: CallDatabase, partner: str, first_day: int, last_day: int) -> None:
    """Reopen the days that may have a call with a record of a period."""
    margin = SHIFT_MS_MAX // DAY_MS + 1
    days = [day for day in tables.closed_days(partner) if first_day - margin <= day <= last_day + margin]
    tables.reopen_days({(partner, day) for day in days})


def _remove_legs(tables: CallDatabase, partner: str, first_day: int, last_day: int) -> None:
    """Remove the legs of an own account that began on some days."""
    span = [partner, first_day * DAY_MS, (last_day + 1) * DAY_MS - 1]
    chosen = "FROM book.leg WHERE partner = ? AND start_ms BETWEEN ? AND ?"
    # The digits are kept, because the vault may have erased a number since.
    known = f"partner, {PLACE}, start_ms, prefix, direction, trunk, transit_key, product"
    tables.db.execute(f"INSERT INTO book.known_number SELECT {known} {chosen} AND prefix IS NOT NULL", span)
    tables.db.execute(f"DELETE {chosen}", span)
    tables.db.execute("INSERT INTO book.reread VALUES (?, ?, ?, ?, ?)", [*span, first_day, last_day])


def _remove_calls(tables: CallDatabase, window: _Window) -> None:
    """Remove the calls with a partner on a chain of which a record began in a window."""
    from_ms = window.first_day * DAY_MS
    until_ms = (window.last_day + 1) * DAY_MS
    parameters = {"partner": window.partner}
    in_window = f"BETWEEN {from_ms} AND {until_ms - 1}"
    their_start = "start_ms + coalesce(shift_ms, 0)"
    is_near = f"start_ms BETWEEN {from_ms - SHIFT_MS_MAX} AND {until_ms + SHIFT_MS_MAX}"
    is_readable = f"least(start_ms, {their_start}) >= {window.floor_day * DAY_MS}"
    # Pairs of which only one record is in the window are removed whole, or kept whole if the other cannot be read.
    tables.db.execute(
        f"""CREATE OR REPLACE TEMP TABLE edge AS
        SELECT unnest([record_ours, record_theirs]) AS place, unnest([start_ms, {their_start}]) AS record_ms,
            {is_readable} AS is_removed
        FROM book.settled
        WHERE partner = $partner AND {is_near} AND (start_ms {in_window}) <> ({their_start} {in_window})""",
        parameters,
    )

    def is_removed(place: str) -> str:
        return f"""partner = $partner AND {is_near} AND ({place} IN (SELECT place FROM edge WHERE is_removed)
            OR (start_ms {in_window} AND {place} NOT IN (SELECT place FROM edge)))"""

    is_removed_pair = is_removed("coalesce(record_ours, record_theirs)")
    is_removed_record = is_removed("place")
    for query in (
        # The digits are kept, because the vault may have erased a number since.
        f"""INSERT INTO book.known_number SELECT partner, record_ours, start_ms, prefix, direction, trunk, transit_key,
            product FROM book.settled WHERE {is_removed_pair} AND prefix IS NOT NULL""",
        f"""INSERT INTO book.known_number SELECT partner, place, start_ms, prefix, direction, trunk, transit_key,
            product FROM book.record WHERE {is_removed_record} AND prefix IS NOT NULL""",
        f"DELETE FROM book.settled WHERE {is_removed_pair}",
        f"DELETE FROM book.record WHERE {is_removed_record}",
        f"DELETE FROM book.seen WHERE {is_removed_record}",
        f"""INSERT INTO book.reread SELECT $partner, least(min(record_ms), {from_ms}),
            greatest(max(record_ms), {until_ms - 1}), {window.first_day}, {window.last_day}
            FROM edge WHERE is_removed""",
    ):
        tables.db.execute(query, parameters)


def _restart(tables: CallDatabase, heights: Sequence[int], height_since: Callable[[int], int], shift_ms: int) -> int:
    """Begin with the first block that may have a removed record, or one of ``heights``, and return its height.

    An agreement's own block is included, because an upgraded database may have none of the events since then.
    """
    tables.db.execute("""DELETE FROM book.unmatched
        WHERE EXISTS (FROM book.reread WHERE day BETWEEN first_day AND last_day)""")
    query = "SELECT min(from_ms), min(reread_height) FROM book.reread, book.about"
    ((from_ms, unfinished_height),) = tables.db.execute(query).fetchall()
    candidates = [height_since(from_ms - EARLY_MS - shift_ms), *heights]
    if unfinished_height:
        candidates.append(unfinished_height)
    first_height = max(min(candidates), 1)
    tables.db.execute("UPDATE book.about SET reread_height = ?", [first_height])
    return first_height


def reread_height(tables: DatabaseReader) -> int | None:
    """Return the next block to read again; None if there is nothing to read again."""
    ((height,),) = tables.fetch_cached("SELECT reread_height FROM book.about")
    return None if height is None else int(height)


def days_to_reread(tables: DatabaseReader) -> dict[str, tuple[int, int]]:
    """Return by partner the first and the last day whose calls are being read again."""
    rows = tables.fetch_rows("SELECT partner, min(first_day), max(last_day) FROM book.reread GROUP BY partner")
    return {partner: (first, last) for partner, first, last in rows}


def finish_rereading(tables: CallDatabase) -> None:
    """Note that all removed calls were read again."""
    with tables.transaction():
        tables.db.execute("""DELETE FROM book.reread; DELETE FROM book.known_number;
            UPDATE book.about SET reread_height = NULL""")


def select_for_rereading(tables: CallDatabase, records: Sequence[RecordToMatch]) -> list[RecordToMatch]:
    """Return those records of earlier blocks that the database lacks."""
    rows = tables.fetch_rows("FROM book.reread")
    removed_days = [(partner, range(first_day, last_day + 1)) for partner, _, _, first_day, last_day in rows]
    # These reach beyond the days if a pair of records lay across their edge.
    removed_times = [(partner, range(from_ms, last_ms + 1)) for partner, from_ms, last_ms, _, _ in rows]
    selected = []
    for record in records:
        day = record.start_ms // DAY_MS
        # The records without a partner were removed with the days of any partner.
        if any(record.partner in {"", partner} and day in days for partner, days in removed_days):
            selected.append(record)
        elif any(record.partner == partner and record.start_ms in times_ms for partner, times_ms in removed_times):
            # The quality of other days was not removed, and already has this call.
            selected.append(record._replace(is_in_quality=True))
    with_partner = [record for record in selected if record.partner]
    seen = set(join_records(tables, "seen", with_partner))
    return [record for record in selected if (record.partner, record.place) not in seen]


def find_known_numbers(tables: CallDatabase, records: Sequence[RecordToMatch]) -> dict[tuple[str, str], KnownNumber]:
    """Return what was known about records before they were removed, by partner and place."""
    columns = ", prefix, direction, coalesce(trunk, ''), transit_key, coalesce(product, '')"
    rows = join_records(tables, "known_number", records, columns)
    return {(partner, place): KnownNumber(*known) for partner, place, *known in rows}


def join_records(
    tables: CallDatabase, table: str, records: Sequence[RecordToMatch], more: str = ""
) -> list[tuple[Any, ...]]:
    """Return partner, place and ``more`` columns of the rows that a table has for some records."""
    if not records:
        return []
    wanted = [{"partner": record.partner, "place": record.place} for record in records]
    create_table(tables.db, "wanted", {"partner": "VARCHAR", "place": "VARCHAR"}, wanted)
    starts = [record.start_ms for record in records]
    # A row may be from before a shift, or from before one that went the other way.
    margin_ms = 2 * SHIFT_MS_MAX if any(record.shift_ms is not None for record in records) else 0
    return tables.db.execute(
        f"""SELECT partner, place{more} FROM book.{table} SEMI JOIN wanted USING (partner, place)
        WHERE start_ms BETWEEN ? AND ?""",
        [min(starts) - margin_ms, max(starts) + margin_ms],
    ).fetchall()
