"""Stores calls, encrypted, until their trunks are assigned and their partners' chains can take them.

It also counts every routed call under exactly one state, and answered calls by day for the reconciliation.

Three sets of words say what became of a call:

- Its *state* is where it is now. Each call has one, and moves from one count to another when it changes.
- Its *row fate* is what the step that first read it did with it. That step's manifest has it, and it never changes.
- An *outcome* (see ``call_counts``) is a sum by day. Only answered calls count, once for each of their partners.

``RoutedCall.state`` takes the first line that applies::

    state       the call                                     held        row fate     outcome
    unreadable  has become a dead letter                     no          rejected     rejected
    waiting     waits for a chain or an agreement            yes         held         -
    repeated    is a repeat, and went to no further partner  if is_open  repeated     duplicate
    delivered   has gone to a partner                        if is_open  delivered    delivered
    unassigned  may yet get a partner, and is no attempt     yes         held         -
    other       has no partner                               if is_open  no_partner   own

A repeat is not ``repeated`` if it was already counted as delivered, or if it is open and has gone nowhere yet.

The outcome ``delivered`` is counted with each delivery, whatever the state. The other three are counted once the call
is not held, and only for what was not delivered (``held_count``). The answer of the carrier's chain can override the
row fate (``row_fate``). Deleting a held call that still lacks a delivery moves it to ``expired`` or ``erased``.

Example. An answered call goes from customer A to supplier B, whose chain does not run at first::

    step               sent  waits_for  states                    outcomes
    1. it arrives      A     B          waiting +1                received +1, transit +1, delivered (A) +1
    2. B's chain runs  A B   -          waiting -1, delivered +1  delivered (B) +1

So ``received`` and ``transit`` add up to two sides. After step 1, one is delivered and one is held; after step 2, both
are delivered. In step 2, ``counted_as`` is ``waiting`` and ``counted_for`` has A and B, so nothing is counted twice.

Source: docs/operate/service.md, "Where a call goes".
"""

import sqlite3
from collections import Counter
from collections.abc import Callable, Collection, Hashable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

import msgspec

from ledger.errors import StoreDamaged
from ledger.util.time_units import DAY_MS, QUARTER_HOUR_MS
from ledgerd.agent import call_counts
from ledgerd.agent.building.build_results import PreparedRecord
from ledgerd.agent.building.routed_sides import RoutedSide, SideFate
from ledgerd.agent.call_counts import CallCount, CountChanges, select_call_counts
from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.mediation.routed_calls.manifests import RowFate
from ledgerd.carrier.mediation.routed_calls.open_sides import (
    NUMBER_FORMAT,
    OpenSide,
    OpenSideGroup,
    has_unknown_side,
    keep_open_sides,
    keep_times,
    save_open_sides,
    select_open_sides,
)
from ledgerd.carrier.mediation.routed_calls.router_tables import create_tables
from ledgerd.carrier.mediation.routed_calls.table import HISTORY_MS, HOLD_MS, Delivery, make_slip
from ledgerd.cdr.platforms.parsed_calls import SourceCall
from ledgerd.cdr.trunks.format_evidence import FormatEvidence
from ledgerd.records.partners.call_routes import (
    CallRoute,
    RoutingSlip,
    SideOfCall,
    decode_routes,
    encode_routes,
    talk_seconds,
)
from ledgerd.records.vault.vault import Vault

DELIVERED: Final = "delivered"
WAITING: Final = "waiting"
UNASSIGNED: Final = "unassigned"
OTHER: Final = "other"
UNREADABLE: Final = "unreadable"
REPEATED: Final = "repeated"
STATES: Final = (DELIVERED, WAITING, UNASSIGNED, OTHER, call_counts.EXPIRED, call_counts.ERASED, REPEATED, UNREADABLE)
AMBIGUOUS: Final = "ambiguous"
"""Counted in addition to the states."""
DAMAGED: Final = 0
"""The kind of a held call's document if it cannot be decrypted."""
READ_CALLS: Final = 1_000
SAMPLED_PER_PROBLEM: Final = 20
LONGER_HOLD_MS: Final = HISTORY_MS + DAY_MS - HOLD_MS
"""With HOLD_MS, the record window of the carrier's chain."""

