"""Selects our records whose calls no agreed statement has billed, and records them again on a successor chain.

Source: docs/operate/leaving.md, "What is carried over".
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Any, Final

import msgspec

from ledger.cdr import CallRecord, LinkedRecord
from ledger.codec import decode
from ledger.commitment import party_commitment
from ledger.errors import StoreDamaged
from ledger.partner_references import (
    UNKNOWN_ORIGIN,
    ReferencedCall,
    ReferenceSecret,
    caller_prefix,
    compute_reference_tokens,
    make_references,
    secret_for_references,
)
from ledger.readable_json import to_readable
from ledger.transaction import Transaction, tx_id_of
from ledger.util.time_units import DAY_MS, QUARTER_HOUR_MS
from ledgerd.carrier.billing.legs.called_numbers import ASSUMED_MARK
from ledgerd.carrier.billing.postings.books import Books
from ledgerd.carrier.leaving.closed_chain import ClosedChain
from ledgerd.carrier.leaving.unfinal_records import IndexedRecord, UnfinalRecords, indexed_records
from ledgerd.carrier.statements.account_state import AccountState
from ledgerd.intake.cdr.day_keys import key_of_day
from ledgerd.intake.cdr.partner_references import announcement_id
from ledgerd.intake.cdr.sensitive_calls import is_reduced
from ledgerd.intake.vault.private_parts import PrivateView

BATCH_ROWS: Final = 10_000


@dataclass(slots=True)
class Selection:
    """The records to carry over.

    Attributes:
        positions: by transaction, the indexes of records of calls with the partner that are to be billed.
        staying: the same for our other records of calls with the partner.
        times_ms: the quarters of an hour in which the selected calls began, by our clock.
        routes: the route of each record in ``positions``, as it was settled.
        only_theirs: how many answered calls of the same periods only the partner has recorded.
    """

    positions: dict[str, list[int]] = field(default_factory=lambda: defaultdict(list))
    staying: dict[str, list[int]] = field(default_factory=lambda: defaultdict(list))
    routes: dict[str, dict[int, dict[str, str]]] = field(default_factory=lambda: defaultdict(dict))
    times_ms: set[int] = field(default_factory=set)
    only_theirs: int = 0

    @property
    def days(self) -> set[int]:
        """The days in UTC on which the selected calls began."""
        return {time_ms // DAY_MS for time_ms in self.times_ms}


def select_records(account: AccountState, books: Books, first_day: int) -> Selection:
    """Return the records of calls that belong to an open day from ``first_day`` on.

    A call's day is the one on which a statement would bill it, so both carriers select the same calls even if their
    clocks put one on different sides of midnight.
    """
    selection = Selection()
    day_of = dict[int, int]()
    # The database of a chain that release 1.2.0 closed has no such column.
    has_products = any(name == "product" for name, *_ in account.tables.fetch_rows("DESCRIBE book.call_row"))
    query = f"""SELECT record_ours, outcome, billed_ms // {QUARTER_HOUR_MS}, start_ms // {QUARTER_HOUR_MS},
            seconds_theirs, direction, coalesce(trunk, ''), {"product" if has_products else "NULL"}
        FROM book.call_row WHERE partner = ?"""  # noqa: S608 - constants only
    with account.tables.cursor() as cursor:
        cursor.execute(query, [account.partner])
        while rows := cursor.fetchmany(BATCH_ROWS):
            for place, outcome, quarter, own_quarter, seconds_theirs, direction, trunk, product in rows:
                if quarter not in day_of:
                    day_of[quarter] = account.calendar.day_of(quarter * QUARTER_HOUR_MS)
                day = day_of[quarter]
                is_open = outcome != "duplicate" and day >= first_day and day not in books.closed_by
                if place is None:
                    selection.only_theirs += is_open and bool(seconds_theirs)
                    continue
                tx_id, _, index = place.partition("/")
                if is_open:
                    selection.positions[tx_id].append(int(index))
                    selection.routes[tx_id][int(index)] = _route_json(account.partner, direction, trunk, product)
                    selection.times_ms.add(own_quarter * QUARTER_HOUR_MS)
                else:
                    selection.staying[tx_id].append(int(index))
    return selection


@lru_cache(maxsize=1_024)
def _route_json(partner: str, direction: str, trunk: str, product: str | None) -> dict[str, str]:
    route = {"partner": partner, "direction": direction, "trunk": trunk.removeprefix(ASSUMED_MARK).strip()}
    return route | {"product": product} if product else route


@dataclass(frozen=True, slots=True)
class CarriedRecord:
    """A record as it is submitted to the successor. place: where it is on the closed chain."""

    place: str
    setup_ms: int
    document: dict[str, Any]


class RecordConverter:
    """Converts the selected records of a closed chain for its successor.

    Attributes:
        counts: of the records that were ``final`` or ``waiting``; of these, ``erased`` have lost private fields.
    """

    def __init__(self, chain: ClosedChain, partner: str, links: Sequence[ReferenceSecret]) -> None:
        """links: the successor's keys for partner references."""
        self.counts = Counter[str]()
        self._chain = chain
        self._links = links
        self._partner = partner

    def convert(self, selection: Selection, first_day: int) -> Iterator[CarriedRecord]:
        """Yield the selected records, and on a chain of two the waiting ones without a partner. Raises LedgerError."""
        # On a larger chain, those may be calls with others, which this partner must not see.
        takes_unlinked = len(self._chain.partners) == 1
        left = dict(selection.positions)
        unfinal = UnfinalRecords(self._chain.node.engine.index.find)
        for transaction in self._chain.unfinal_transactions():
            tx_id = tx_id_of(transaction.envelope).hex()
            linked = set(left.pop(tx_id, ()))
            staying = set(selection.staying.get(tx_id, ()))
            for item in unfinal.pick(transaction):
                is_linked = item.position in linked
                is_open = item.position not in staying and item.record.setup_ms >= first_day * DAY_MS
                if is_linked or (takes_unlinked and is_open):
                    self.counts["waiting"] += 1
                    yield self._convert(tx_id, item, selection.routes[tx_id][item.position] if is_linked else None)
        for tx_id, positions in left.items():
            raw = self._chain.node.store.body(bytes.fromhex(tx_id))
            if raw is None:
                raise StoreDamaged("a final transaction is missing", where=tx_id)
            records = indexed_records(decode(raw, Transaction))
            self.counts["final"] += len(positions)
            yield from (
                self._convert(tx_id, records[position], selection.routes[tx_id][position]) for position in positions
            )

    def _convert(self, tx_id: str, item: IndexedRecord, route: dict[str, str] | None) -> CarriedRecord:
        """Return a record for the successor. route: None for one that names no partner."""
        view = self._chain.private_view(item.key)
        record = self._with_reference(item, view) if route else item.record
        private = _private_json(view)
        self.counts["erased"] += private is None
        if view is not None and (part := view.part) is not None:
            # A CDR that was resent after a restore has other salts than its record on the chain.
            record = msgspec.structs.replace(record, party_commitment=party_commitment(part))
        document = {"record": to_readable(record), "private": private, "route": route}
        return CarriedRecord(f"{tx_id}/{item.position}", record.setup_ms, document)

    def _with_reference(self, item: IndexedRecord, view: PrivateView | None) -> CallRecord:
        """Return a record with the partner reference that an agent of the successor would have given it."""
        record = item.record
        day = item.record.setup_ms // DAY_MS
        fields = {name: one.value for name, one in view.fields.items()} if view is not None else {}
        caller, callee, call_id, raw = (
            fields.get(name, b"").decode("utf-8", "surrogateescape") for name in ("caller", "callee", "call_id", "raw")
        )
        origin = (
            UNKNOWN_ORIGIN if "caller" not in fields or is_reduced(fields.get("raw", b"")) else caller_prefix(caller)
        )
        call = ReferencedCall(record.setup_ms, call_id, callee * callee.startswith("+"), announcement_id(raw), origin)
        secret = secret_for_references(self._links, self._partner, day)
        assert secret is not None
        key = key_of_day(secret, day)
        (link,) = make_references(key, [(item.key, record.setup_ms)], compute_reference_tokens(key, [call]))
        if isinstance(record, LinkedRecord):
            return msgspec.structs.replace(record, link=link)
        values: list[Any] = [*msgspec.structs.astuple(record)[1:], link]
        return LinkedRecord(2, *values)


def _private_json(view: PrivateView | None) -> dict[str, dict[str, str]] | None:
    """Return a private part as ``POST /v1/records`` takes it; None if a field is erased or is not UTF-8."""
    if view is None or view.erased:
        return None
    try:
        return {name: {"salt": one.salt.hex(), "value": one.value.decode()} for name, one in view.fields.items()}
    except UnicodeDecodeError:
        return None
