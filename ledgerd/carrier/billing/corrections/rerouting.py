"""Applies the present trunks to calls that were routed earlier, by corrections that the partner sees.

Source: docs/settle/balances.md, "Correct your trunks".
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from itertools import batched, groupby
from typing import Final, Protocol

from ledger.errors import ConfigError
from ledger.partner_references import secret_at
from ledger.util.time_units import DAY_MS
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.tables.sql import render_sql
from ledgerd.carrier.billing.corrections.corrections import check_size, normalize_reason, send_changes
from ledgerd.carrier.billing.corrections.open_reroutings import OpenRerouting, resumable
from ledgerd.carrier.billing.corrections.reassignment import read_own_records
from ledgerd.carrier.billing.corrections.trunk_changes import ComparedRecord, Rerouting, recorded_call
from ledgerd.carrier.billing.formats.account_parts import CorrectionKind
from ledgerd.carrier.billing.legs.agent_queries import AgentQueries
from ledgerd.carrier.billing.legs.call_database import DatabaseReader
from ledgerd.carrier.billing.legs.damaged_database import reading_errors
from ledgerd.carrier.billing.legs.leg_table import LEGS
from ledgerd.carrier.billing.postings.views import ReroutingView, StrandedCalls
from ledgerd.carrier.billing.statements.account_log import AccountLog
from ledgerd.carrier.billing.statements.own_account_log import OwnAccountLog
from ledgerd.carrier.billing.sums.account_calls import read_calendar, units_sql
from ledgerd.carrier.billing.terms.partner_terms import PartnerTerms
from ledgerd.carrier.mediation.routed_calls.withdrawn_calls import (
    RELEASED_CALLS_MAX,
    TO_PARTNER,
    Fate,
    Release,
)
from ledgerd.carrier.mediation.router.route_corrections import RouteQuery, RouteState
from ledgerd.rating.money import format_total
from ledgerd.rating.periods import Days, format_period
from ledgerd.records.vault.call_destinations import CALLS_MAX
from ledgerd.remote import Client

_IF_UNCHANGED: Final = (
    "Correct the trunks first. If a trunk was assigned to your own name, or to the partner at the other side of its "
    "calls, send their CDRs again"
)
_STRANDED: Final[dict[Fate, str]] = {
    "erased": "{calls} with erased CDRs cannot be compared with the trunks. If any belong to another partner, settle "
    "them with a note to each partner",
    "sensitive": "{calls} cannot be passed on, because the CDRs of sensitive calls are not stored. Ask your operator "
    "to send the CDRs again",
    "too_old": "{calls} cannot be passed on, because the new partner's chain no longer accepts calls of that age. "
    "Settle the amount with a note to the new partner",
    "incomplete": "{calls} cannot be passed on, because the stored CDR no longer describes the whole call. Ask your "
    "operator to send the CDRs again",
    "same_chain": "{calls} cannot be passed on, because the new partner is on the same chain. Ask your operator to "
    "reassign the records from {partner}",
    "untraced": "{calls} withdrawn earlier cannot be restored, because another account may be billing the same side. "
    "Retry once all chains have caught up, or apply the trunks to the partner that had the trunk last",
    "standalone": "{calls} cannot be passed on by a standalone node. If the new partner is on this chain, ask your "
    "operator to reassign the records from {partner}; otherwise, to send the CDRs to the agent of that partner's chain",
}


class CallRouter(Protocol):
    """What the carrier's service knows of calls beyond one account. Both methods raise LedgerError."""

    def check_routes(self, query: RouteQuery) -> list[RouteState]:
        """Return the state of each call's route, and correct the outdated ones if the query says so."""

    def release(self, release: Release) -> Counter[str]:
        """Pass calls on to the partners that have their trunks now; return their numbers by fate."""


def find_rerouting(
    log: AccountLog,
    tables: DatabaseReader,
    agents: Sequence[Client],
    partner: str,
    days: Days,
    *,
    router: CallRouter,
    may_be_empty: bool = False,
) -> Rerouting:
    """Return the corrections that the present trunks call for. A call whose trunk was only removed needs none.

    Raises LedgerError, also if there is nothing to correct, unless ``may_be_empty``.
    """
    log.check_member(partner)
    calendar = read_calendar(tables, partner)
    span_ms = range(calendar.start_ms(days[0]), calendar.start_ms(days[1] + 1))
    found = Rerouting(partner, days)
    for batch in _compare_records(log, agents, router, partner, span_ms):
        for compared in batch:
            found.add(compared)
        check_size(found.count() or 1)

    if not (found.changes or may_be_empty or _release(router, found).keys() - {"unchanged"}):
        what = f"the current trunks do not change any call with {partner}"
        hint = _describe("erased", found.erased, partner).text if found.erased else _IF_UNCHANGED
        raise ConfigError(what, where=format_period(days), hint=hint)
    if found.withdrawn and isinstance(log, OwnAccountLog):
        found.withdrawn_amounts = _sum_withdrawn(tables, found, span_ms)
    return found


