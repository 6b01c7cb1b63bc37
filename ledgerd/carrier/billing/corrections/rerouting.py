"""Applies the present trunks to calls that were routed earlier, by corrections that the partner sees.

Source: docs/settle/balances.md, "Correct your trunks".
"""

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field
from http import HTTPStatus
from itertools import groupby, islice
from typing import Final

import msgspec
from msgspec.structs import replace

from ledger.errors import ConfigError
from ledger.partner_references import secret_at
from ledger.util.time_units import DAY_MS
from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.billing.corrections.corrections import ChangedRecord, check_size, normalize_reason, send_changes
from ledgerd.carrier.billing.corrections.open_reroutings import OpenRerouting, resumable
from ledgerd.carrier.billing.corrections.reassignment import number_key_of, read_own_records
from ledgerd.carrier.billing.formats.account_parts import CorrectionKind
from ledgerd.carrier.billing.legs.agent_queries import AgentQueries
from ledgerd.carrier.billing.legs.call_database import DatabaseReader
from ledgerd.carrier.billing.legs.called_numbers import UNKNOWN_NUMBER, HashedCalledNumber
from ledgerd.carrier.billing.legs.damaged_database import reading_errors
from ledgerd.carrier.billing.legs.leg_table import LEGS
from ledgerd.carrier.billing.legs.partner_records import RecordToMatch
from ledgerd.carrier.billing.postings.views import ReroutingView, StrandedCalls
from ledgerd.carrier.billing.statements.account_log import AccountLog
from ledgerd.carrier.billing.statements.own_account_log import OwnAccountLog
from ledgerd.carrier.billing.sums.account_calls import read_calendar, units_sql
from ledgerd.carrier.billing.terms.correction_history import DIRECTIONS
from ledgerd.carrier.billing.terms.partner_terms import Amendment, PartnerTerms
from ledgerd.carrier.mediation.routed_calls.withdrawn_calls import (
    RELEASED_CALLS_MAX,
    TO_PARTNER,
    Fate,
    Release,
    WithdrawnCall,
)
from ledgerd.carrier.mediation.router.route_corrections import RecordedCall, RouteQuery, RouteState
from ledgerd.rating.money import format_total
from ledgerd.rating.periods import Days, format_period
from ledgerd.records.vault.call_destinations import CALLS_MAX
from ledgerd.remote import ApiFault, Client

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


@dataclass(slots=True)
class Rerouting:
    """What the present trunks change about the calls of a period with a partner."""

    partner: str
    days: Days
    changes: dict[CorrectionKind, list[ChangedRecord]] = field(default_factory=dict)
    withdrawn: list[WithdrawnCall] = field(default_factory=list)
    turned: list[WithdrawnCall] = field(default_factory=list)
    """The calls that get the other direction, so that another partner may get the side that they had."""
    earlier: list[WithdrawnCall] = field(default_factory=list)
    """The calls that were withdrawn before. The carrier's service knows whether they have to move again."""
    erased: int = 0
    """How many answered calls with the partner have no CDR to compare with the trunks."""
    outdated: list[RecordedCall] = field(default_factory=list)
    """The calls that get another product or number."""
    repriced: int = 0
    """How many of them keep their direction. A correction that confirms it has them priced again."""
    withdrawn_amounts: dict[str, str] = field(default_factory=dict)
    """By currency."""

    def compare(
        self,
        record: RecordToMatch,
        routed: HashedCalledNumber,
        present: HashedCalledNumber,
        *,
        state: RouteState,
        amendment: Amendment | None,
        block_ms: int = 0,
    ) -> None:
        """Add what the present trunks change about a record."""
        change = _change_of(record, routed, present, amendment)
        call = replace(_withdrawn_call(record, routed, present), block_ms=block_ms)
        if change is not None and change[0] is CorrectionKind.WITHDRAW:
            self.withdrawn.append(call)
        elif amendment is not None and amendment.talk_ms == 0:
            if present.is_elsewhere or _matches_partner(present):
                self.earlier.append(replace(call, standing="elsewhere" if present.is_elsewhere else "returns"))
        elif record.partner and record.talk_ms and {call.direction, call.new_direction} == set(DIRECTIONS):
            self.turned.append(replace(call, standing="turns"))
        # An interrupted command may have stored a route without sending its correction.
        is_outdated = state == "outdated" or (state == "corrected" and amendment is None)
        if record.talk_ms and is_outdated and _matches_partner(present):
            self.outdated.append(_recorded_call(record))
            self.repriced += change is None
            change = change or (CorrectionKind.REDIRECT, DIRECTIONS.index(present.direction(record.leg)[0]))
        if change is not None:
            self.changes.setdefault(change[0], []).append(ChangedRecord(record.place, record.start_ms, change[1]))
        elif present.is_erased and record.partner and record.talk_ms:
            self.erased += 1

    def count(self, kind: CorrectionKind) -> int:
        """Return how many records get a kind of correction."""
        return len(self.changes.get(kind, ()))