_UNDELIVERED: Final = f"state IN ('{WAITING}', '{UNASSIGNED}')"
_BILLABLE: Final = f"seconds > 0 AND (state = '{UNASSIGNED}' OR number IN (SELECT call FROM open_side))"  # noqa: S608 - a constant
_COLUMNS: Final = "number, name, taken_ms, end_ms, state, sent, waits_for, body, setup_ms, seconds, routes"
_INSERT: Final = """INSERT OR IGNORE INTO held_call
    (state, sent, waits_for, setup_ms, seconds, routes, name, taken_ms, end_ms, body)
    VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?)"""
_UPDATE: Final = """UPDATE held_call SET state = ?, sent = ?, waits_for = ?, setup_ms = ?, seconds = ?, routes = ?
    WHERE number = ?"""
_OUTCOMES: Final = {REPEATED: call_counts.DUPLICATE, UNREADABLE: call_counts.REJECTED}
_ROW_FATES: Final[dict[str, RowFate]] = {
    DELIVERED: "delivered",
    WAITING: "held",
    UNASSIGNED: "held",
    OTHER: "no_partner",
    REPEATED: "repeated",
    UNREADABLE: "rejected",
}
_COUNT: Final = "INSERT INTO routing VALUES (?, ?) ON CONFLICT DO UPDATE SET value = value + excluded.value"

Documents = list[tuple[int, bytes]]
"""The kind and the content of each document of a call."""
_decode: Final = msgspec.msgpack.Decoder(Documents).decode


class PreparedSide(msgspec.Struct, array_like=True, gc=False):
    """One delivery of a new call."""

    chain: str
    slip: RoutingSlip
    record: PreparedRecord | None = None
    """From a worker; None if the chain's agent has to build it."""


