"""Passes the calls that a correction withdraws from a partner on to the partners that have their trunks now.

A call that is no longer held is held again, with the CDR from its record. It then waits only for its new partner, whose
agent records it once, however often it is passed on.

Terms:

- A *trunk* identifies the partner at one *side* of a call, incoming or outgoing. A *loop* has one partner at both.
- A call is *held* while the router stores its CDR, the switch's report of it. Its ``sent`` names the partners whose
  chains have it, and ``waits_for`` those to which it cannot be delivered yet.
- A call's *fate* is ``passed_on``, or the reason why it is not, such as ``erased`` or ``too_old``.

``NewPartners.pass_on`` finds the CDR among the held calls, or recovers it from the record. It routes the call by the
current trunks, decides its fate, and adds it to ``held`` or ``recovered``. It stores nothing itself.

Example. A call from customer A to supplier C is no longer held when A's trunk is reassigned to B. The call is recovered
with A and C in ``sent`` and B in ``waits_for``, so only B gets a new record.

Source: docs/settle/balances.md, "Correct your trunks".
"""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import NamedTuple

from msgspec.structs import replace

from ledgerd.agent.chain_agent import ChainAgent
from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.backoffice.trunks.moves.account_sides import AccountSide
from ledgerd.carrier.mediation.routed_calls.held_calls import Documents, RoutedCall
from ledgerd.carrier.mediation.routed_calls.table import HISTORY_MS, Destination, Route
from ledgerd.carrier.mediation.routed_calls.withdrawn_calls import Fate, Release, WithdrawnCall
from ledgerd.carrier.mediation.router.recorded_cdrs import CdrRecovery
from ledgerd.carrier.mediation.router.router import Router
from ledgerd.cdr.numbers import DIGITS_MIN
from ledgerd.cdr.platforms.parsed_calls import SourceCall
from ledgerd.cdr.trunks.assigned import trunks_of_call
from ledgerd.cdr.trunks.call_sides import CallSides
from ledgerd.cdr.trunks.number_formats import dial_string
from ledgerd.records.builder import private_fields
from ledgerd.records.partners.call_routes import CallRoute, decode_routes, talk_seconds
from ledgerd.records.sensitive_calls import is_reduced
from ledgerd.records.vault.vault import Vault


class Passage(NamedTuple):
    """What becomes of a withdrawn call, with its new partner and direction if it is passed on."""

    fate: Fate
    partner: str = ""
    direction: str = ""