def find_rerouting(
    log: AccountLog,
    tables: DatabaseReader,
    agents: Sequence[Client],
    partner: str,
    days: Days,
    *,
    may_be_empty: bool = False,
) -> Rerouting:
    """Return the corrections that the present trunks call for. A call whose trunk was only removed needs none.

    Raises LedgerError, also if there is nothing to correct, unless ``may_be_empty``.
    """
    log.check_member(partner)
    calendar = read_calendar(tables, partner)
    links = log.key_store.read_reference_keys()
    from_ms = calendar.start_ms(days[0])
    until_ms = calendar.start_ms(days[1] + 1)
    starts = log.read_terms(links).starts(links)
    amendments = log.read_corrections(partner).amendments()
    directions = {place: amendment.direction for (is_ours, place), amendment in amendments.items() if is_ours}
    days_in_utc = from_ms // DAY_MS, (until_ms - 1) // DAY_MS
    records = (
        (record._replace(key_number=0, settled_direction=directions.get(record.place, "")), block_ms)
        for record, names_partner, block_ms in read_own_records(log, days_in_utc, partner)
        if from_ms <= record.start_ms < until_ms
        and (record.partner == partner if names_partner else not record.partner)
        and secret_at(links, starts, partner, record.start_ms) is not None
    )
    found = Rerouting(partner, days)
    terms = PartnerTerms(partner, 0)
    as_routed = AgentQueries(agents)
    by_trunks = AgentQueries(agents, recognise=True)
    while batch := list(islice(records, CALLS_MAX)):
        for is_named, group in groupby(batch, lambda pair: bool(pair[0].partner)):
            alike, blocks_ms = zip(*group, strict=True)
            present = by_trunks.look_up_numbers(terms, alike)
            routed = as_routed.look_up_numbers(terms, alike) if is_named else present
            states = _query_routes(log, RouteQuery.of(partner, list(map(_recorded_call, alike))))
            for record, before, now, state, block_ms in zip(alike, routed, present, states, blocks_ms, strict=True):
                amendment = amendments.get((True, record.place))
                found.compare(record, before, now, state=state, amendment=amendment, block_ms=block_ms)
        check_size(sum(map(len, found.changes.values())) or 1)
    if not (found.changes or may_be_empty or _release(log, found).keys() - {"unchanged"}):
        what = f"the current trunks do not change any call with {partner}"
        hint = _describe("erased", found.erased, partner).text if found.erased else _IF_UNCHANGED
        raise ConfigError(what, where=format_period(days), hint=hint)
    if found.withdrawn and isinstance(log, OwnAccountLog):
        query = f"""SELECT currency, {units_sql("sum(price)")} FROM {LEGS} WHERE partner = ? AND start_ms >= ?
            AND start_ms < ? AND price IS NOT NULL AND place IN (SELECT unnest(string_split(?, ' ')))
            GROUP BY 1"""
        places = " ".join(call.place for call in found.withdrawn)
        with reading_errors():
            rows = tables.fetch_rows(query, [partner, from_ms, until_ms, places])
        found.withdrawn_amounts = {currency: format_total(units) for currency, units in rows}
    return found


def _query_routes(log: AccountLog, query: RouteQuery) -> list[RouteState]:
    """Ask the carrier's service about the routes of calls. A standalone agent has no products or number formats."""
    client = log.signer.clients[0]
    body = msgspec.json.encode(query)
    try:
        states: list[RouteState] = client.post("/v1/reconciliation/routes", body, content_type="application/json")[
            "states"
        ]
    except ApiFault as error:
        if error.status != HTTPStatus.NOT_FOUND:
            raise
        return ["current"] * len(query.record_keys)
    return states


def _recorded_call(record: RecordToMatch) -> RecordedCall:
    return RecordedCall(record.record_key, record.start_ms, record.settled_direction)


