"""Selects our records whose calls no agreed statement has billed, and converts them for a successor chain.

Two carriers bill each other from the call records on a chain that they share. If that chain halts for good, they close
it and start a *successor*, on which the unbilled calls must be recorded again. This module only reads; ``carry_over``
submits the results.

Terms:

- A day is *open* until a statement (the bill for a period) that both carriers have agreed covers it.
- A record is *final* if it is in a final block, and *waiting* if its transaction never became final.
- A record's *place* is ``TX_ID/INDEX``: its transaction, and its position in that transaction.
- A *route* names the partner, direction, trunk and product under which a call is billed.
- A *partner reference*, or *link*, lets the partner find our record of a call. It is made with a shared secret, so it
  must be made again with that of the successor.
- The *private part* has the fields that stay off the chain, such as the phone numbers. The record has a salted hash of
  them, its ``party_commitment``.

Steps:

1. ``select_records`` divides our records in the settlement database into those to carry over and those that stay.
2. ``RecordConverter.convert`` reads the selected records from the closed chain, the waiting ones first.
3. Each gets a new partner reference, and becomes a document for ``POST /v1/records``.

Example. January's statement is agreed, the chain halts on 10 February, and we close it on the 20th. January's records
stay. The final records of 1 to 10 February and the waiting ones of 10 to 20 February are carried over.

Invariants: the two chains together bill each call exactly once, and the partner sees no call with another carrier.

Tests: tests/ledgerd/carrier/upkeep/leaving/test_carry_over.py and
tests/integration/carrier/upkeep/leaving/test_lost_quorum.py.

Source: docs/operate/leaving.md, "What is carried over".
"""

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
from ledgerd.carrier.billing.statements.account_state import AccountState
from ledgerd.carrier.upkeep.leaving.closed_chain import ClosedChain
from ledgerd.carrier.upkeep.leaving.unfinal_records import IndexedRecord, UnfinalRecords, indexed_records
from ledgerd.records.partners.day_keys import key_of_day
from ledgerd.records.partners.partner_references import announcement_id
from ledgerd.records.sensitive_calls import is_reduced
from ledgerd.records.vault.private_parts import PrivateView

BATCH_ROWS: Final = 10_000


@dataclass(slots=True)
class Selection:
    """The records of our calls with one partner, divided into those to carry over and those that stay.

    Attributes:
        positions: The positions of the records to carry over, by transaction ID.
        staying: The positions of the other records, by transaction ID.
        routes: The route under which each selected record was settled, by transaction ID and position.
        times_ms: The start of each quarter of an hour in which a selected call began, by our clock.
        only_theirs: The number of answered calls on the selected days that only the partner has recorded.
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
    # In every time zone, midnight falls on a quarter of an hour, so one look-up serves all calls of a quarter.
    day_by_quarter = dict[int, int]()
    # The database of a closed chain is not upgraded, and may lack this column.
    has_products = any(name == "product" for name, *_ in account.tables.fetch_rows("DESCRIBE book.call_row"))
    query = f"""SELECT record_ours, outcome, billed_ms // {QUARTER_HOUR_MS}, start_ms // {QUARTER_HOUR_MS},
            seconds_theirs, direction, coalesce(trunk, ''), {"product" if has_products else "NULL"}
        FROM book.call_row WHERE partner = ?"""  # noqa: S608 - constants only
    with account.tables.cursor() as cursor:
        cursor.execute(query, [account.partner])
        while rows := cursor.fetchmany(BATCH_ROWS):
            for place, outcome, billed_quarter, start_quarter, seconds_theirs, direction, trunk, product in rows:
                if billed_quarter not in day_by_quarter:
                    day_by_quarter[billed_quarter] = account.calendar.day_of(billed_quarter * QUARTER_HOUR_MS)
                day = day_by_quarter[billed_quarter]
                is_open = outcome != "duplicate" and day >= first_day and day not in books.closed_by
                if place is None:
                    # Only the partner has a record of this call.
                    if is_open and seconds_theirs:
                        selection.only_theirs += 1
                    continue
                tx_id, _, index = place.partition("/")
                if is_open:
                    selection.positions[tx_id].append(int(index))
                    selection.routes[tx_id][int(index)] = _route_json(account.partner, direction, trunk, product)
                    selection.times_ms.add(start_quarter * QUARTER_HOUR_MS)
                else:
                    selection.staying[tx_id].append(int(index))
    return selection


@lru_cache(maxsize=1_024)
def _route_json(partner: str, direction: str, trunk: str, product: str | None) -> dict[str, str]:
    """Return a route as ``POST /v1/records`` takes it. Many records share the result, so do not change it."""
    route = {"partner": partner, "direction": direction, "trunk": trunk.removeprefix(ASSUMED_MARK).strip()}
    return route | {"product": product} if product else route


@dataclass(frozen=True, slots=True)
class CarriedRecord:
    """A record as it is submitted to the successor."""

    place: str
    """The record's place on the closed chain, as ``TX_ID/INDEX``."""
    setup_ms: int
    document: dict[str, Any]
    """The record with its private part and its route, ready to be sent as JSON."""


