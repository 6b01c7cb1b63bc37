"""Reduces the obstacles and notices of many periods to their causes.

Source: docs/settle/closing.md.
"""

import asyncio
from collections import defaultdict
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, field
from typing import Final

import msgspec
from msgspec.structs import replace

from ledger.util.time_units import DAY_MS
from ledgerd.base.runtime.sentences import split_first_sentence
from ledgerd.carrier.assurance.reconciliation.service.checks.facts import Facts
from ledgerd.carrier.assurance.reconciliation.service.reconcile import describe_findings, find_within_scope, read_priced
from ledgerd.carrier.billing.finding_kinds import Trait, has_trait
from ledgerd.carrier.billing.findings import Finding, format_days, question_id
from ledgerd.carrier.billing.postings.views import Obstacle
from ledgerd.carrier.billing.statements.own_calls import OwnCalls
from ledgerd.carrier.installation.reconciliation import Fix, Worth
from ledgerd.carrier.service.carrier_service import CarrierService

_AS_CAUSE: Final = {
    "waiting": ("Some calls have not reached their account yet", "Retry in a few minutes"),
    "unpriced": ("Some calls with {partner} have no rate", "Add the missing rates"),
}
"""The text and the remedy of the obstacles whose own text differs between periods."""
_TO_MOVE_IN: Final = "Calls that have yet to be moved in from the account in which they were recorded"


class AffectedPeriod(msgspec.Struct, frozen=True):
    """A partner's period."""

    partner: str
    chain: str
    period: str


class ClosingCause(msgspec.Struct, frozen=True, kw_only=True):
    """One reason for the obstacles or notices of some periods."""

    id: str
    """The same in the reports of different partners."""
    kind: str
    """That of the reconciliation's item, or else the obstacle's code."""
    text: str
    remedy: str
    command: str = ""
    stops_closing: bool = True
    is_question: bool = False
    """It can be confirmed among the questions of `/v1/sources`."""
    needs_rates: bool = False
    """As in the reconciliation's item."""
    fix: Fix | None = None
    """As in the reconciliation's item, for the partner of the first period."""
    is_shared: bool = False
    """Its calls may be any partner's, so they count once, whereas those of different partners add up."""
    calls: int = 0
    """0 if it is unknown, or if the cause is not about calls."""
    worth: list[Worth] = []
    """The parts of their value, which may have different currencies; empty if it is unknown."""
    percent_done: int | None = None
    """As in the reconciliation's item, for the period that has the furthest to go."""
    periods: list[AffectedPeriod]


@dataclass
class _Findings:
    """Those of one cause and partner."""

    findings: list[Finding] = field(default_factory=list)
    priced: list[OwnCalls] = field(default_factory=list)
    periods: list[AffectedPeriod] = field(default_factory=list)