@dataclass(slots=True)
class RoutedCall:
    """A call on its way through the router.

    Its fields are of three kinds:

    - Stored while it is held: ``documents``, ``taken_ms``, ``end_ms``, ``sent``, ``waits_for``, ``setup_ms``,
      ``seconds``, ``routes`` and ``open_sides``.
    - Taken from its row, so that ``HeldCalls.save`` counts only what changes: ``number``, ``counted_as`` and
      ``counted_for``.
    - All others describe the present step, and start afresh whenever a held call is read.
    """

    documents: Documents
    taken_ms: int
    end_ms: int
    sent: frozenset[str] = frozenset()
    """The partners whose chains have it. The carrier's own name stands for a delivery without a partner."""
    waits_for: frozenset[str] = frozenset()
    """The partners, or the carrier itself, for which it cannot be delivered yet."""
    is_open: bool = False
    """Whether it is held because assigning a trunk may give it a further partner."""
    is_unreadable: bool = False
    """Whether it has become a dead letter."""
    number: int = 0
    """Its row, if it is held; else 0."""
    counted_as: str = ""
    """The state under which it is counted so far; empty for a new call."""
    setup_ms: int = 0
    """0 until it is routed, and if its stored row lacks it."""
    seconds: int = 0
    """Its duration; 0 if it was not answered."""
    routes: tuple[CallRoute, ...] = ()
    counted_for: frozenset[str] | None = None
    """The partners, sent to or waited for, that it is counted for by day; None if it is not counted by day yet."""
    delivered: list[Delivery] = field(default_factory=list)
    """Its deliveries in this step."""
    call: SourceCall | None = None
    """What its documents say; None until it is routed."""
    bare: SourceCall | None = None
    """As in ``AssembledCall``, if it was joined from several documents."""
    prepared: Sequence[PreparedSide] = ()
    """For each of its deliveries; empty if it is held, repeats an earlier call, or has a number in doubt."""
    sides: dict[tuple[str, str], SideOfCall] = field(default_factory=dict)
    """For the routing slips, by ``CallRoute.side``."""
    open_sides: Sequence[OpenSide] = ()
    parts: Sequence[int] = ()
    """The numbers of the waiting documents that it was joined from in this step."""
    is_repeat: bool = False
    """Whether this CDR, or a copy of it, was passed on before."""
    repeated_for: frozenset[str] = frozenset()
    """The partners that it was passed on to."""
    side_fates: tuple[SideFate, ...] = ()
    """What the carrier's chain did with its sides in this step."""
    delivered_again: tuple[tuple[Delivery, str], ...] = ()
    """Those of these sides, each with its partner, that it had been given before."""
    is_held_twice: bool = False
    """Whether the same documents were already held when it arrived."""

    def describe(self, call: SourceCall, sides: dict[tuple[str, str], SideOfCall]) -> None:
        """Set what its routing slips say of the call."""
        self.call = call
        self.sides = sides
        self.setup_ms = call.setup_ms or call.end_ms
        self.seconds = talk_seconds(call)

    def side_for(self, delivery: Delivery) -> RoutedSide:
        """Return what a chain gets for one of its deliveries."""
        call = self.call
        assert call is not None
        for side in self.prepared:
            if side.slip.account == delivery.account and side.chain == delivery.chain:
                return RoutedSide(self.documents, call, self.bare or call, side.slip, side.record)
        slip = make_slip(call, delivery, self.sides, is_repeat=self.is_repeat)
        return RoutedSide(self.documents, call, self.bare or call, slip)

    def note_fate(self, delivery: Delivery, fate: SideFate) -> None:
        """Note what the carrier's chain did with one of its deliveries."""
        self.side_fates += (fate,)
        if fate is SideFate.KNOWN:
            self.delivered_again += tuple((delivery, partner) for partner in delivery.partners)
        elif self.is_repeat and not delivery.completes_loop:
            # Its first CDR was lost or rejected, or still waits. Only one of the two can be billed.
            self.delivered_again += tuple((delivery, name) for name in delivery.partners if name in self.repeated_for)

    def mark_sent(self, delivery: Delivery) -> None:
        """Note that a chain has the call."""
        self.sent |= frozenset(delivery.partners)
        self.delivered.append(delivery)

    def held_count(self, carrier: str) -> int:
        """Return how often it counts as undelivered: for each partner that it waits for, or once if it has none."""
        awaited_partners = self.waits_for - {carrier}
        if awaited_partners:
            return len(awaited_partners)
        served_partners = self.sent - {carrier}
        return 0 if served_partners else 1

    def state(self, carrier: str) -> str:
        """Return the state to count it under. carrier: the name that stands for calls without a partner."""
        if self.is_unreadable:
            return UNREADABLE
        if self.waits_for:
            return WAITING
        # A held call that was counted as delivered does not become a repeat afterwards.
        is_only_repeat = self.is_repeat and self.sent <= self.repeated_for and self.counted_as != DELIVERED
        # A copy that is held names a trunk that the call's other CDRs lack.
        if is_only_repeat and (self.sent or not self.is_open):
            return REPEATED
        if self.sent - {carrier}:
            return DELIVERED
        is_attempt = self.call is not None and self.call.is_attempt
        return UNASSIGNED if self.is_open and not is_attempt else OTHER

    def row_fate(self, carrier: str) -> RowFate:
        """Return the fate of a new call's row, once its step has delivered it."""
        state = REPEATED if self.is_held_twice else self.state(carrier)
        if SideFate.REJECTED in self.side_fates:
            return "rejected"
        if state in {WAITING, UNASSIGNED} or not self.side_fates:
            return _ROW_FATES[state]

        # The carrier's chain has answered for its sides. The row is a repeat unless something about it was new.
        # An interrupted step may have recorded it, and has no manifest.
        is_resumed = bool(self.repeated_for) and not self.is_repeat
        # Only deliveries to the carrier's chain have a fate, so any further one went to another chain.
        is_new_elsewhere = len(self.delivered) > len(self.side_fates) and state == DELIVERED
        is_newly_recorded = SideFate.RECORDED in self.side_fates
        if not (is_resumed or is_new_elsewhere or is_newly_recorded):
            return "repeated"
        return "delivered" if self.sent - {carrier} else "no_partner"


class WaitingCalls(NamedTuple):
    """The calls that wait for one partner's chain or agreement."""

    calls: int
    oldest_end_ms: int


