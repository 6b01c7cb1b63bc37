"""Compares the recorded calls of a quarter of an hour with the present trunks.

Source: docs/operate/trunks.md, "Correct earlier calls".
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from decimal import Decimal
from functools import cache, partial
from typing import Any, Final, Literal, NamedTuple

from ledger.errors import LedgerError, StoreError
from ledger.util.time_units import DAY_MS, QUARTER_HOUR_MS
from ledgerd.agent.routing.quotes import Quote, QuotedCall, without_rates
from ledgerd.agent.routing.route_corrections import correct_route
from ledgerd.billing.formats.account_parts import SHIFT_DAYS
from ledgerd.billing.legs.called_numbers import ASSUMED_MARK
from ledgerd.billing.legs.leg_table import PLACE
from ledgerd.billing.legs.moved_calls import read_moved_records
from ledgerd.billing.service.former_vaults import vaults_of
from ledgerd.carrier.reconciliation import Size
from ledgerd.carrier.trunk_changes import TrunkChange, hash_name
from ledgerd.carrier_service.chain_runner import ChainRunner
from ledgerd.carrier_service.partner_rates import quote_calls
from ledgerd.carrier_service.rereading.recorded_parties import locate_records, query_calls
from ledgerd.carrier_service.service import CarrierService
from ledgerd.cdr.call_routes import CallRoute, decode_routes
from ledgerd.cdr.identity.same_call import START_TOLERANCE_MS
from ledgerd.cdr.numbers import DIGITS_MIN
from ledgerd.cdr.trunks.call_numbers import NumberReader
from ledgerd.cdr.trunks.call_sides import CallSides
from ledgerd.cdr.trunks.matching import MatchedTrunk, MatchedTrunks
from ledgerd.vault.vault import Vault

_Kind = Literal["misrouted", "unbilled_side", "uncomparable"]
_UNITS: Final = 10_000
_OWN_SIDES: Final = f"""SELECT partner, {PLACE} AS place, start_ms, start_ms - coalesce(shift_ms, 0) AS setup_ms,
        recorded_talk_ms AS talk_ms, (coalesce(corrected_talk_ms, recorded_talk_ms) + 999) // 1000 AS seconds,
        direction, trunk, product, price, currency, call_id
    FROM book.leg WHERE outcome <> 'duplicate' AND start_ms BETWEEN $low AND $high"""  # noqa: S608 - a constant
_SHARED_SIDES: Final = """SELECT seen.partner, place, seen.start_ms, seen.start_ms - coalesce(shift_ms, 0) AS setup_ms,
        talk_ms, seconds_ours AS seconds, direction, trunk, product, price_ours AS price, currency, call_id
    FROM book.seen seen JOIN book.call_row calls ON calls.partner = seen.partner AND record_ours = place
    WHERE is_ours AND outcome <> 'duplicate'
        AND seen.start_ms BETWEEN $low AND $high AND calls.start_ms BETWEEN $low AND $high"""
_ANSWERED: Final = """(SELECT * REPLACE (coalesce(talk_ms, 0) AS talk_ms, coalesce(seconds, 0) AS seconds,
        coalesce(trunk, '') AS trunk, coalesce(product, '') AS product)
    FROM ({sides}) WHERE (talk_ms > 0 OR seconds > 0) AND setup_ms >= $from_ms AND setup_ms < $until_ms)"""
_ROWS: Final = "SELECT * FROM {answered}"
_CHECKSUMS: Final = f"""SELECT setup_ms // {QUARTER_HOUR_MS} * {QUARTER_HOUR_MS} AS slot,
        bit_xor(hash(partner, place, start_ms, seconds, direction, product, price)), list(DISTINCT partner)
    FROM {{answered}} GROUP BY slot"""  # noqa: S608 - a constant


class _Side(NamedTuple):
    """An answered record in an account."""

    chain: str
    partner: str
    place: str
    start_ms: int
    """As it is billed. Trunks apply to ``setup_ms``, the recorded time."""
    setup_ms: int
    talk_ms: int
    seconds: int
    """As it is billed; 0 if it was withdrawn."""
    direction: str
    trunk: str
    product: str
    price: Decimal | None
    currency: str | None
    call_id: int | None


class Difference(NamedTuple):
    """What the calls have in common that the present trunks would bill differently."""

    kind: _Kind
    partner: str
    is_lacking: bool
    """Whether the partner's account lacks them. Otherwise it has them wrongly."""
    slot_ms: int
    currency: str
    change: TrunkChange
    """The latest one that concerns them."""