class RecordConverter:
    """Converts the selected records of a closed chain for its successor.

    Attributes:
        counts: How many converted records were ``final``, and how many ``waiting``. ``erased`` counts those of either
            kind that are carried over without their private part.
    """

    def __init__(self, chain: ClosedChain, partner: str, links: Sequence[ReferenceSecret]) -> None:
        """Prepare to convert records. ``links`` are the successor's secrets for partner references."""
        self.counts = Counter[str]()
        self._chain = chain
        self._links = links
        self._partner = partner

    def convert(self, selection: Selection, first_day: int) -> Iterator[CarriedRecord]:
        """Yield the selected records. Raises LedgerError.

        If the chain has only one partner, also yield the waiting records from ``first_day`` on that are linked to no
        partner. On a larger chain, those may be calls with others, which this partner must not see.
        """
        takes_unlinked = len(self._chain.partners) == 1
        remaining = dict(selection.positions)
        unfinal = UnfinalRecords(self._chain.node.engine.index.find)
        for transaction in self._chain.unfinal_transactions():
            tx_id = tx_id_of(transaction.envelope).hex()
            linked = set(remaining.pop(tx_id, ()))
            staying = set(selection.staying.get(tx_id, ()))
            for item in unfinal.pick(transaction):
                is_linked = item.position in linked
                is_open = item.position not in staying and item.record.setup_ms >= first_day * DAY_MS
                if is_linked or (takes_unlinked and is_open):
                    self.counts["waiting"] += 1
                    yield self._convert(tx_id, item, selection.routes[tx_id][item.position] if is_linked else None)

        # The selected transactions that were not among the waiting ones are final.
        for tx_id, positions in remaining.items():
            raw = self._chain.node.store.body(bytes.fromhex(tx_id))
            if raw is None:
                raise StoreDamaged("a final transaction is missing", where=tx_id)
            records = indexed_records(decode(raw, Transaction))
            self.counts["final"] += len(positions)
            for position in positions:
                yield self._convert(tx_id, records[position], selection.routes[tx_id][position])

    def _convert(self, tx_id: str, item: IndexedRecord, route: dict[str, str] | None) -> CarriedRecord:
        """Return a record for the successor. ``route`` is None if the record is linked to no partner."""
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
        call = _as_referenced_call(record, view)
        secret = secret_for_references(self._links, self._partner, day)
        assert secret is not None
        key = key_of_day(secret, day)
        (link,) = make_references(key, [(item.key, record.setup_ms)], compute_reference_tokens(key, [call]))
        if isinstance(record, LinkedRecord):
            return msgspec.structs.replace(record, link=link)
        # The first field is the version. Version 2 has the same fields as version 1, followed by the link.
        values: list[Any] = [*msgspec.structs.astuple(record)[1:], link]
        return LinkedRecord(2, *values)


def _as_referenced_call(record: CallRecord, view: PrivateView | None) -> ReferencedCall:
    """Return the facts from which a partner reference is computed. Erased fields count as empty."""
    fields = {name: salted.value for name, salted in view.fields.items()} if view is not None else {}
    caller, callee, call_id, raw = (
        fields.get(name, b"").decode("utf-8", "surrogateescape") for name in ("caller", "callee", "call_id", "raw")
    )
    is_caller_known = "caller" in fields and not is_reduced(fields.get("raw", b""))
    origin = caller_prefix(caller) if is_caller_known else UNKNOWN_ORIGIN
    international_callee = callee if callee.startswith("+") else ""
    return ReferencedCall(record.setup_ms, call_id, international_callee, announcement_id(raw), origin)


def _private_json(view: PrivateView | None) -> dict[str, dict[str, str]] | None:
    """Return a private part as ``POST /v1/records`` takes it; None if a field is erased or is not UTF-8."""
    if view is None or view.erased:
        return None
    try:
        return {
            name: {"salt": salted.salt.hex(), "value": salted.value.decode()} for name, salted in view.fields.items()
        }
    except UnicodeDecodeError:
        return None