class _DeletedCall(NamedTuple):
    number: int
    state: str
    setup_ms: int
    seconds: int
    partners: Collection[str]
    """It is counted for each of these, or for an empty name if its trunks are unassigned."""


class HeldGroup(NamedTuple):
    """The answered calls of a quarter of an hour that are held for the same reason."""

    slot_ms: int
    waits_for: str
    """A partner, or the carrier itself; empty if the calls are unassigned."""
    calls: int
    seconds: int


class DailyCounts(NamedTuple):
    """The router's part of the reconciliation."""

    counts: list[CallCount]
    held: list[HeldGroup]
    open_sides: list[OpenSideGroup]


class HeldCalls:
    """The held calls in a vault's database. Methods raise StoreError."""

    def __init__(self, vault: Vault, carrier: str = "") -> None:
        """carrier: the name that stands for calls without a partner."""
        self._vault = vault
        self._carrier = carrier
        create_tables(vault)
        with vault.transaction() as db:
            db.execute("INSERT OR IGNORE INTO routing VALUES ('counted since', ?)", (now_ms(),))
            query = "SELECT value FROM routing WHERE name = 'counted since'"
            self.counted_since_ms: int = db.execute(query).fetchone()[0]

    @staticmethod
    def exist_in(vault: Vault) -> bool:
        """Return whether a router has used the vault."""
        with vault.read_connection() as db:
            return db.execute("SELECT 1 FROM sqlite_master WHERE name = 'held_call'").fetchone() is not None

    def save(
        self, db: sqlite3.Connection, calls: Iterable[RoutedCall], time_ms: int, ambiguous: int = 0
    ) -> CountChanges:
        """Count calls, and hold, update or release each, in the open transaction of ``db``; return the counts."""
        changes = Counter({AMBIGUOUS: ambiguous})
        by_day = CountChanges()
        # ``alike`` has the seconds of each call that ``call`` stands for, including its own.
        for call, alike in _merge_delivered(calls):
            state = call.state(self._carrier)
            is_held = (call.is_open or bool(call.waits_for)) and not call.is_unreadable
            if call.number:
                changes[call.counted_as] -= 1
                if is_held:
                    db.execute(_UPDATE, (*_changing_columns(call, state), call.number))
                    save_open_sides(db, call.number, call.open_sides, setup_ms=call.setup_ms, seconds=call.seconds)
                else:
                    db.execute("DELETE FROM held_call WHERE number = ?", (call.number,))
            elif is_held and not self._insert(db, call, state):
                state = REPEATED
                is_held = False
                call.is_held_twice = True
            changes[state] += len(alike)
            if call.seconds:
                outcome = "" if is_held else _OUTCOMES.get(state, call_counts.OWN)
                for name, partner, chain, times in self._daily_counts(call, outcome):
                    key = call.setup_ms // DAY_MS, name, partner, chain
                    by_day.add_sum(key, times * len(alike), times * sum(alike))
        db.executemany(_COUNT, [(name, change) for name, change in changes.items() if change])
        by_day.save(db, time_ms)
        return by_day

    def _daily_counts(self, call: RoutedCall, outcome: str) -> Iterator[tuple[str, str, str, int]]:
        """Yield what a step did with a call: an outcome, its partner and chain, and how often the call counts for it.

        The count may be 0, or negative if the call has lost a partner. The module's docstring has an example.

        outcome: of what was not delivered; empty if that is held.
        """
        counted_partners = call.counted_for
        partners = (call.sent | call.waits_for) - {self._carrier}
        if counted_partners is None:
            yield call_counts.RECEIVED, "", "", 1
            # It may have been delivered without a note of this.
            for partner in call.sent.difference([self._carrier], *(each.partners for each in call.delivered)):
                yield call_counts.DELIVERED, partner, "", 1

        # RECEIVED covers one side, even of a call without a partner. TRANSIT covers any other.
        sides_now = max(len(partners), 1)
        sides_counted = max(len(counted_partners or ()), 1)
        yield call_counts.TRANSIT, "", "", sides_now - sides_counted

        for delivery in call.delivered:
            for partner in partners.intersection(delivery.partners):
                # A loop goes back to the partner that it came from. It has two sides, but only one was counted above.
                is_loop = [route.partner for route in delivery.routes].count(partner) == 2
                yield call_counts.TRANSIT, "", "", 1 if is_loop else 0
                delivers_both_sides = is_loop and not delivery.completes_loop
                sides = 2 if delivers_both_sides else 1
                yield call_counts.DELIVERED, partner, delivery.chain, sides
                if (delivery, partner) in call.delivered_again:
                    yield call_counts.DELIVERED_AGAIN, partner, delivery.chain, sides
                yield call_counts.UNREFERENCED, partner, "", 1 if partner in delivery.unreferenced else 0
        if outcome:
            yield outcome, "", "", call.held_count(self._carrier)

    def _insert(self, db: sqlite3.Connection, call: RoutedCall, state: str) -> bool:
        """Hold a call; return False if it is held already."""
        data = msgspec.msgpack.encode(call.documents)
        name = name_of_held(self._vault, data)
        body = self._vault.encrypt_with_member_secret(data, name)
        inserted = db.execute(_INSERT, (*_changing_columns(call, state), name, call.taken_ms, call.end_ms, body))
        if inserted.rowcount and inserted.lastrowid and call.open_sides:
            save_open_sides(db, inserted.lastrowid, call.open_sides, setup_ms=call.setup_ms, seconds=call.seconds)
        return bool(inserted.rowcount)

    def read(self, after: int) -> list[RoutedCall]:
        """Return the next held calls whose numbers are above ``after``."""
        return self._select("number > ? ORDER BY number LIMIT ?", [(after, READ_CALLS)])

    def read_ready(self, after: int, is_ready: Callable[[str, int, int], bool]) -> tuple[list[RoutedCall], int | None]:
        """Examine the next waiting calls; return those that can be sent, and where to continue (None at the end).

        is_ready: returns whether a partner can take a call, given its setup and end.
        """
        query = """SELECT number, waits_for, setup_ms, end_ms FROM held_call INDEXED BY held_call_waiting
            WHERE waits_for != '' AND number > ? ORDER BY number LIMIT ?"""
        with self._vault.read_connection() as db:
            rows = db.execute(query, (after, READ_CALLS)).fetchall()
        ready = [(number,) for number, names, *times in rows if any(is_ready(name, *times) for name in names.split())]
        return self._select("number = ?", ready), rows[-1][0] if rows else None

    def read_sample(self) -> list[RoutedCall]:
        """Return the latest held calls, some earlier ones, and some with each problem of each partner."""
        query = """WITH span AS (
                SELECT (SELECT min(number) FROM held_call) AS first, max(number) AS last FROM held_call
            )
            SELECT number FROM (SELECT number FROM held_call ORDER BY number DESC LIMIT :count)
            UNION SELECT (SELECT min(number) FROM held_call WHERE number >= first + (last - first) * value / :count)
                FROM span, json_each(:steps)
            UNION SELECT call FROM (
                SELECT call, row_number() OVER (PARTITION BY problem, partner ORDER BY call DESC) AS place
                FROM open_side
            ) WHERE place <= :each
            ORDER BY 1 DESC"""
        values = {"count": READ_CALLS, "steps": str(list(range(READ_CALLS))), "each": SAMPLED_PER_PROBLEM}
        with self._vault.read_connection() as db:
            numbers = db.execute(query, values).fetchall()
        return self._select("number = ?", numbers)

    def read_delivered(self, setups_ms: Collection[int]) -> list[RoutedCall]:
        """Return the held calls that any partner has, and that were set up at one of some times."""
        query = "SELECT number, sent FROM held_call WHERE setup_ms IN (SELECT value FROM json_each(?))"
        with self._vault.read_connection() as db:
            rows = db.execute(query, (msgspec.json.encode(list(setups_ms)).decode(),)).fetchall()
        return self._select("number = ?", [(number,) for number, sent in rows if sent])

    def reroute(self, held: Iterable[RoutedCall], recovered: Iterable[RoutedCall], time_ms: int) -> None:
        """Store the changed routes of held calls, hold delivered ones again, and have all examined, in one commit."""
        changes = Counter[str]()
        by_day = CountChanges()
        with self._vault.transaction() as db:
            db.executemany(_UPDATE, [(*_changing_columns(call, call.counted_as), call.number) for call in held])
            for call in recovered:
                if self._insert(db, call, WAITING):
                    changes[WAITING] += 1
                    for name, partner, chain, times in self._daily_counts(call, ""):
                        by_day.add(name, call.setup_ms, call.seconds, partner, chain, times)
            db.executemany(_COUNT, changes.items())
            by_day.save(db, time_ms)
            db.execute("DELETE FROM routing WHERE name = 'assignments'")

    def _select(self, condition: str, parameters: Sequence[tuple[int, ...]]) -> list[RoutedCall]:
        query = f"SELECT {_COLUMNS} FROM held_call WHERE {condition}"  # noqa: S608 - constants only
        with self._vault.read_connection() as db:
            rows = [row for values in parameters for row in db.execute(query, values)]
        return [
            RoutedCall(
                documents=self._documents_in(body, name),
                taken_ms=taken_ms,
                end_ms=end_ms,
                sent=frozenset(sent.split()),
                waits_for=frozenset(waits_for.split()),
                number=number,
                counted_as=state,
                setup_ms=setup_ms,
                seconds=seconds,
                routes=decode_routes(routes),
                counted_for=frozenset(f"{sent} {waits_for}".split()) - {self._carrier} if setup_ms else None,
            )
            for number, name, taken_ms, end_ms, state, sent, waits_for, body, setup_ms, seconds, routes in rows
        ]

    def _documents_in(self, body: bytes, name: bytes) -> Documents:
        try:
            return _decode(self._vault.decrypt_with_member_secret(body, name))
        except StoreDamaged:
            return [(DAMAGED, body)]

    def __iter__(self) -> Iterator[RoutedCall]:
        after = 0
        while calls := self.read(after):
            yield from calls
            after = calls[-1].number

    def expire(self, before_ms: int) -> tuple[int, bool]:
        """Delete some calls that arrived before ``before_ms`` and wait for no chain.

        An answered call with a side that is in no account stays for as long as an account would accept it.
        Returns how many of them never had a partner, and whether more may be due.
        """
        # Calls are numbered in the order of their arrival, so the search ends at the first recent one.
        query = f"""SELECT number, state, setup_ms, seconds FROM held_call
            WHERE number < coalesce(
                    (SELECT number FROM held_call WHERE taken_ms >= :before AND waits_for = '' ORDER BY number LIMIT 1),
                    1 << 62)
                AND waits_for = '' AND NOT ({_BILLABLE} AND end_ms >= :ended)
            ORDER BY number LIMIT :count"""  # noqa: S608 - constants only
        values = {"before": before_ms, "ended": before_ms - LONGER_HOLD_MS, "count": READ_CALLS}
        with self._vault.read_connection() as db:
            rows = db.execute(query, values).fetchall()
        calls = [
            _DeletedCall(number, state, setup_ms, seconds, partners=_nameless_partner(state))
            for number, state, setup_ms, seconds in rows
        ]
        self._delete(calls, call_counts.EXPIRED)
        return sum(len(call.partners) for call in calls), len(calls) == READ_CALLS

    def first_arrival_ms(self) -> int | None:
        """Return when the first call that waits only for a trunk arrived; None if there is none."""
        with self._vault.read_connection() as db:
            row = db.execute("SELECT taken_ms FROM held_call WHERE waits_for = '' ORDER BY number LIMIT 1").fetchone()
        return row[0] if row else None

    def erase(self, calls: Iterable[RoutedCall]) -> list[RoutedCall]:
        """Delete calls at the request of a person who took part in them; return those that were still held."""
        found = {call.number: call.documents for call in calls}
        # Since they were read, they may have been delivered, and their numbers given to other calls.
        present = self._select("number = ?", [(number,) for number in found])
        held = [call for call in present if call.documents == found[call.number]]
        deleted = [
            _DeletedCall(
                call.number,
                call.counted_as,
                call.setup_ms,
                call.seconds,
                partners=call.waits_for or _nameless_partner(call.counted_as),
            )
            for call in held
        ]
        self._delete(deleted, call_counts.ERASED)
        return held

    def _delete(self, calls: Sequence[_DeletedCall], outcome: str) -> None:
        if not calls:
            return
        changes = Counter[str]()
        by_day = CountChanges()
        for call in calls:
            if call.partners:
                changes.update({call.state: -1, outcome: 1})
            for partner in call.partners:
                by_day.add(outcome, call.setup_ms, call.seconds, partner)
        with self._vault.transaction() as db:
            for call in calls:
                if outcome == call_counts.EXPIRED and call.state == UNASSIGNED:
                    keep_times(db, call.number)
                if has_unknown_side(db, call.number):
                    # Only the known side was counted, and the other must not vanish from the reconciliation.
                    by_day.add(call_counts.TRANSIT, call.setup_ms, call.seconds)
                    by_day.add(outcome, call.setup_ms, call.seconds)
                    if outcome == call_counts.EXPIRED:
                        keep_open_sides(db, call.number)
            db.executemany("DELETE FROM held_call WHERE number = ?", [(call.number,) for call in calls])
            db.executemany(_COUNT, list(changes.items()))
            by_day.save(db, now_ms())

    def counts(self) -> dict[str, int]:
        """Return the number of calls in each state, and that of ambiguous ones."""
        with self._vault.read_connection() as db:
            stored = dict(db.execute("SELECT name, value FROM routing"))
        return {name: stored.get(name, 0) for name in (*STATES, AMBIGUOUS)}

    def has_routed(self) -> bool:
        """Return whether any call has arrived."""
        return any(self.counts().values())

    def count_by_day(self, days: tuple[int, int], first_held_day: int) -> DailyCounts:
        """Return the counts of some days, and the answered calls that wait for a partner or have none, at one moment.

        first_held_day: the held calls of earlier days are left out.
        """
        query = f"""SELECT setup_ms / {QUARTER_HOUR_MS} * {QUARTER_HOUR_MS} AS slot, waits_for, count(*), sum(seconds)
            FROM held_call INDEXED BY held_call_undelivered
            WHERE {_UNDELIVERED} AND setup_ms >= ? AND setup_ms < ? AND seconds > 0
            GROUP BY slot, waits_for"""  # noqa: S608 - as in its index
        with self._vault.read_connection() as db:
            counts = select_call_counts(db, *days)
            rows = db.execute(query, (first_held_day * DAY_MS, (days[1] + 1) * DAY_MS)).fetchall()
            sides = select_open_sides(db, first_held_day * DAY_MS, (days[1] + 1) * DAY_MS)
        held = [HeldGroup(slot, name, *size) for slot, names, *size in rows for name in names.split() or [""]]
        return DailyCounts(counts, held, sides)

    def count_undelivered(self, days: tuple[int, int]) -> int:
        """Return how many attempts of some days wait for a partner or have none."""
        query = f"""SELECT count(*) FROM held_call INDEXED BY held_call_undelivered
            WHERE {_UNDELIVERED} AND setup_ms >= ? AND setup_ms < ?"""  # noqa: S608 - as in its index
        with self._vault.read_connection() as db:
            return int(db.execute(query, (days[0] * DAY_MS, (days[1] + 1) * DAY_MS)).fetchone()[0])

    def waiting(self) -> dict[str, WaitingCalls]:
        """Return the calls that wait for each partner."""
        query = """SELECT waits_for, count(*), min(end_ms) FROM held_call INDEXED BY held_call_waiting
            WHERE waits_for != '' GROUP BY waits_for"""
        with self._vault.read_connection() as db:
            rows = db.execute(query).fetchall()
        found: dict[str, WaitingCalls] = {}
        for names, count, end_ms in rows:
            for name in names.split():
                before = found.get(name, WaitingCalls(0, end_ms))
                found[name] = WaitingCalls(before.calls + count, min(before.oldest_end_ms, end_ms))
        return found

    def partners_with_numbers_in_doubt(self) -> set[str]:
        """Return the partners for which calls wait because of their numbers."""
        with self._vault.read_connection() as db:
            rows = db.execute("SELECT DISTINCT partner FROM open_side WHERE problem = ?", (NUMBER_FORMAT,))
            return {partner for (partner,) in rows}

    def read_evidence(self) -> FormatEvidence:
        """Return what earlier calls have shown of the trunks' number formats."""
        with self._vault.read_connection() as db:
            row = db.execute("SELECT value FROM routing WHERE name = 'number formats'").fetchone()
        return FormatEvidence(row and msgspec.json.decode(row[0], type=dict[str, dict[str, int]]))

    def save_evidence(self, db: sqlite3.Connection, evidence: FormatEvidence) -> None:
        """Store the evidence of number formats, in the open transaction of ``db``."""
        if evidence.counts:
            db.execute(
                "INSERT OR REPLACE INTO routing VALUES ('number formats', ?)", (msgspec.json.encode(evidence.counts),)
            )

    def unassigned_deadline_ms(self, windows_ms: Collection[int], time_ms: int) -> int | None:
        """Return when the first answered call without a partner's trunk may be lost; None if there is no such call.

        windows_ms: of the chains that it may belong on. One that it is too old for counts only if it is the longest.
        """
        calls = f"FROM held_call INDEXED BY held_call_unassigned WHERE state = '{UNASSIGNED}' AND seconds > 0"
        rows = list[tuple[int | None]]()
        with self._vault.read_connection() as db:
            for window_ms in windows_ms:
                oldest_ms = 0 if window_ms == max(windows_ms) else time_ms - window_ms
                rows += db.execute(f"SELECT min(end_ms) + ? {calls} AND end_ms >= ?", (window_ms, oldest_ms))
        return min((deadline_ms for (deadline_ms,) in rows if deadline_ms is not None), default=None)

    def are_examined_with(self, assignments: bytes) -> bool:
        """Return whether all held calls were examined with these assignments of trunks."""
        with self._vault.read_connection() as db:
            row = db.execute("SELECT value FROM routing WHERE name = 'assignments'").fetchone()
        return row is not None and row[0] == self._vault.content_hash(assignments)

    def mark_examined(self, assignments: bytes | None) -> None:
        """Record that all held calls were examined with these assignments; None: that this is still to be done."""
        value = b"" if assignments is None else self._vault.content_hash(assignments)
        with self._vault.transaction() as db:
            db.execute("INSERT OR REPLACE INTO routing VALUES ('assignments', ?)", (value,))


