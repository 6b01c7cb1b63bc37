"""Tries a trunk on held and recent calls before it is stored.

Source: docs/operate/trunks.md, "Start from your traffic".
"""

from collections.abc import Iterable
from dataclasses import replace
from typing import Final

from ledgerd.carrier.backoffice.trunks.samples import (
    CallDescriber,
    TriedCall,
    read_held,
    read_recorded,
    trial_reader,
    try_call,
)
from ledgerd.carrier.mediation.routed_calls.table import RoutingTable
from ledgerd.carrier.mediation.router.router import Router
from ledgerd.carrier.mediation.trunks.trunk_views import TrunkPreview
from ledgerd.cdr.trunks.call_sides import CallSides
from ledgerd.cdr.trunks.declarations import TrunkDeclaration, rules_of_declaration
from ledgerd.records.vault.vault import Vault

SHOWN_CALLS: Final = 5
SHOWN_IN_DOUBT: Final = 2


def affected_partners(table: RoutingTable, name: str, trunk: TrunkDeclaration) -> set[str]:
    """Return a trunk's partner, and those that share an address with it."""
    networks = [rule.network for rule in rules_of_declaration(name, trunk) if rule.network is not None]
    rules = table.references.matcher.rules
    sharing = (rule for rule in rules if rule.network is not None and any(map(rule.network.overlaps, networks)))
    return {trunk.partner, *(rule.partner for rule in sharing)}


def preview_trunk(
    router: Router, *, name: str, trunk: TrunkDeclaration, vaults: Iterable[Vault], describer: CallDescriber
) -> TrunkPreview:
    """Return what a valid trunk would do. vaults: those with recent calls that it may match. Blocks."""
    present = router.table
    numbers = trial_reader(router)
    changed = replace(present, declared={**present.declared, name: trunk})
    calls = {call.raw: call for call, _ in read_held(router)}
    calls |= {call.raw: call for vault in vaults for call in read_recorded(router, vault)}
    won = list[tuple[TriedCall, str]]()
    taken_from = set[str]()
    ties_with = set[str]()
    for call in calls.values():
        sides = CallSides.of_call(call)
        for match in changed.references.match(sides).trunks:
            if match.rivals and name in (match.rule.name, *match.rivals):
                ties_with.update([match.rule.name, *match.rivals])
            elif match.rule.is_declared and match.rule.name == name:
                won.append((try_call(call, changed, numbers), match.side))
                if (former := present.references.match(sides).at(match.side)) is not None:
                    taken_from.add(former.rule.name)
    won.sort(key=lambda pair: not pair[0].call.answer_ms)
    in_doubt = [(tried, side) for tried, side in won if tried.called[side].is_in_doubt]
    understood = [(tried, side) for tried, side in won if not tried.called[side].is_in_doubt]
    shown = [*in_doubt[:SHOWN_IN_DOUBT], *understood, *in_doubt[SHOWN_IN_DOUBT:]][:SHOWN_CALLS]
    return TrunkPreview(
        examined=len(calls),
        matched=len(won),
        in_doubt=len(in_doubt),
        taken_from=sorted(taken_from - {name}),
        ties_with=sorted(ties_with - {name}),
        calls=[describer.describe(tried, side) for tried, side in shown],
    )
