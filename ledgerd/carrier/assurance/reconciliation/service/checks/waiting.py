"""Finds the CDRs that wait for an answer, and the calls that a proxy has lost.

Source: docs/connect/agent.md, "Questions".
"""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import closing
from functools import partial
from pathlib import Path

from ledger.util.time_units import DAY_MS, HOUR_MS
from ledgerd.agent.dead_letters.queue import DeadLetterQueue, QueueEvent
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.runtime.count_format import format_count
from ledgerd.carrier.assurance.reconciliation.service.checks.facts import Facts
from ledgerd.carrier.billing.findings import Advice, Finding, Question, format_minute, question_id
from ledgerd.carrier.mediation.router.dead_calls import DeadCall
from ledgerd.cdr.platforms.questions import LOST_CALL, QUESTIONS

LOST_CALL_MS_MAX = 4 * HOUR_MS
"""How long before the restart a lost call may have been set up."""


def _waiting_calls(facts: Facts) -> list[DeadCall]:
    router = facts.router
    calls = facts.service.dead_calls.find(router.directory, router.adapters.by_kind, router.table).open
    return [call for call in calls if call.waiting is not None and call.partner != router.table.carrier]


def find_unanswered_questions(facts: Facts) -> Iterator[Finding]:
    """Find the calls whose duration depends on an answer that their platform lacks."""
    for call in _waiting_calls(facts):
        if call.waiting is None or call.waiting.question == LOST_CALL:
            continue
        platform = call.waiting.platform
        asked = QUESTIONS[call.waiting.question]
        text = f"CDRs from {platform} wait for your answer: {asked.doubt}. {asked.describe_commands(platform)}."
        advice = Advice(
            f"{{size}} from {platform} waiting for an answer: {asked.doubt}",
            "Answer once for this platform, and they are recorded",
            "ledgerctl sources list",
        )
        question = Question(question_id("answer", platform, asked.name), platform, text)
        span_ms = call.time_ms, call.time_ms + 1
        yield Finding("dead_letters", call.partner, *span_ms, call.size, question=question, advice=advice)


def find_calls_lost_by_proxies(facts: Facts) -> Iterator[Finding]:
    """Find the calls that ended without a dialog, with one question for each restart."""
    by_restart = defaultdict[tuple[str, int], list[DeadCall]](list)
    for call in _waiting_calls(facts):
        if call.waiting is not None and call.waiting.question == LOST_CALL:
            # Without a recent restart, a day's calls share a question.
            since_ms = call.time_ms if call.waiting.is_after_restart else call.time_ms // DAY_MS * DAY_MS
            by_restart[call.waiting.platform, since_ms].append(call)
    for (platform, since_ms), calls in by_restart.items():
        letters = [call.waiting for call in calls if call.waiting is not None]
        when = (
            f"at its restart of {format_minute(since_ms)}"
            if letters[0].is_after_restart
            else f"on {format_minute(since_ms)[:10]}"
        )
        count = format_count(len({letter.call_id for letter in letters}), "answered call")
        text = (
            f"The proxy ({platform}) lost {count} {when} UTC, so there are no CDRs. To bill them, look them up in "
            "the partner's records, and import them. They are listed among the rejected CDRs."
        )
        confirm = partial(_drop_letters, facts.router.directory, [letter.letter_id for letter in letters])
        question = Question(question_id("restart", platform, since_ms), platform, text, confirm)
        # A call that was ringing is reported twice: at its answer, and at its BYE.
        distinct = {(letter.call_id, call.partner): call for letter, call in zip(letters, calls, strict=True)}
        for call in distinct.values():
            span_ms = call.time_ms - LOST_CALL_MS_MAX, call.time_ms + 1
            yield Finding("dead_letters", call.partner, *span_ms, call.size, question=question, wording="lost_by_proxy")


def _drop_letters(spool: Path, ids: Sequence[str]) -> None:
    with closing(DeadLetterQueue(spool)) as letters:
        letters.add([QueueEvent("dropped", id_, now_ms()) for id_ in dict.fromkeys(ids) if id_ in letters])
