"""Passes the calls that a correction withdraws from a partner on to the partners that have their trunks now.

A call that is no longer held is held again, with the CDR from its record. It then waits only for its new partner, whose
agent records it once, however often it is passed on.

Source: docs/settle/balances.md, "Correct your trunks".
"""

from __future__ import annotations

import asyncio
from collections import Counter, defaultdict
from collections.abc import Mapping
from contextlib import ExitStack
from dataclasses import dataclass, field
from functools import partial

from ledgerd.agent.agent import Agent
from ledgerd.agent.routing.delivered_calls import WithdrawnSide
from ledgerd.agent.routing.held_calls import Documents, RoutedCall
from ledgerd.agent.routing.recorded_cdrs import CdrRecovery
from ledgerd.agent.routing.router import Router
from ledgerd.agent.routing.table import HOLD_MS
from ledgerd.agent.routing.trunks import trunks_of_call
from ledgerd.agent.routing.withdrawn_calls import Fate, Release, WithdrawnCall
from ledgerd.carrier_service.chain_runner import ChainRunner
from ledgerd.carrier_service.service import CarrierService
from ledgerd.cdr.builder import private_fields
from ledgerd.cdr.call_routes import CallRoute, decode_routes, talk_seconds
from ledgerd.cdr.numbers import DIGITS_MIN
from ledgerd.cdr.platforms.parsed_calls import SourceCall
from ledgerd.cdr.sensitive_calls import is_reduced
from ledgerd.cdr.trunks.call_sides import CallSides
from ledgerd.cdr.trunks.number_formats import dial_string
from ledgerd.runtime.clock import now_ms
from ledgerd.settlement.service.former_vaults import vaults_of
from ledgerd.vault.vault import Vault


async def pass_on(service: CarrierService, runner: ChainRunner, agent: Agent, release: Release) -> Counter[Fate]:
    """Store the calls for their new partners, and count them by what becomes of them. Raises StoreError."""
    async with service.paused_router() as router:
        with ExitStack() as stack:
            vaults = await asyncio.to_thread(stack.enter_context, vaults_of(runner, agent.vault, release.partner))
            finder = _NewPartners(
                router, runner.chain.name, agent, release.partner, service.record_windows(), vaults=vaults
            )
            fates = await asyncio.to_thread(finder.find, release.calls)
        if not release.is_preview:
            sides = [WithdrawnSide(call.setup_ms, -(-call.talk_ms // 1000), release.partner) for call in release.calls]
            await asyncio.to_thread(router.earlier.delivered.withdraw, sides)
            await router.reroute(finder.held, finder.recovered)
    return fates


@dataclass
class _NewPartners:
    """Finds the partner that each withdrawn call belongs to now. Methods block."""

    router: Router
    chain: str
    agent: Agent
    partner: str
    windows_ms: Mapping[str, int]
    vaults: list[Vault]
    held: list[RoutedCall] = field(default_factory=list)
    """The calls that are still held, without their route with ``partner``."""
    recovered: list[RoutedCall] = field(default_factory=list)

    def find(self, calls: list[WithdrawnCall]) -> Counter[Fate]:
        held = defaultdict[int, list[RoutedCall]](list)
        for routed in self.router.held.read_delivered(self.partner, {call.setup_ms for call in calls}):
            held[routed.setup_ms].append(routed)
        recovery = CdrRecovery(self.router.adapters, self.router.sorter)
        return Counter(self._fate_of(call, held[call.setup_ms], recovery) for call in calls)

    def _vault_of(self, call: WithdrawnCall) -> Vault:
        return next((vault for vault in self.vaults[1:] if vault.private_view(call.record_key)), self.vaults[0])

    def _fate_of(self, withdrawn: WithdrawnCall, held: list[RoutedCall], recovery: CdrRecovery) -> Fate:
        view = self._vault_of(withdrawn).private_view(withdrawn.record_key)
        if view is None or view.erased:
            return "erased"
        fields = {name: private.value for name, private in view.fields.items()}
        if is_reduced(raw := fields.pop("raw")):
            return "sensitive"
        is_recorded = partial(self._is_recorded, withdrawn, fields)
        for routed in held:
            if isinstance(call := self.router.sorter.join(routed.documents), SourceCall) and is_recorded(call):
                return self._route(withdrawn, call, routed.documents, routed)
        if (recovered := recovery.recover(raw, is_recorded, withdrawn.setup_ms)) is None:
            return "incomplete"
        return self._route(withdrawn, recovered[1], recovered[0], None)

    def _is_recorded(self, withdrawn: WithdrawnCall, fields: Mapping[str, bytes], call: SourceCall) -> bool:
        """Return whether a call has the times, parties and identifiers of a record."""
        own = private_fields(call, self.agent.profile.region)
        has_times = (call.setup_ms, talk_seconds(call)) == (withdrawn.setup_ms, -(-withdrawn.talk_ms // 1000))
        # A trunk may have given a party another prefix or country, but not other last digits.
        recorded = {name: value.decode("utf-8", "surrogatepass") for name, value in fields.items()}
        spellings = (call.caller, call.callee, call.request_uri, CallSides.of_call(call).dialled)
        endings = {dial_string(text)[-DIGITS_MIN:] for text in spellings}
        return has_times and all(
            own[name] == value or (name in {"caller", "callee"} and value[-DIGITS_MIN:] in endings - {""})
            for name, value in recorded.items()
        )

    def _route(self, withdrawn: WithdrawnCall, call: SourceCall, documents: Documents, held: RoutedCall | None) -> Fate:
        table, time_ms = self.router.table, now_ms()
        routes = table.route(call, trunks_of_call(call), time_ms, (), ()).routes
        stored = decode_routes(
            self._vault_of(withdrawn).routes_of([withdrawn.record_key]).get(withdrawn.record_key, "")
        )
        ends = next((route for route in stored if route.partner == self.partner), CallRoute(self.partner)).ends
        partners = [route.partner for route in routes]
        new = next(
            (each.partner for each in routes if each.partner != self.partner and each.trunk_direction in ends), ""
        )
        chain = table.destinations[new].chain_at(call.setup_ms) if new in table.destinations else ""
        if chain == self.chain and chain != table.own_chain:
            return "same_chain"
        if new and time_ms - call.end_ms >= self.windows_ms.get(chain, HOLD_MS):
            return "too_old"
        if held is not None:
            held.routes = tuple(route for route in held.routes if route.partner != self.partner)
            self.held.append(held)
        elif new:
            # The partner at the other end of a transit call has it already.
            sent = frozenset({self.partner, *partners} - {new})
            self.recovered.append(
                RoutedCall(
                    documents=documents,
                    taken_ms=time_ms,
                    end_ms=call.end_ms,
                    sent=sent,
                    waits_for=frozenset({new}),
                    setup_ms=call.setup_ms,
                    seconds=talk_seconds(call),
                    routes=routes,
                    counted_for=sent,
                )
            )
        return "passed_on" if new else "no_partner"
