"""The routes that list a carrier's sources, decide their questions, and undo an import.

Source: docs/connect/import.md, "The API".
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Sequence
from typing import Annotated, Final

import msgspec
from aiohttp import web

from ledger.errors import FieldError
from ledger.util.time_units import DAY_MS
from ledgerd.base.http.errors import NotFound
from ledgerd.base.http.routes import Content, Parameter, Route
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.schemas.types import Count
from ledgerd.carrier.accounts.corrections.corrections import normalize_reason
from ledgerd.carrier.books.requests import ShortText
from ledgerd.carrier.installation.activity import record_activity
from ledgerd.carrier.reconciliation.open_items import make_open_items
from ledgerd.carrier.routed_calls.table import HOLD_MS
from ledgerd.carrier.router.router import Router
from ledgerd.carrier.service.carrier_service import SERVICE, CarrierService
from ledgerd.carrier.service.chain_counts import count_chain
from ledgerd.carrier.service.json_requests import as_invalid_input, read_json, read_query
from ledgerd.carrier.service.uploads.routes import UPLOADS
from ledgerd.carrier.sources.service.assumed_terms import find_deck_questions
from ledgerd.carrier.sources.service.checks.later_comparison import compare_waiting_charges
from ledgerd.carrier.sources.service.file_questions import find_file_questions
from ledgerd.carrier.sources.service.gap_questions import GapQuestions
from ledgerd.carrier.sources.service.importing import import_file
from ledgerd.carrier.sources.service.late_starts import list_late_starts
from ledgerd.carrier.sources.service.review_questions import find_review_questions
from ledgerd.carrier.sources.service.running_imports import IMPORTS, RunningImports
from ledgerd.carrier.sources.service.source_facts import SourceFacts
from ledgerd.carrier.sources.service.source_list import FileView, QuestionView, SourceList, SourceLister
from ledgerd.carrier.sources.service.source_questions import Question, SourceQuestions, find_unread
from ledgerd.carrier.sources.service.undoing import UNDOER, Undoer
from ledgerd.carrier.statements.own_calls import OwnCalls
from ledgerd.file_checks.web.wording import as_sentence, page_text
from ledgerd.intake.cdr.platforms.base import TIME_MS_MAX

_FINDINGS: Final = {
    "misread": "the calls are correct",
    "parallel_sources": "the calls are separate",
    "unclear_attempts": "the rows count as calls",
}
_Time = Annotated[int, msgspec.Meta(ge=0, le=TIME_MS_MAX)]


class _Span(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    from_ms: _Time | None = None
    until_ms: _Time = TIME_MS_MAX


class SourceDecision(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The decision that the calls of a question are neither missing nor billed twice."""

    is_retired: bool = False
    """The source is no longer used, so do not ask about it again unless it sends further calls."""


class UndoRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Why an import is undone."""

    reason: str
    """It is kept with the corrections, so it must not contain a telephone number."""
    person: ShortText = ""
    """Who undoes it, if the token is shared."""


def add_sources(app: web.Application) -> None:
    """Prepare an application that has the uploads for ``SOURCE_ROUTES``, and for imports."""
    app[IMPORTS] = imports = RunningImports(app[SERVICE], app[UPLOADS], import_file)
    app[UNDOER] = undoer = Undoer(app[SERVICE], imports)
    app.on_startup.extend([imports.resume, undoer.start])
    app.on_shutdown.insert(0, imports.note_stopping)
    app.on_shutdown.append(undoer.stop)


def _lister(request: web.Request, router: Router) -> SourceLister:
    refusals = {
        number: f"It cannot be undone. {as_sentence(error.what)} {page_text(error.hint_text)}"
        for number, error in request.app[UNDOER].refusals.copy().items()
    }
    return SourceLister(router, refusals)


async def get_sources(request: web.Request) -> SourceList:
    """Return the sources, their files, and the open questions about them."""
    service = request.app[SERVICE]
    service.tokens.require(request, "settle-read")
    asked = read_query(request, _Span)
    span_ms = (now_ms() - HOLD_MS) // DAY_MS * DAY_MS if asked.from_ms is None else asked.from_ms, asked.until_ms

    def describe(router: Router) -> SourceList:
        lister = _lister(request, router)
        return SourceList(lister.sources(span_ms, service.platform.sources), lister.files(span_ms), [])

    # Finding the questions also compares charges, which ends their notes.
    questions = await _find_questions(service)
    listed = await service.read_router(describe)
    if questions:
        priced = await _read_priced(service)
        listed.questions.extend(_describe_question(service, question, priced) for question in questions)
    return listed


async def _find_questions(service: CarrierService) -> list[Question]:
    """Return the questions that a person can see, about calls of any age."""
    unread = await find_unread(service)

    def find(router: Router) -> list[Question]:
        compare_waiting_charges(service, (0, TIME_MS_MAX), router)
        facts = SourceFacts(router)
        questions = [*unread, *SourceQuestions(facts).unrecorded(), *GapQuestions(facts).find((0, TIME_MS_MAX))]
        questions += find_file_questions(facts, (0, TIME_MS_MAX)) + list_late_starts(service, facts)
        questions += find_deck_questions(service, (0, TIME_MS_MAX))
        visible = (each for each in questions if each.missing[0].kind != "waiting")
        return [
            *(each._replace(source=facts.title_of(each.source)) for each in visible),
            *find_review_questions(router),
        ]

    return await service.read_router(find)


async def _read_priced(service: CarrierService) -> list[OwnCalls]:
    days = (now_ms() - 2 * HOLD_MS) // DAY_MS, now_ms() // DAY_MS
    runners = [runner for name, runner in service.chains.items() if name not in service.closed]
    chains = await asyncio.gather(*(count_chain(runner, days) for runner in runners))
    return [calls for chain in chains for calls in chain.settled]


def _describe_question(service: CarrierService, question: Question, priced: Sequence[OwnCalls]) -> QuestionView:
    (item,) = make_open_items(question.missing, priced, service.carrier.name, {})
    return QuestionView(
        id=question.id,
        kind=item.kind,
        source=question.source,
        text=question.text,
        from_ms=min(calls.from_ms for calls in question.missing),
        until_ms=max(calls.until_ms for calls in question.missing),
        size=item.size,
        worth=item.worth,
        can_confirm=question.confirm is not None,
        can_retire=question.retire is not None,
        finding=_FINDINGS.get(item.kind, "no calls are missing"),
        stops_closing=question.stops_closing,
    )


async def post_decision(request: web.Request) -> QuestionView:
    """Note that the calls of a question are in order; return the question."""
    service, question_id = request.app[SERVICE], request.match_info["question_id"]
    service.tokens.require(request, "settle")
    asked = await read_json(request, SourceDecision)
    question = next((each for each in await _find_questions(service) if each.id == question_id), None)
    if question is None:
        hint = "It may have been answered, or may have changed. List the sources again"
        raise NotFound("no such question", where="question_id", actual=question_id, hint=hint)
    if question.confirm is None:
        raise FieldError("this question cannot be decided", hint="Fix the cause of the delay")
    if (decide := question.retire if asked.is_retired else question.confirm) is None:
        raise FieldError("only a source that has had no call since can be retired", where="is_retired")
    view = _describe_question(service, question, await _read_priced(service))
    await asyncio.to_thread(decide)
    decision = f"the source ({question.source}) is no longer used" if asked.is_retired else view.finding
    text = f"Confirmed that {decision} ({view.size}): {question.text.partition('. ')[0]}"
    await asyncio.to_thread(record_activity, service.carrier, "books", text)
    return view


async def post_undo(request: web.Request) -> FileView:
    """Begin to undo an import; return its file."""
    service, file_id = request.app[SERVICE], request.match_info["file_id"]
    bearer = service.tokens.require(request, "settle")
    asked = await read_json(request, UndoRequest)
    if not re.fullmatch(r"[0-7][0-9a-f]{11}", file_id) or not (number := int(file_id, 16)):
        raise NotFound("no such import", where="file_id", actual=file_id)
    with as_invalid_input():
        reason = normalize_reason(asked.reason)
    actor = f"{asked.person.strip()} ({bearer.name})" if asked.person.strip() else bearer.name
    await request.app[UNDOER].begin(number, reason=reason, actor=actor)
    return await service.read_router(lambda router: _lister(request, router).file(number))


SOURCE_ROUTES: Final = (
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
    Route(
        "POST",
        "/v1/sources/files/{file_id}/undo",
        post_undo,
        "postImportUndo",
        "Undo an import",
        "The undo continues in the background, also after a restart, until the file's `state` is `undone`.",
        parameters=[Parameter("file_id", str, "The file's `id`, or the `file_id` of an import's result.")],
        body=Content(UndoRequest, example={"reason": "Read in the wrong time zone"}),
        roles=["settle"],
        errors=[404, 503],
    ),
)