@dataclass
class NewPartners:
    """Finds the partner that each withdrawn call belongs to now. Methods block."""

    router: Router
    chain: str
    agent: ChainAgent
    release: Release
    windows_ms: Mapping[str, int]
    destinations: Mapping[str, Destination]
    """Also of the chains that the router is waiting for, as it does just after a trunk was saved."""
    vaults: list[Vault]
    held: list[RoutedCall] = field(default_factory=list)
    """The calls that are still held, without their route with the former partner."""
    _recovered: dict[tuple[tuple[int, bytes], ...], RoutedCall] = field(default_factory=dict)

    def __post_init__(self) -> None:
        """Read the held calls."""
        self._held_by_setup = defaultdict[int, list[RoutedCall]](list)
        for routed in self.router.store.held.read_delivered({call.setup_ms for call in self.release.calls}):
            self._held_by_setup[routed.setup_ms].append(routed)
        self._recovery = CdrRecovery(self.router.adapters, self.router.sorter)

    @property
    def recovered(self) -> list[RoutedCall]:
        """The calls to hold again."""
        return list(self._recovered.values())

    def is_held(self, call: WithdrawnCall) -> bool:
        """Return whether the router may still have a call."""
        return bool(self._held_by_setup[call.setup_ms])

    def _vault_of(self, call: WithdrawnCall) -> Vault:
        return next((vault for vault in self.vaults[1:] if vault.private_view(call.record_key)), self.vaults[0])

    def owners_of(self, call: WithdrawnCall) -> dict[str, str]:
        """Return by side the partner, or the carrier itself, that has a call's trunk now. Raises StoreError."""
        view = self._vault_of(call).private_view(call.record_key)
        fields = {} if view is None else {name: private.value for name, private in view.fields.items()}
        matched = self.router.table.references.match(CallSides.of_record(fields, call.setup_ms))
        return {trunk.side: trunk.rule.partner for trunk in matched.trunks if trunk.side and not trunk.rivals}

    def pass_on(self, withdrawn: WithdrawnCall, records: Sequence[AccountSide], *, is_preview: bool = False) -> Passage:
        """Add a call to ``held`` or ``recovered``, unless ``is_preview``. Raises StoreError.

        records: those that any account has of the call.
        """
        view = self._vault_of(withdrawn).private_view(withdrawn.record_key)
        if view is None or view.erased:
            return Passage("erased")
        fields = {name: private.value for name, private in view.fields.items()}
        if is_reduced(raw := fields.pop("raw")):
            return Passage("sensitive")
        is_recorded = partial(self._is_recorded, withdrawn, fields)
        held = None
        for routed in self._held_by_setup[withdrawn.setup_ms]:
            if isinstance(call := self.router.sorter.join(routed.documents), SourceCall) and is_recorded(call):
                held = routed
                documents = routed.documents
                break
        else:
            if (recovered := self._recovery.recover(raw, is_recorded, withdrawn.setup_ms)) is None:
                return Passage("incomplete")
            documents, call = recovered
        route = self.router.table.route(call, trunks_of_call(call), now_ms(), (), ())
        key = withdrawn.record_key
        stored = decode_routes(self._vault_of(withdrawn).routes_of([key]).get(key, ""))
        # The call keeps its leg, by which a chain recognises the record of its other side.
        leg = stored[0].leg if stored else None
        route = route._replace(routes=tuple(replace(leg_route, leg=leg) for leg_route in route.routes))
        passage = self._find_passage(withdrawn, call, route, stored)
        if not is_preview and held is not None and passage.fate in {"passed_on", "no_partner"}:
            self._release_held(held, route, passage.partner, records)
        elif not is_preview and passage.partner:
            self._hold_again(call, documents, route, passage.partner, records)
        return passage

    def _is_recorded(self, withdrawn: WithdrawnCall, fields: Mapping[str, bytes], call: SourceCall) -> bool:
        """Return whether a call has the times, parties and identifiers of a record."""
        call_fields = private_fields(call, self.agent.profile.region)
        has_times = (call.setup_ms, talk_seconds(call)) == (withdrawn.setup_ms, -(-withdrawn.talk_ms // 1000))
        # A trunk may have given a party another prefix or country, but not other last digits.
        recorded = {name: value.decode("utf-8", "surrogatepass") for name, value in fields.items()}
        spellings = [call.caller, call.callee, call.request_uri, CallSides.of_call(call).dialled]
        if call.outgoing is not None:
            spellings += [call.outgoing.caller, call.outgoing.callee]
        endings = {dial_string(text)[-DIGITS_MIN:] for text in spellings}
        return has_times and all(
            call_fields[name] == value or (name in {"caller", "callee"} and value[-DIGITS_MIN:] in endings - {""})
            for name, value in recorded.items()
        )

    def _find_passage(
        self, withdrawn: WithdrawnCall, call: SourceCall, route: Route, stored: Sequence[CallRoute]
    ) -> Passage:
        table = self.router.table
        former = self.release.partner
        ends = next((leg_route for leg_route in stored if leg_route.partner == former), CallRoute(former)).ends
        if withdrawn.direction and withdrawn.direction not in ends:
            # The direction was corrected after the route was stored.
            ends = {withdrawn.direction}
        for new, direction in zip(route.routes, route.directions, strict=True):
            if new.partner != former and new.trunk_direction in ends:
                destination = self.destinations.get(new.partner)
                chain = destination.chain_at(call.setup_ms) if destination else ""
                if chain == self.chain and chain != table.own_chain:
                    return Passage("same_chain")
                if now_ms() - call.end_ms >= self.windows_ms.get(chain, HISTORY_MS):
                    return Passage("too_old")
                return Passage("passed_on", new.partner, direction)
        return Passage("no_partner")

    def _release_held(self, held: RoutedCall, route: Route, new: str, records: Sequence[AccountSide]) -> None:
        former = self.release.partner
        routes = tuple(leg_route for leg_route in held.routes if leg_route.partner != former)
        if first_half := _half_of_loop(route, new, records):
            held.routes = first_half
            held.sent = held.sent | {new, former}
        elif routes != held.routes or all(side.partner != new for side in records):
            # If its other side is moving too, ``_hold_again`` has assumed that the new partner has this one.
            held.routes = routes
            held.sent = held.sent - {new} | ({former} - held.waits_for)
        self.held.append(held)

    def _hold_again(
        self, call: SourceCall, documents: Documents, route: Route, new: str, records: Sequence[AccountSide]
    ) -> None:
        # The call's other side is in an account already, or moves by itself.
        partners = {
            self.release.partner,
            *(leg_route.partner for leg_route in route.routes),
            *(side.partner for side in records),
        }
        sent = frozenset(partners - {new})
        if first_half := _half_of_loop(route, new, records):
            sent |= {new}
        if (other_side := self._recovered.get(name := tuple(documents))) is not None:
            # The former partner had both sides.
            other_side.sent = other_side.counted_for = other_side.sent & sent
            other_side.waits_for |= {new}
            return
        self._recovered[name] = RoutedCall(
            documents=documents,
            taken_ms=now_ms(),
            end_ms=call.end_ms,
            sent=sent,
            waits_for=frozenset({new}),
            setup_ms=call.setup_ms,
            seconds=talk_seconds(call),
            routes=first_half or route.routes,
            counted_for=sent,
        )


def _half_of_loop(route: Route, partner: str, records: Sequence[AccountSide]) -> tuple[CallRoute, ...]:
    """Return the route of the only record of a partner that is at both sides now. The router then adds the other."""
    had = [side.direction for side in records if side.partner == partner]
    if not route.matched.is_loop or len(had) != 1:
        return ()
    return tuple(
        leg_route for leg_route, direction in zip(route.routes, route.directions, strict=True) if direction in had
    )