def _withdrawn_call(record: RecordToMatch, routed: HashedCalledNumber, present: HashedCalledNumber) -> WithdrawnCall:
    return WithdrawnCall(
        record_key=record.record_key,
        setup_ms=record.start_ms,
        talk_ms=record.talk_ms,
        place=record.place,
        direction=record.settled_direction or _confirmed_direction(record, routed),
        new_direction=_confirmed_direction(record, present) if _matches_partner(present) else "",
    )


def _confirmed_direction(record: RecordToMatch, number: HashedCalledNumber) -> str:
    direction, is_assumed = number.direction(record.leg)
    return "" if is_assumed else direction


def _matches_partner(present: HashedCalledNumber) -> bool:
    return present != UNKNOWN_NUMBER and not (present.is_elsewhere or present.is_unassigned or present.is_erased)


def _change_of(
    record: RecordToMatch, routed: HashedCalledNumber, present: HashedCalledNumber, amendment: Amendment | None
) -> tuple[CorrectionKind, int] | None:
    """Return the kind and value of a record's correction; None if it needs none."""
    if not record.partner:
        return (CorrectionKind.REASSIGN, number_key_of(record, present)) if present.is_recognised else None
    if present.is_elsewhere:
        talk_ms = record.talk_ms if amendment is None or amendment.talk_ms is None else amendment.talk_ms
        return (CorrectionKind.WITHDRAW, talk_ms) if talk_ms else None
    direction, is_assumed = present.direction(record.leg)
    if present == UNKNOWN_NUMBER or present.is_unassigned or is_assumed:
        return None
    before = (amendment.direction, False) if amendment and amendment.direction else routed.direction(record.leg)
    return None if before == (direction, False) else (CorrectionKind.REDIRECT, DIRECTIONS.index(direction))


def preview_rerouting(log: AccountLog, found: Rerouting) -> ReroutingView:
    """Return what ``send_rerouting`` would do. Raises LedgerError."""
    return _make_view(found, _release(log, found))


def send_rerouting(log: AccountLog, found: Rerouting, *, reason: str, actor: str) -> ReroutingView:
    """Pass the withdrawn calls on to their new partners, and send the corrections. Raises LedgerError."""
    normalize_reason(reason)
    calls = sum(map(len, found.changes.values())) + len(found.earlier)
    decision = OpenRerouting(
        partner=found.partner, days=found.days, reason=reason, actor=actor, began_ms=now_ms(), calls=calls
    )
    with resumable(log, decision):
        return _take_steps(log, found, reason=reason, actor=actor)


def resume_rerouting(log: OwnAccountLog, tables: DatabaseReader, decision: OpenRerouting) -> ReroutingView:
    """Take the steps that an interrupted command has left. Raises LedgerError."""
    assert log.final_records.agents is not None
    agents = log.final_records.agents.agents
    found = find_rerouting(log, tables, agents, decision.partner, decision.days, may_be_empty=True)
    return _take_steps(log, found, reason=decision.reason, actor=decision.actor)


def _take_steps(log: AccountLog, found: Rerouting, *, reason: str, actor: str) -> ReroutingView:
    # The corrections come last: until then, a repetition finds the same calls.
    view = _make_view(found, _release(log, found, is_preview=False, reason=reason, actor=actor))
    for first in range(0, len(found.outdated), CALLS_MAX):
        _query_routes(log, RouteQuery.of(found.partner, found.outdated[first : first + CALLS_MAX], store=True))
    if found.changes:
        view.corrections.extend(send_changes(log, found.partner, found.changes, reason=reason, actor=actor))
    return view


def _release(
    log: AccountLog, found: Rerouting, *, is_preview: bool = True, reason: str = "", actor: str = ""
) -> Counter[str]:
    """Ask the carrier's service to pass the withdrawn calls on; return their numbers by fate."""
    fates = Counter[str]()
    client = log.signer.clients[0]
    calls = found.withdrawn + found.turned + found.earlier
    for first in range(0, len(calls), RELEASED_CALLS_MAX):
        batch = calls[first : first + RELEASED_CALLS_MAX]
        release = Release(found.partner, batch, is_preview, reason=reason, actor=actor)
        body = msgspec.json.encode(release)
        try:
            fates.update(client.post("/v1/reconciliation/release", body, content_type="application/json"))
        except ApiFault as error:
            if error.status != HTTPStatus.NOT_FOUND:
                raise
            fates.update("standalone" if call.standing == "leaves" else "unchanged" for call in batch)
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
