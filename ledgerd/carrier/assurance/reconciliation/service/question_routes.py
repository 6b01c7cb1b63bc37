"""The routes that list a carrier's sources with the open questions, and decide these.

Source: docs/connect/import.md, "The API".
"""

import asyncio
from collections.abc import Iterator, Sequence
from typing import Annotated, Final

import msgspec
from aiohttp import web

from ledger.errors import FieldError
from ledger.util.time_units import DAY_MS
from ledgerd.base.http.errors import NotFound
from ledgerd.base.http.request_bodies import read_json
from ledgerd.base.http.routes import Content, Parameter, Route
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.runtime.sentences import split_first_sentence
from ledgerd.base.schemas.types import Count
from ledgerd.carrier.assurance.reconciliation.open_items import group_by_question, make_open_items
from ledgerd.carrier.assurance.reconciliation.service.checks.check_list import View, run_checks
from ledgerd.carrier.assurance.reconciliation.service.checks.facts import Facts
from ledgerd.carrier.backoffice.imports.source_list import QuestionView, SourceList
from ledgerd.carrier.backoffice.imports.source_routes import lister_of
from ledgerd.carrier.billing.finding_kinds import KINDS
from ledgerd.carrier.billing.findings import Finding
from ledgerd.carrier.billing.statements.own_calls import OwnCalls
from ledgerd.carrier.installation.activity import record_activity
from ledgerd.carrier.mediation.routed_calls.table import HOLD_MS
from ledgerd.carrier.mediation.router.router import Router
from ledgerd.carrier.service.carrier_service import SERVICE, CarrierService
from ledgerd.carrier.service.chain_counts import count_chain
from ledgerd.carrier.service.json_requests import read_query
from ledgerd.cdr.platforms.base import TIME_MS_MAX

_Time = Annotated[int, msgspec.Meta(ge=0, le=TIME_MS_MAX)]


class _Span(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    from_ms: _Time | None = None
    until_ms: _Time = TIME_MS_MAX


class SourceDecision(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The decision that the calls of a question are neither missing nor billed twice."""

    is_retired: bool = False
    """The source is no longer used, so do not ask about it again unless it sends further calls."""
    is_permanent: bool = False
    """The switch's own charges in this source are not to be compared any more, for any partner; or its downtime
    recurs at this time of day."""


async def get_sources(request: web.Request) -> SourceList:
    """Return the sources, their files, and the open questions about them."""
    service = request.app[SERVICE]
    service.tokens.require(request, "settle-read")
    asked = read_query(request, _Span)
    span_ms = (now_ms() - HOLD_MS) // DAY_MS * DAY_MS if asked.from_ms is None else asked.from_ms, asked.until_ms

    def describe(router: Router) -> SourceList:
        lister = lister_of(request, router)
        return SourceList(lister.sources(span_ms, service.platform.sources), lister.files(span_ms), [], states)

    # Finding the questions also compares charges, which ends their notes.
    questions = await _find_questions(service)
    states = await Facts(service).read_sources()
    listed = await service.read_router(describe)
    if questions:
        priced = await _read_priced(service)
        listed.questions.extend(_describe_question(service, findings, priced) for findings in questions.values())
    return listed


async def _find_questions(service: CarrierService) -> dict[str, list[Finding]]:
    """Return the findings that a person can decide, about calls of any age, by the ID of their question."""
    facts = Facts(service, from_ms=0)
    findings = [finding for finding in await run_checks(facts, View.QUESTIONS) if finding.kind != "waiting"]

    def with_titles(_: Router) -> Iterator[Finding]:
        for finding in findings:
            if (question := finding.question) is not None:
                yield finding._replace(question=question._replace(source=facts.title_of(question.source)))

    return await service.read_router(lambda router: group_by_question(with_titles(router)))


async def _read_priced(service: CarrierService) -> list[OwnCalls]:
    days = (now_ms() - 2 * HOLD_MS) // DAY_MS, now_ms() // DAY_MS
    runners = [runner for name, runner in service.chains.items() if name not in service.closed]
    chains = await asyncio.gather(*(count_chain(runner, days) for runner in runners))
    return [calls for chain in chains for calls in chain.settled]


def _describe_question(
    service: CarrierService, findings: Sequence[Finding], priced: Sequence[OwnCalls]
) -> QuestionView:
    question = findings[0].question
    assert question is not None
    item = make_open_items(findings, priced, service.carrier.name, {})[0]
    return QuestionView(
        id=question.id,
        kind=item.kind,
        source=question.source,
        text=question.text,
        from_ms=min(finding.from_ms for finding in findings),
        until_ms=max(finding.until_ms for finding in findings),
        size=item.size,
        worth=item.worth,
        can_confirm=question.confirm is not None,
        can_retire=question.retire is not None,
        can_confirm_permanently=question.confirm_always is not None,
        finding=KINDS[item.kind].confirmation,
        stops_closing=any(finding.stops_closing for finding in findings),
        is_size_known=findings[0].is_size_known and findings[0].advice is None,
    )


async def post_decision(request: web.Request) -> QuestionView:
    """Note that the calls of a question are in order; return the question."""
    service = request.app[SERVICE]
    question_id = request.match_info["question_id"]
    service.tokens.require(request, "settle")
    asked = await read_json(request, SourceDecision)
    findings = (await _find_questions(service)).get(question_id)
    if findings is None or (question := findings[0].question) is None:
        hint = "It may have been answered, or may have changed. List the sources again"
        raise NotFound("no such question", where="question_id", actual=question_id, hint=hint)
    if question.confirm is None:
        raise FieldError("this question cannot be decided", hint="Fix the cause of the delay")
    if (decide := question.retire if asked.is_retired else question.confirm) is None:
        raise FieldError("only a source that has had no call since can be retired", where="is_retired")
    if asked.is_permanent and (decide := question.confirm_always) is None:
        raise FieldError("only a difference from the switch's charges has this choice", where="is_permanent")
    view = _describe_question(service, findings, await _read_priced(service))
    await asyncio.to_thread(decide)
    decision = f"the source ({question.source}) is no longer used" if asked.is_retired else view.finding
    scope = ", also in later files" if asked.is_permanent else ""
    text = f"Confirmed that {decision}{scope} ({view.size}): {split_first_sentence(question.text)[0]}"
    await asyncio.to_thread(record_activity, service.carrier, "books", text)
    return view


QUESTION_ROUTES: Final = (
    Route(
        "GET",
        "/v1/sources",
        get_sources,
        "getSources",
        "List the sources of calls, with their files, hours and open questions",
        parameters=[
            Parameter("from_ms", Count, "With `until_ms`, the span of the hours. By default, the last 35 days."),
            Parameter("until_ms", Count, "Excluded."),
        ],
        roles=["settle-read"],
        errors=[503],
    ),
    Route(
        "POST",
        "/v1/sources/questions/{question_id}/confirmation",
        post_decision,
        "postSourceDecision",
        "Confirm that no calls are missing, or that two sources have separate calls",
        parameters=[Parameter("question_id", str, "The question's `id`.")],
        body=Content(SourceDecision, example={"is_retired": False}),
        roles=["settle"],
        errors=[404, 503],
    ),
)