def _compare_records(
    log: AccountLog, agents: Sequence[Client], router: CallRouter, partner: str, span_ms: range
) -> Iterator[list[ComparedRecord]]:
    """Yield in batches our records that name the partner or nobody, with what the trunks say about them."""
    links = log.key_store.read_reference_keys()
    starts = log.read_terms(links).starts(links)
    amendments = log.read_corrections(partner).amendments()
    directions = {place: amendment.direction for (is_ours, place), amendment in amendments.items() if is_ours}
    days_in_utc = span_ms.start // DAY_MS, (span_ms.stop - 1) // DAY_MS
    records = (
        (record._replace(key_number=0, settled_direction=directions.get(record.place, "")), block_ms)
        for record, names_partner, block_ms in read_own_records(log, days_in_utc, partner)
        if record.start_ms in span_ms
        and (record.partner == partner if names_partner else not record.partner)
        and secret_at(links, starts, partner, record.start_ms) is not None
    )

    terms = PartnerTerms(partner, 0)
    as_routed = AgentQueries(agents)
    by_trunks = AgentQueries(agents, recognise=True)
    for batch in batched(records, CALLS_MAX, strict=False):
        compared: list[ComparedRecord] = []
        for is_named, group in groupby(batch, lambda pair: bool(pair[0].partner)):
            alike, blocks_ms = zip(*group, strict=True)
            present = by_trunks.look_up_numbers(terms, alike)
            routed = as_routed.look_up_numbers(terms, alike) if is_named else present
            states = router.check_routes(RouteQuery.of(partner, list(map(recorded_call, alike))))
            amended = [amendments.get((True, record.place)) for record in alike]
            compared += map(ComparedRecord, alike, routed, present, states, amended, blocks_ms, strict=True)
        yield compared


def _sum_withdrawn(tables: DatabaseReader, found: Rerouting, span_ms: range) -> dict[str, str]:
    """Return the price of the withdrawn calls by currency."""
    query = t"""SELECT currency, {units_sql("sum(price)"):sql} FROM {LEGS:sql} WHERE partner = ? AND start_ms >= ?
        AND start_ms < ? AND price IS NOT NULL AND place IN (SELECT unnest(string_split(?, ' ')))
        GROUP BY 1"""
    places = " ".join(call.place for call in found.withdrawn)
    with reading_errors():
        rows = tables.fetch_rows(render_sql(query), [found.partner, span_ms.start, span_ms.stop, places])
    return {currency: format_total(units) for currency, units in rows}


def preview_rerouting(router: CallRouter, found: Rerouting) -> ReroutingView:
    """Return what ``send_rerouting`` would do. Raises LedgerError."""
    return _make_view(found, _release(router, found))


def send_rerouting(log: AccountLog, router: CallRouter, found: Rerouting, *, reason: str, actor: str) -> ReroutingView:
    """Pass the withdrawn calls on to their new partners, and send the corrections. Raises LedgerError."""
    normalize_reason(reason)
    calls = found.count() + len(found.earlier)
    decision = OpenRerouting(
        partner=found.partner, days=found.days, reason=reason, actor=actor, began_ms=now_ms(), calls=calls
    )
    with resumable(log, decision):
        return _take_steps(log, router, found, reason=reason, actor=actor)


def resume_rerouting(
    log: OwnAccountLog, tables: DatabaseReader, router: CallRouter, decision: OpenRerouting
) -> ReroutingView:
    """Take the steps that an interrupted command has left. Raises LedgerError."""
    assert log.final_records.agents is not None
    agents = log.final_records.agents.agents
    found = find_rerouting(log, tables, agents, decision.partner, decision.days, router=router, may_be_empty=True)
    return _take_steps(log, router, found, reason=decision.reason, actor=decision.actor)


def _take_steps(log: AccountLog, router: CallRouter, found: Rerouting, *, reason: str, actor: str) -> ReroutingView:
    # The corrections come last: until then, a repetition finds the same calls.
    view = _make_view(found, _release(router, found, is_preview=False, reason=reason, actor=actor))
    for batch in batched(found.outdated, CALLS_MAX, strict=False):
        router.check_routes(RouteQuery.of(found.partner, batch, store=True))
    if found.changes:
        view.corrections.extend(send_changes(log, found.partner, found.changes, reason=reason, actor=actor))
    return view


def _release(
    router: CallRouter, found: Rerouting, *, is_preview: bool = True, reason: str = "", actor: str = ""
) -> Counter[str]:
    """Have the router pass the withdrawn calls on; return their numbers by fate."""
    fates = Counter[str]()
    for batch in batched(found.withdrawn + found.turned + found.earlier, RELEASED_CALLS_MAX, strict=False):
        fates.update(router.release(Release(found.partner, list(batch), is_preview, reason=reason, actor=actor)))
    return fates


def _make_view(found: Rerouting, fates: Counter[str]) -> ReroutingView:
    fates["erased"] += found.erased
    return ReroutingView(
        redirected=found.count(CorrectionKind.REDIRECT) - found.repriced,
        repriced=found.repriced,
        withdrawn=found.count(CorrectionKind.WITHDRAW),
        restored=fates["restored"],
        reassigned=found.count(CorrectionKind.REASSIGN),
        passed_on=fates["passed_on"],
        stranded=[_describe(fate, fates[fate], found.partner) for fate in _STRANDED if fates[fate]],
        corrections=[],
        new_partners={
            name.removeprefix(TO_PARTNER): calls for name, calls in fates.items() if name.startswith(TO_PARTNER)
        },
        withdrawn_amounts=found.withdrawn_amounts,
    )


def _describe(fate: Fate, count: int, partner: str) -> StrandedCalls:
    calls = f"{count:,} call{'s' * (count != 1)}"
    return StrandedCalls(fate, count, _STRANDED[fate].format(calls=calls, partner=partner))
