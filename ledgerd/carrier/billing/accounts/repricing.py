"""Prices the legs of an own account again after one of its decks has changed, a few days in each commit.

A deck adds no call and removes none, so the account's legs name all records that it can affect, and no other is read.
New calls are added between the commits. Only this account is out of date until the last one.

Source: docs/adr/0061.
"""

import time
from collections import deque
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import batched
from typing import Final

from ledger.codec import decode
from ledger.errors import LedgerError, StoreDamaged
from ledger.transaction import Transaction
from ledger.util.time_units import DAY_MS
from ledgerd.base.runtime.failed_jobs import FailedJobs
from ledgerd.base.runtime.logs import get_log
from ledgerd.base.tables.sql import render_sql
from ledgerd.carrier.billing.accounts.block_steps import STEP_RECORDS
from ledgerd.carrier.billing.formats.account_parts import SHIFT_DAYS
from ledgerd.carrier.billing.journal.own_journal import Move
from ledgerd.carrier.billing.legs.call_database import CallDatabase
from ledgerd.carrier.billing.legs.partner_records import RecordsToMatchReader, RecordToMatch
from ledgerd.carrier.billing.legs.rereading import BEGUN, find_unapplied, finish_rereading, remove_days
from ledgerd.carrier.billing.legs.writer import LegWriter
from ledgerd.carrier.billing.sums.call_sums import REACH_DAYS
from ledgerd.carrier.billing.terms.partner_terms import PartnerTerms, TermsChange
from ledgerd.rating.periods import Days, split_days
from ledgerd.remote import Client

TURN_S: Final = 5.0
"""After this time, no further commit begins before new calls have been added."""
REST_S: Final = 5.0
"""The pause after a turn during which a page or a closing waited for new calls. These read an account several times."""
RETRY_DELAY_S: Final = 10.0
_STATUSES_PER_REQUEST: Final = 64
_LEGS_BY_DAY: Final = render_sql(
    t"SELECT start_ms // {DAY_MS}, count(*) FROM book.leg WHERE partner = ? AND start_ms >= ? GROUP BY 1"
)
_LEGS_BY_TRANSACTION: Final = """SELECT tx, list(index ORDER BY index), max(found_ms) FROM book.leg
    WHERE partner = ? AND start_ms >= ? AND start_ms < ? GROUP BY tx ORDER BY min(found_ms), min(id)"""


@dataclass(slots=True)
class _Plan:
    """What is left to do for one account."""

    keys: frozenset[str]
    """Of the changes that it applies."""
    parts: deque[Days]
    """The days of each remaining commit."""
    retry_s: float = 0.0
    """When to continue after a failed commit; 0 if the last one succeeded."""


