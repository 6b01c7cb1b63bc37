"""Finds where the calls of a carrier's service are, for statements, the start page, the doctor and metrics.

Source: docs/operate/service.md, "Reconciliation".
"""

import asyncio
from collections.abc import Iterable, Sequence
from functools import partial
from typing import Annotated, Final

import msgspec

from ledger.errors import FieldError
from ledger.util.time_units import DAY_MS
from ledgerd.agent.call_counts import DELIVERED, RECEIVED, read_call_counts
from ledgerd.carrier.assurance.reconciliation.open_items import make_notices, make_open_items
from ledgerd.carrier.assurance.reconciliation.service.checks.check_list import View, run_checks
from ledgerd.carrier.assurance.reconciliation.service.checks.facts import Facts
from ledgerd.carrier.billing.finding_kinds import KINDS, Trait, has_trait
from ledgerd.carrier.billing.findings import Finding
from ledgerd.carrier.billing.statements.own_calls import OwnCalls
from ledgerd.carrier.installation.reconciliation import (
    OpenItem,
    Reconciliation,
    Size,
    UnmatchedTrunk,
    UnrecognisedCalls,
)
from ledgerd.carrier.mediation.routed_calls.table import HOLD_MS, KEEP_MS
from ledgerd.carrier.mediation.router.router import Router
from ledgerd.carrier.mediation.sources.gaps.silent_days import COMPARED_DAYS
from ledgerd.carrier.mediation.sources.source_counts import DAY_HOURS, sum_counts
from ledgerd.carrier.mediation.trunks.trunks_file import format_trunk
from ledgerd.carrier.service.carrier_service import CarrierService
from ledgerd.carrier.service.chain_calls import ChainCalls
from ledgerd.carrier.service.chain_counts import count_chain
from ledgerd.carrier.service.partner_rates import list_tariffs
from ledgerd.cdr.platforms.base import TIME_MS_MAX
from ledgerd.rating.periods import format_day

ROUTING_WAIT_S: Final = 10.0
"""How long a closing waits for the router to read the CDRs that have been acknowledged."""
DAYS_MAX: Final = 62
_OF_ANY_PARTNER: Final = frozenset({"waiting", "unassigned"})
_Time = Annotated[int, msgspec.Meta(ge=0, le=TIME_MS_MAX)]