class CauseCollector:
    """Collects causes period by period. Create it in the service's event loop."""

    def __init__(self, service: CarrierService) -> None:
        self._service = service
        self._loop = asyncio.get_running_loop()
        self._found = defaultdict[tuple[str, str], _Findings](_Findings)
        self._other_causes: list[ClosingCause] = []

    def add(self, period: AffectedPeriod, obstacles: Sequence[Obstacle], span_ms: tuple[int, int] | None) -> None:
        """Add an open period. Blocks; raises LedgerError.

        span_ms: that of its calls; None if the checks have found nothing.
        """
        explained = set[str]()
        if span_ms is not None:
            explained = asyncio.run_coroutine_threadsafe(self._check(period, obstacles, span_ms), self._loop).result()
        self._other_causes += (_cause_of(each, period) for each in obstacles if each.kind not in explained)

    async def _check(self, period: AffectedPeriod, obstacles: Sequence[Obstacle], span_ms: tuple[int, int]) -> set[str]:
        """Add the findings behind a period's obstacles and notices; return the kinds of the former."""
        facts = Facts(self._service, period.partner, *span_ms)
        kinds = {obstacle.kind for obstacle in obstacles}
        findings = [each for each in await find_within_scope(facts) if each.size.calls > 0]
        findings = [each for each in findings if each.kind in kinds or not each.stops_closing]
        priced = await read_priced(facts, findings)
        by_cause = defaultdict[str, list[Finding]](list)
        for finding in findings:
            by_cause[_id_of(finding)].append(finding)
        for cause_id, new in by_cause.items():
            found = self._found[cause_id, period.partner]
            known = set(map(_calls_of, found.findings))
            found.findings += [each for each in new if _calls_of(each) not in known]
            found.priced += priced
            found.periods.append(period)
        return {finding.kind for finding in findings if finding.stops_closing}

    def list_causes(self, periods: Collection[AffectedPeriod]) -> list[ClosingCause]:
        """Return each cause of some periods once: the obstacles first, and those with the most periods."""
        by_id = defaultdict[str, list[ClosingCause]](list)
        for cause in (*map(self._describe, self._found.values()), *self._other_causes):
            if cause.periods[0] in periods:
                by_id[cause.id].append(cause)
        return sorted(map(_merge, by_id.values()), key=lambda cause: (not cause.stops_closing, -len(cause.periods)))

    def _describe(self, found: _Findings) -> ClosingCause:
        first = found.findings[0]
        items = describe_findings(self._service, found.priced, found.findings)
        item = items[0]
        has_size = bool(item.cause) and first.is_size_known
        text = item.cause or item.text
        text = _TO_MOVE_IN if _is_to_move_in(first) else text[0].upper() + text[1:]
        remedy = item.remedy
        if first.question is not None:
            days = format_days(finding.from_ms // DAY_MS for finding in found.findings)
            sentences = first.question.summary.replace("{days}", days) or first.question.text
            text, remedy = split_first_sentence(sentences)
        is_question = first.question is not None and first.question.confirm is not None
        has_fix = first.stops_closing or is_question or has_trait(item.kind, Trait.NOTICE_HAS_FIX)
        return ClosingCause(
            id=_id_of(first),
            kind=item.kind,
            text=text,
            remedy=remedy,
            command=item.command,
            stops_closing=first.stops_closing,
            is_question=is_question,
            fix=item.fix if has_fix else None,
            needs_rates=item.needs_rates,
            is_shared=not first.partner,
            calls=sum(each.size.calls for each in items) if has_size else 0,
            worth=[each.worth for each in items if each.worth and has_size],
            periods=found.periods,
        )


def _calls_of(finding: Finding) -> Finding:
    """Return what stays the same if a finding concerns several periods."""
    # Once the period of some calls is closed, their finding reaches into the next one.
    return finding._replace(question=None) if finding.question else finding._replace(until_ms=0)


def _is_to_move_in(finding: Finding) -> bool:
    return finding.kind == "misrouted" and not finding.is_in_account


def _id_of(finding: Finding) -> str:
    if _is_to_move_in(finding):
        # The account that has these calls reports them too, so a common cause would count them twice.
        return question_id(_TO_MOVE_IN)
    if finding.question is not None:
        return question_id(finding.question.summary or finding.question.id, finding.stops_closing)
    partner = "" if has_trait(finding.kind, Trait.ONE_REMEDY) else finding.partner
    return question_id(finding.kind, finding.wording, finding.advice, finding.stops_closing, partner)


def _cause_of(obstacle: Obstacle, period: AffectedPeriod) -> ClosingCause:
    text = obstacle.text[0].upper() + obstacle.text[1:]
    remedy = obstacle.hint
    is_comparison = obstacle.percent_done is not None
    if not is_comparison:
        text, remedy = _AS_CAUSE.get(obstacle.code, (text, remedy))
    text = text.replace("{partner}", period.partner)
    return ClosingCause(
        id=question_id("comparing_trunks" if is_comparison else text),
        kind=obstacle.kind or obstacle.code,
        text=text,
        remedy=remedy,
        command=obstacle.command,
        fix=obstacle.fix,
        calls=int(obstacle.value) if obstacle.code == "unpriced" else 0,
        percent_done=obstacle.percent_done,
        periods=[period],
    )


def _merge(parts: Iterable[ClosingCause]) -> ClosingCause:
    largest, *others = sorted(parts, key=lambda part: (-part.calls, part.percent_done or 0))
    added = [] if largest.is_shared else others
    return replace(
        largest,
        calls=largest.calls + sum(part.calls for part in added),
        worth=[worth for part in (largest, *added) for worth in part.worth],
        periods=[period for part in (largest, *others) for period in part.periods],
    )