class Repricer:
    """Applies changes of decks. It must be used by the thread that adds records. Methods raise LedgerError."""

    def __init__(self, tables: CallDatabase, writer: LegWriter, failed_jobs: FailedJobs) -> None:
        self._failed_jobs = failed_jobs
        self._tables = tables
        self._writer = writer
        self._plans: dict[str, _Plan] = {}
        self._moves: Mapping[str, Move] = {}
        self._rest_until_s = 0.0
        self.has_new_plan = False
        """Whether a deck has changed since the last turn."""

    @property
    def is_busy(self) -> bool:
        """Whether a deck is being applied, and its last commit has not failed. Any thread can ask."""
        return any(not plan.retry_s for plan in self._plans.values())

    @property
    def is_due(self) -> bool:
        """Whether it is time for ``take_turn``."""
        return self._next_partner() is not None and time.monotonic() >= self._rest_until_s

    def _next_partner(self) -> str | None:
        return next((partner for partner, plan in self._plans.items() if plan.retry_s <= time.monotonic()), None)

    def plan(self, terms: Sequence[PartnerTerms], first_days: Mapping[str, int], moves: Mapping[str, Move]) -> None:
        """Take on the accounts in which only decks have changed.

        first_days: by partner, the first day whose records can be read.
        """
        self._moves = moves
        unapplied: dict[str, list[TermsChange]] = {}
        for partner, change in find_unapplied(self._tables, terms):
            unapplied.setdefault(partner, []).append(change)
        plans = {}
        for partner, changes in unapplied.items():
            first_day = max(min(change.first_day for change in changes), first_days.get(partner, 0))
            if all(change.is_deck for change in changes) and self._has_all_legs(partner, first_day):
                plans[partner] = self._plan_account(partner, frozenset(change.key for change in changes), first_day)
        for partner in self._plans.keys() - plans.keys():
            self._failed_jobs.clear(_job_of(partner))
        self._plans = plans

    def without_planned(self, terms: Sequence[PartnerTerms]) -> list[PartnerTerms]:
        """Return terms without the changes that ``take_turn`` will apply."""
        planned = {(partner, key) for partner, plan in self._plans.items() for key in plan.keys}
        return [
            replace(each, changes=[change for change in each.changes if (each.partner, change.key) not in planned])
            for each in terms
        ]

    def _has_all_legs(self, partner: str, first_day: int) -> bool:
        """Return whether each call from a day on has a leg, and a record on this chain."""
        move = self._moves.get(partner)
        if move is not None and first_day <= move.time_ms // DAY_MS + SHIFT_DAYS:
            return False
        # Replacing the legs of a day also reopens the days around it.
        query = "SELECT 1 FROM book.dropped_day WHERE partner = ? AND day >= ? LIMIT 1"
        return not self._tables.fetch_rows(query, [partner, first_day - REACH_DAYS])

    def _plan_account(self, partner: str, keys: frozenset[str], first_day: int) -> _Plan:
        begun = self._plans.get(partner)
        if begun is not None and begun.keys == keys:
            return begun
        self.has_new_plan = True
        # Legs that are added from now on have the new prices.
        legs_by_day = dict(self._tables.fetch_rows(_LEGS_BY_DAY, [partner, first_day * DAY_MS]))
        return _Plan(keys, deque(split_days(legs_by_day, STEP_RECORDS)))

    def take_turn(self, client: Client, reader: RecordsToMatchReader) -> None:
        """Make one commit or more. Accounts alternate, so that a small one does not wait for a large one."""
        self.has_new_plan = False
        deadline_s = time.monotonic() + TURN_S
        while (partner := self._next_partner()) is not None:
            plan = self._plans[partner]
            try:
                with self._tables.transaction():
                    self._note_progress(partner, plan)
                    if plan.parts:
                        self._replace_legs(client, reader, partner, plan.parts[0])
            except LedgerError as error:
                # This account stays out of date, which must not keep new calls from the others.
                get_log("ledger-settle").warning("settlement: reading calls failed", error=error.sentence())
                plan.retry_s = time.monotonic() + RETRY_DELAY_S
                self._failed_jobs.fail(_job_of(partner), error)
                return
            self._failed_jobs.clear(_job_of(partner))
            plans = {name: other for name, other in self._plans.items() if name != partner}
            if len(plan.parts) > 1:
                plan.parts.popleft()
                plans[partner] = replace(plan, retry_s=0.0)
            # It is replaced at once, because other threads read it.
            self._plans = plans
            if time.monotonic() >= deadline_s:
                if self._tables.awaited.is_set():
                    self._rest_until_s = time.monotonic() + REST_S
                return

    def _note_progress(self, partner: str, plan: _Plan) -> None:
        """Mark the changes as applied in the last commit. After a crash before it, all days are priced again."""
        begun = [BEGUN + key for key in plan.keys]
        db = self._tables.db
        db.execute("DELETE FROM book.applied WHERE partner = ? AND list_contains(?, key)", [partner, begun])
        keys = begun if len(plan.parts) > 1 else list(plan.keys)
        db.execute("INSERT INTO book.applied SELECT ?, unnest(?)", [partner, keys])

    def _replace_legs(self, client: Client, reader: RecordsToMatchReader, partner: str, days: Days) -> None:
        first_day, last_day = days
        rows = self._tables.fetch_rows(_LEGS_BY_TRANSACTION, [partner, first_day * DAY_MS, (last_day + 1) * DAY_MS])
        heights = dict(_read_heights(client, [tx_id for tx_id, _, _ in rows]))
        offset = self._moves[partner].height if partner in self._moves else 0
        remove_days(self._tables, partner, days)
        records: list[RecordToMatch] = []
        for position, (tx_id, indexes, found_ms) in enumerate(rows, 1):
            transaction = _read_transaction(client, tx_id)
            # A record that has a leg is not void. It may have a second one, in another partner's account.
            read = reader.read_transaction(transaction, b"", heights[tx_id] + offset, indexes)
            records += (record for record in read if record.partner == partner)
            if len(records) >= STEP_RECORDS or position == len(rows):
                self._writer.add_records_again(records, heights[tx_id], found_ms)
                records = []
        finish_rereading(self._tables)


def _read_heights(client: Client, tx_ids: Sequence[str]) -> Iterator[tuple[str, int]]:
    """Yield each transaction with the height of its block."""
    for batch in batched(tx_ids, _STATUSES_PER_REQUEST, strict=False):
        wanted = ",".join(batch)
        for status in client.get(f"/v1/promises?tx_ids={wanted}")["promises"]:
            if status["state"] != "final":
                what = "the node is missing a transaction that the service has already read"
                raise StoreDamaged(what, where=client.url, actual=status["tx_id"])
            yield status["tx_id"], status["height"]


def _read_transaction(client: Client, tx_id: str) -> Transaction:
    with client.stream_body(f"/v1/transactions/{tx_id}", accept="application/msgpack") as pieces:
        return decode(b"".join(pieces), Transaction)


def _job_of(partner: str) -> str:
    return f"applying the rate deck of {partner}"