class Scope(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Which calls to reconcile: those with a partner that were set up within a span of time."""

    partner: str = ""
    from_ms: _Time | None = None
    """None: the days for which calls are held, and all older calls that are still held or dead letters."""
    until_ms: _Time | None = None


async def reconcile(service: CarrierService, scope: Scope = Scope()) -> Reconciliation:  # noqa: B008 - immutable
    """Return where the received calls are. Raises LedgerError.

    The days are whole days in UTC, with the calls of all partners. The items are those that may be within ``scope``.
    """
    # A command may have just changed the trunks.
    await service.apply_trunks()
    facts = Facts(service, scope.partner, scope.from_ms, scope.until_ms)
    if facts.days[1] - facts.days[0] > DAYS_MAX:
        raise FieldError("the span is too long", where="until_ms", expected=f"at most {DAYS_MAX} days after from_ms")
    findings = await find_within_scope(facts)
    if facts.partner and any(_is_estimate(finding) for finding in findings):
        findings = await service.read_router(lambda _: _with_partners_share(facts, findings))
    describe = partial(describe_findings, service, await read_priced(facts, findings))
    return Reconciliation(
        days=(await facts.read_balance()).days,
        items=describe([finding for finding in findings if finding.stops_closing]),
        topics=(await facts.read_topics()).topics,
        unrecognised=await service.read_router(partial(_find_unrecognised, scope.partner)),
        unmatched_trunks=await service.read_router(partial(_find_unmatched_trunks, scope.partner)),
        notices=make_notices([finding for finding in findings if not finding.stops_closing], describe),
    )


async def find_expected_calls(service: CarrierService, partner: str, until_ms: int) -> list[OpenItem]:
    """Return the calls before a time that should still reach an account, however old they are. Raises LedgerError.

    Those without a partner have not been routed yet, or are on unassigned trunks, and may be anyone's.
    """
    await service.apply_trunks()
    facts = Facts(service, partner)
    # An import may have added calls to any day.
    older_days = (facts.now_ms - KEEP_MS) // DAY_MS, facts.days[0]
    try:
        async with asyncio.timeout(ROUTING_WAIT_S):
            await service.router.route_received()
    except TimeoutError:
        unrouted = [Finding("waiting", "", 0, facts.now_ms, Size(service.router.backlog or 1))]
    else:
        unrouted = []
    counts = await service.read_router(lambda router: read_call_counts(router.vault, *older_days))
    changed_days = (count.day for count in counts if count.changed_ms > facts.now_ms - HOLD_MS)
    facts.days = min(changed_days, default=facts.days[0]), facts.days[1]
    partners = {name for runner in facts.runners for name in (*runner.partners, *runner.listings)}
    findings = [
        finding._replace(wording="unknown_partner")
        if finding.kind == "waiting" and finding.partner not in {"", *partners}
        else finding
        for finding in await find_within_scope(facts)
        if finding.from_ms < until_ms and _is_expected(finding)
    ]
    if all(finding.partner for finding in findings if finding.kind == "waiting"):
        findings += unrouted
    return describe_findings(service, await read_priced(facts, findings), findings)


def _is_expected(finding: Finding) -> bool:
    return has_trait(finding.kind, Trait.EXPECTED) and bool(finding.partner or finding.kind in _OF_ANY_PARTNER)


def describe_findings(
    service: CarrierService, priced: Sequence[OwnCalls], findings: Sequence[Finding]
) -> list[OpenItem]:
    """Return findings as open items. priced: the result of ``read_priced``."""
    runners = Facts(service).runners
    followers = filter(None, (runner.settlement.follower for runner in runners))
    zones = {partner: zone for follower in followers for partner, zone in follower.billing_zones().items()}
    own_until_ms = {name: each.handovers.get(name, TIME_MS_MAX) for each in runners for name in each.listings}
    return make_open_items(findings, priced, service.carrier.name, zones, own_until_ms)


async def find_within_scope(facts: Facts) -> list[Finding]:
    """Run the checks, and return the findings that concern the partner and the span. Raises LedgerError."""
    findings = list(filter(facts.concerns, await run_checks(facts, View.PERIOD if facts.is_period else View.TASKS)))
    if not facts.is_period:
        findings = [finding for finding in findings if finding.is_task and finding.stops_closing]
    if facts.partner and any(finding.other_partner for finding in findings):
        findings = await asyncio.to_thread(_without_impossible_sides, facts.service, facts.partner, findings)
    return findings


def _is_estimate(finding: Finding) -> bool:
    return has_trait(finding.kind, Trait.SIZE_IS_ESTIMATE)


def _with_partners_share(facts: Facts, findings: list[Finding]) -> list[Finding]:
    """Return the findings, with the estimates reduced to the partner's share of the traffic. Blocks."""
    received = delivered = Size()
    first_day = facts.days[0] - COMPARED_DAYS
    last_day = facts.days[1]
    for count in read_call_counts(facts.router.vault, first_day, last_day):
        if count.outcome == RECEIVED:
            received += Size(count.calls, count.seconds)
        elif (count.outcome, count.partner) == (DELIVERED, facts.partner):
            delivered += Size(count.calls, count.seconds)

    def with_share(finding: Finding) -> Finding:
        whole = received
        if finding.question and finding.question.source in facts.hours:
            # All of a small source's calls may be this partner's.
            hours = facts.hours[finding.question.source].items()
            sums = sum_counts(count for hour, count in hours if first_day <= hour // DAY_HOURS <= last_day)
            whole = Size(sums.calls, sums.seconds)
        if not (0 < delivered.calls < whole.calls and whole.seconds):
            return finding
        calls = -(-finding.size.calls * delivered.calls // whole.calls)
        seconds = -(-finding.size.seconds * delivered.seconds // whole.seconds)
        return finding._replace(size=Size(calls, seconds))

    return [with_share(finding) if _is_estimate(finding) else finding for finding in findings]


async def read_priced(facts: Facts, findings: list[Finding]) -> list[OwnCalls]:
    """Return the calls by which findings are valued: those of the days or, if a source has left none, before."""

    def priced_in(chains: Iterable[ChainCalls]) -> list[OwnCalls]:
        settled = (calls for chain in chains for calls in chain.settled)
        return [calls for calls in settled if calls.priced and facts.partner in {"", calls.partner}]

    priced = priced_in((await facts.read_balance()).flow.chains)
    if priced or not any(_is_estimate(finding) or not finding.stops_closing for finding in findings):
        return priced
    before = facts.days[0] - COMPARED_DAYS, facts.days[0] - 1
    return priced_in(await asyncio.gather(*(count_chain(runner, before) for runner in facts.runners)))


def _without_impossible_sides(service: CarrierService, partner: str, missing: list[Finding]) -> list[Finding]:
    """Leave out the calls that a partner's account has already, or for whose unknown side it has no rates. Blocks."""
    directions = {tariff.direction for tariff in list_tariffs(service) if tariff.partner == partner}
    unknown_sides = {kind: row.fix.unknown_sides for kind, row in KINDS.items() if row.fix and row.fix.unknown_sides}
    impossible = {kind for kind, sides in unknown_sides.items() if directions and directions.isdisjoint(sides)}
    return [calls for calls in missing if calls.other_partner != partner and calls.kind not in impossible]


def _find_unmatched_trunks(partner: str, router: Router) -> list[UnmatchedTrunk]:
    """Return the trunks that no recent call has matched. partner: empty for all."""
    assigned = [(name, format_trunk(trunk)) for name, trunk in router.unmatched_trunks()]
    trunks = [*assigned, *router.unmatched_declared_trunks()]
    return [UnmatchedTrunk(name, trunk) for name, trunk in trunks if partner in {"", name}]


def _find_unrecognised(partner: str, router: Router) -> list[UnrecognisedCalls] | None:
    """Return the erased calls without a fingerprint; None while they are being found. Blocks; raises StoreError.

    partner: empty for all.
    """
    vaults = router.store.earlier.vaults
    if vaults.unread:
        return None
    return [
        UnrecognisedCalls(
            partner=count.partner,
            size=Size(count.calls, count.seconds),
            first_day=format_day(count.first_setup_ms // DAY_MS),
            last_day=format_day(count.last_setup_ms // DAY_MS),
        )
        for count in vaults.erased.count()
        if partner in {"", count.partner}
    ]