def name_of_held(vault: Vault, encoded_documents: bytes) -> bytes:
    """Return the name under which a call is held."""
    return vault.content_hash(b"held/" + encoded_documents)


def held_documents_in(db: sqlite3.Connection, vault: Vault) -> Iterator[tuple[int, bytes, int]]:
    """Yield kind, content and arrival time of the held CDRs in a copy of a vault's database. Raises StoreDamaged."""
    if db.execute("SELECT 1 FROM sqlite_master WHERE name = 'held_call'").fetchone() is not None:
        for name, taken_ms, body in db.execute("SELECT name, taken_ms, body FROM held_call"):
            yield from ((*document, taken_ms) for document in _decode(vault.decrypt_with_member_secret(body, name)))


def _nameless_partner(state: str) -> list[str]:
    """Return the partners to count a deleted call for, if it waits for none.

    An unassigned call counts once, under an empty name. Any other keeps the state that it was counted under.
    """
    return [""] if state == UNASSIGNED else []


def _merge_delivered(calls: Iterable[RoutedCall]) -> Iterable[tuple[RoutedCall, list[int]]]:
    """Return each call with its seconds. Of new calls that are not held and count alike, one stands for all."""
    groups: dict[Hashable, tuple[RoutedCall, list[int]]] = {}
    for index, call in enumerate(calls):
        is_plain = not (call.number or call.is_open or call.waits_for or call.is_repeat or call.delivered_again)
        key = (call.setup_ms // DAY_MS, call.seconds > 0, *call.delivered) if is_plain else index
        groups.setdefault(key, (call, []))[1].append(call.seconds)
    return groups.values()


def _changing_columns(call: RoutedCall, state: str) -> tuple[str, str, str, int, int, str]:
    sent = " ".join(sorted(call.sent))
    waits_for = " ".join(sorted(call.waits_for))
    return state, sent, waits_for, call.setup_ms, call.seconds, encode_routes(call.routes)