class Total(NamedTuple):
    """The size and the price of some calls."""

    size: Size = Size()
    units: int = 0


def _query(runner: ChainRunner, query: str, from_ms: int, until_ms: int) -> list[Any]:
    if (follower := runner.settlement.follower) is None:
        raise StoreError("the chain is not running", where=runner.chain.name)
    answered = _ANSWERED.format(sides=_OWN_SIDES if runner.accounts is not None else _SHARED_SIDES)
    margin_ms = SHIFT_DAYS * DAY_MS
    values = {"from_ms": from_ms, "until_ms": until_ms, "low": from_ms - margin_ms, "high": until_ms + margin_ms}
    return query_calls(follower, runner.chain.name, query.format(answered=answered), values)


def read_checksums(runner: ChainRunner, from_ms: int, until_ms: int) -> list[tuple[int, int, list[str]]]:
    """Return each quarter of an hour with a checksum of its calls, and their partners. Blocks; raises StoreError."""
    return _query(runner, _CHECKSUMS, from_ms, until_ms)


class SlotComparison:
    """The calls that were set up in one quarter of an hour. Methods block, and raise LedgerError."""

    def __init__(self, service: CarrierService, runners: Mapping[str, ChainRunner], slot_ms: int) -> None:
        self._service, self._runners, self._router = service, runners, service.router
        self._table, self._hash_name = self._router.table, cache(partial(hash_name, self._router.vault))
        span = slot_ms - START_TOLERANCE_MS, slot_ms + QUARTER_HOUR_MS + START_TOLERANCE_MS
        sides = [_Side(name, *row) for name, runner in runners.items() for row in _query(runner, _ROWS, *span)]
        self._sides = [side for side in sides if slot_ms <= side.setup_ms < slot_ms + QUARTER_HOUR_MS]
        self._by_second = defaultdict[tuple[str, int], list[_Side]](list)
        for side in sides:
            self._by_second[side.direction, side.setup_ms // 1000].append(side)
        self._callees = cache(self._read_callees)
        self._totals = defaultdict[Difference, Total](Total)
        self._lacking: dict[tuple[object, ...], tuple[Difference, int, QuotedCall]] = {}

    def compare(self, changes: Sequence[TrunkChange]) -> dict[Difference, Total]:
        """Return the differences that some changes may have caused. changes: the earliest first."""
        accounts = defaultdict[tuple[str, str], list[_Side]](list)
        for side in self._sides:
            if any(change.may_concern(side.partner, side.setup_ms) for change in changes) and (
                side.seconds or self._has_moved_out(side)
            ):
                accounts[side.chain, side.partner].append(side)
        for (chain, partner), sides in accounts.items():
            for side, fields, route in _read_records(self._runners[chain], partner, sides):
                own = [change for change in reversed(changes) if change.may_concern(partner, side.setup_ms)]
                if "raw" in fields and "callee" in fields:
                    self._compare_record(side, fields, route, own)
                else:
                    self._compare_erased(side, own)
        calls = [call for _, _, call in self._lacking.values()]
        quotes: Sequence[Quote | None] = without_rates(calls)
        # An account reports its own damaged rates.
        with suppress(LedgerError):
            quotes = quote_calls(self._service, calls)
        for (difference, seconds, _), quote in zip(self._lacking.values(), quotes, strict=True):
            self._count(difference, seconds, quote)
        return dict(self._totals)

    def _count(self, difference: Difference, seconds: int, quote: Quote | None) -> None:
        units, currency, _ = quote or Quote(0, "")
        total = self._totals[key := difference._replace(currency=currency)]
        self._totals[key] = Total(total.size + Size(1, seconds), total.units + units)

    def _count_wrong(self, kind: _Kind, side: _Side, change: TrunkChange) -> None:
        quote = None if side.price is None else Quote(int(side.price * _UNITS), side.currency or "")
        self._count(_difference(kind, side.partner, side, change, is_lacking=False), side.seconds, quote)

    def _has_moved_out(self, side: _Side) -> bool:
        """Return whether a record was withdrawn because of its trunk, and not by a user."""
        withdrawn_from = self._router.earlier.delivered.withdrawn_from
        return not side.seconds and side.partner in withdrawn_from(side.setup_ms, -(-side.talk_ms // 1000))

    def _compare_erased(self, side: _Side, changes: Sequence[TrunkChange]) -> None:
        """Compare a record without a CDR by the name of its trunk."""
        name = side.trunk.removeprefix(ASSUMED_MARK).strip()
        change = next((change for change in changes if self._hash_name(name) in change.former_trunks), None)
        if (
            change is not None
            and side.seconds
            and not any(
                (rule.name, rule.partner, rule.product) == (name, side.partner, side.product)
                and rule.direction in {"", side.direction}
                and rule.since_ms <= side.setup_ms < rule.until_ms
                for rule in self._table.references.matcher.rules
            )
        ):
            self._count_wrong("uncomparable", side, change)

    def _compare_record(
        self, side: _Side, fields: Mapping[str, bytes], route: CallRoute | None, changes: Sequence[TrunkChange]
    ) -> None:
        cdr = CallSides.of_record(fields, side.setup_ms)
        matched = self._table.references.match(cdr)
        change = self._change_of(matched.trunks, changes)
        if change is not None and side.seconds and self._is_wrong(side, fields, route, matched):
            self._count_wrong("misrouted", side, change)
        for trunk in filter(_is_decided, matched.trunks):
            partner, change = trunk.rule.partner, self._change_of([trunk], changes)
            # A partner that is at both sides has one record, unless the call has used two declared trunks.
            is_own_side = partner == side.partner and bool(side.seconds)
            needs_record = matched.is_loop or (trunk is matched.of_partner(partner) and not is_own_side)
            if change is not None and needs_record and partner != self._table.carrier:
                self._note_if_lacking(side, fields, cdr, trunk, change=change)

    def _change_of(self, trunks: Sequence[MatchedTrunk], changes: Sequence[TrunkChange]) -> TrunkChange | None:
        """Return the first change by which one of some trunks may have gained calls."""
        names = {self._hash_name(trunk.rule.name) for trunk in trunks}
        return next((change for change in changes if change.trunks is None or names & change.trunks), None)

    def _is_wrong(
        self, side: _Side, fields: Mapping[str, bytes], route: CallRoute | None, matched: MatchedTrunks
    ) -> bool:
        """Return whether applying the trunks would withdraw a record, turn it round, or price it again."""
        if (trunk := matched.of_partner(side.partner, side.direction)) is None:
            ends = {side.direction, *(route.ends & {""} if route else ())}
            return any(other.shown_side in ends and not other.rivals for other in matched.trunks)
        if _is_decided(trunk) and trunk.side != side.direction:
            return True
        references, region = self._table.references, self._service.platform.region
        return route is not None and route != correct_route(
            route, fields, setup_ms=side.setup_ms, direction=side.direction, linking=references, region=region
        )

    def _may_be_same_call(self, side: _Side, fields: Mapping[str, bytes], other: _Side) -> bool:
        """Return whether a record that began with a call may be its other side, made from another source's CDR."""
        if abs(other.talk_ms - side.talk_ms) <= START_TOLERANCE_MS:
            return True
        return self._callees(other.chain, other.partner)[other.place][-DIGITS_MIN:] == fields["callee"][-DIGITS_MIN:]

    def _read_callees(self, chain: str, partner: str) -> dict[str, bytes]:
        every = (side for sides in self._by_second.values() for side in sides)
        sides = [side for side in every if (side.chain, side.partner) == (chain, partner)]
        records = _read_records(self._runners[chain], partner, sides)
        return {side.place: fields.get("callee", b"") for side, fields, _ in records}

    def _note_if_lacking(
        self, side: _Side, fields: Mapping[str, bytes], cdr: CallSides, trunk: MatchedTrunk, *, change: TrunkChange
    ) -> None:
        """Note the side of a call that a trunk gives to a partner, unless that partner has it."""
        partner, second, reach = trunk.rule.partner, side.setup_ms // 1000, START_TOLERANCE_MS // 1000
        records = [
            other
            for near in range(second - reach, second + reach + 1)
            for other in self._by_second.get((trunk.side, near), ())
            if (other.setup_ms, other.talk_ms, other.call_id) == (side.setup_ms, side.talk_ms, side.call_id)
            or (other.partner == partner and self._may_be_same_call(side, fields, other))
        ]
        if any(other.partner == partner and not self._has_moved_out(other) for other in records):
            return
        numbers = NumberReader(self._service.platform.region).read_called(cdr, self._table.references.match(cdr))
        called, caller = (fields.get(name, b"").decode("utf-8", "replace") for name in ("callee", "caller"))
        seconds = side.seconds or -(-side.talk_ms // 1000)
        call = QuotedCall(
            partner=partner,
            direction=trunk.side,
            product=trunk.rule.product,
            called=numbers[trunk.side].number or called,
            caller=caller,
            answer_ms=side.start_ms,
            talk_ms=1000 * seconds,
        )
        difference = _difference("misrouted" if records else "unbilled_side", partner, side, change, is_lacking=True)
        self._lacking[trunk.side, side.setup_ms, side.talk_ms, fields.get("call_id")] = difference, seconds, call


def _is_decided(trunk: MatchedTrunk) -> bool:
    """Return whether a trunk confirms both its partner and its direction."""
    return bool(trunk.side) and trunk.side == trunk.shown_side and not trunk.rivals


def _difference(kind: _Kind, partner: str, side: _Side, change: TrunkChange, *, is_lacking: bool) -> Difference:
    slot_ms = side.start_ms // QUARTER_HOUR_MS * QUARTER_HOUR_MS
    return Difference(kind=kind, partner=partner, is_lacking=is_lacking, slot_ms=slot_ms, currency="", change=change)


def _read_records(
    runner: ChainRunner, partner: str, sides: Sequence[_Side]
) -> Iterator[tuple[_Side, Mapping[str, bytes], CallRoute | None]]:
    """Yield each side with those of its private fields that were not erased, and its stored route."""
    running, agent, follower = runner.running, runner.agent, runner.settlement.follower
    if running is None or agent is None or follower is None:
        raise StoreError("the chain is not running", where=runner.chain.name)
    keys = {place: at.record_key for place, at in locate_records(running, (side.place for side in sides)).items()}
    if len(keys) < len(sides) and partner in runner.moves:
        days = (sides[0].setup_ms // DAY_MS,) * 2
        keys |= {
            each.place: each.record_key for each in read_moved_records(follower.settlement.journal_of(partner), days)
        }
    with vaults_of(runner, agent.vault, partner) as vaults:
        for side in sides:
            yield side, *_read_record(vaults, keys.get(side.place), partner)


def _read_record(vaults: Sequence[Vault], key: bytes | None, partner: str) -> tuple[dict[str, bytes], CallRoute | None]:
    for vault in vaults:
        if key is not None and (view := vault.private_view(key)) is not None:
            routes = (route for route in decode_routes(vault.routes_of([key]).get(key, "")) if route.partner == partner)
            return {name: field.value for name, field in view.fields.items()}, next(routes, None)
    return {}, None
