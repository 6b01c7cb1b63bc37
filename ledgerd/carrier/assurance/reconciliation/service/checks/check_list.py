"""The list of all checks, and how they are run.

A fact or a gross fault stops a closing, and a suspicion is a notice. What the data cannot show is a limit in
docs/settle/closing.md, and no reason for a further check. Each check must pass the months in
tests/integration/carrier/assurance/reconciliation/service/checks/test_honest_months.py.

Source: docs/settle/closing.md, "What stops a closing".
"""

from collections.abc import AsyncIterator, Callable, Iterator
from enum import Flag, auto
from typing import Final

from ledgerd.carrier.assurance.reconciliation.service.checks import (
    decks,
    feeds,
    inputs,
    repeats,
    sequences,
    sources,
    stages,
    topics,
    waiting,
)
from ledgerd.carrier.assurance.reconciliation.service.checks.facts import Facts
from ledgerd.carrier.billing.findings import Finding

Check = Callable[[Facts], Iterator[Finding] | AsyncIterator[Finding]]
"""One that is not asynchronous may block, and may use the router."""


class View(Flag):
    """Where findings are shown."""

    PERIOD = auto()
    """The review and the closing of a partner's period."""
    TASKS = auto()
    """The start page, the doctor and the metrics."""
    QUESTIONS = auto()
    """The Import page, where a person decides."""


_PERIOD_OR_TASKS: Final = View.PERIOD | View.TASKS
_PERIOD_OR_QUESTIONS: Final = View.PERIOD | View.QUESTIONS
_ALL: Final = View.PERIOD | View.TASKS | View.QUESTIONS
CHECKS: Final[dict[Check, View]] = {
    # Calls that are not in an account. These follow the calls' way, so that none is missed between two stages.
    inputs.find_unfinished_imports: _ALL,
    inputs.find_unfinished_undos: _ALL,
    sources.find_unread_watches: _ALL,
    sources.find_former_watches: _ALL,
    inputs.find_unread_watched_files: _ALL,
    topics.find_unread_messages: _PERIOD_OR_TASKS,
    stages.find_unjoined_calls: View.PERIOD,
    stages.find_unfinished_decisions: _PERIOD_OR_TASKS,
    stages.find_unbalanced_calls: _PERIOD_OR_TASKS,
    waiting.find_unanswered_questions: _ALL,
    waiting.find_calls_lost_by_proxies: _ALL,
    stages.find_moving_calls: _PERIOD_OR_TASKS,
    stages.find_uncorrected_calls: View.PERIOD,
    stages.find_unheld_calls: _PERIOD_OR_TASKS,
    stages.find_lost_calls: View.PERIOD,
    stages.find_erased_calls: View.PERIOD,
    inputs.find_skipped_rows: _ALL,
    inputs.find_dropped_copies: _ALL,
    sequences.find_missing_numbers: _PERIOD_OR_QUESTIONS,
    sequences.find_missing_files: _PERIOD_OR_QUESTIONS,
    # Calls that were read, routed or priced in a doubtful way.
    inputs.find_misread_calls: _ALL,
    decks.find_assumed_terms: _PERIOD_OR_QUESTIONS,
    decks.find_unrated_ported_calls: _PERIOD_OR_TASKS,
    repeats.find_listed_copies: _PERIOD_OR_TASKS,
    stages.find_misrouted_calls: _PERIOD_OR_TASKS,
    # Gross faults. The third, a source in the wrong time zone, is found on arrival, and its calls are held.
    feeds.find_empty_days: _PERIOD_OR_QUESTIONS,
    feeds.find_ended_feeds: _PERIOD_OR_QUESTIONS,
    repeats.find_paired_calls: _PERIOD_OR_QUESTIONS,
    # Suspicions.
    feeds.find_thin_days: _PERIOD_OR_QUESTIONS,
    feeds.find_late_start: View.PERIOD,
    feeds.find_missing_last_day: View.PERIOD,
    stages.find_unpaired_legs: View.PERIOD,
    repeats.find_uncompared_feeds: _PERIOD_OR_QUESTIONS,
    repeats.find_timed_out_calls: View.PERIOD,
}


async def run_checks(facts: Facts, view: View) -> list[Finding]:
    """Return the findings of the checks for a view. Raises LedgerError."""
    for check, views in CHECKS.items():
        if view in views:
            facts.findings += await _collect(facts, check(facts))
    return facts.findings


async def _collect(facts: Facts, findings: Iterator[Finding] | AsyncIterator[Finding]) -> list[Finding]:
    if isinstance(findings, AsyncIterator):
        return [finding async for finding in findings]
    return await facts.service.read_router(lambda _: list(findings))
