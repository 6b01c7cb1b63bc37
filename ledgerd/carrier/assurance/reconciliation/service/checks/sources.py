"""Turns the state of each configured source into findings, whatever its kind.

Nothing shows which calls a source still holds, so they may be any partner's, and of any earlier day.

Source: docs/operate/sources.md, "States".
"""

from collections.abc import AsyncIterator, Iterable, Iterator
from functools import partial
from pathlib import Path

from ledger.storage.durable_files import disk_errors
from ledger.util.time_units import DAY_MS
from ledgerd.agent.sources.downtime import RecurringDowntime
from ledgerd.agent.sources.source_gaps import SourceGap, SourceGaps
from ledgerd.agent.sources.source_states import SourceState, confirm_removal, list_former_sources
from ledgerd.carrier.assurance.reconciliation.service.checks.facts import STARTING_MS, Facts
from ledgerd.carrier.billing.findings import Advice, Finding, Question, question_id
from ledgerd.carrier.installation.reconciliation import ItemKind, Size


async def find_unread_watches(facts: Facts) -> AsyncIterator[Finding]:
    """Find the sources that may still hold calls, or have lost some."""
    states = await facts.read_sources()
    since_ms = {watch.name: watch.counters.failing_since_ms for watch in facts.service.intake.watches}

    def list_findings(_: object) -> list[Finding]:
        # A topic's offsets show exactly what is unread or lost, even if its readers fail. See ``topics``.
        others = (state for state in states if state.kind != "topic")
        return [finding for state in others for finding in _about_source(facts, state, since_ms[state.name])]

    for finding in await facts.service.read_router(list_findings):
        yield finding


def _about_source(facts: Facts, state: SourceState, failing_since_ms: int) -> Iterator[Finding]:
    unknown = f"an unknown number of calls in the source '{state.name}'"
    if state.state == "failing":
        # A confirmation must not hide the next outage.
        decision = f"watch/{state.name}/{failing_since_ms}".encode()
        kind: ItemKind = "unread_files" if state.kind == "directory" else "unread_source"
        remedy = "Ask your operator to restore access to it"
        advice = Advice(f"{unknown}, which cannot be read ({state.cause})", remedy, "ledgerctl doctor")
        text = f"The source '{state.name}' cannot be read ({state.cause}). {remedy}."
        for question in _ask_unless_confirmed(facts, decision, text):
            yield Finding(kind, "", 0, facts.now_ms, Size(1), question=question, advice=advice)
    elif state.state == "behind":
        advice = Advice(f"{unknown}, which is behind ({state.cause})", "Retry in a few minutes", "ledgerctl doctor")
        is_task = state.lag_ms >= STARTING_MS
        yield Finding("unread_source", "", 0, facts.now_ms, Size(1), is_task=is_task, advice=advice)
    yield from _about_gaps(facts, state.name, state.gaps)
    if state.warning:
        text = f"the source '{state.name}' may lack calls: {state.warning}"
        advice = Advice(text, "Correct the secret on these devices, and have their CDRs sent again", "ledgerctl doctor")
        yield Finding("source_notice", "", 0, facts.now_ms, Size(1), stops_closing=False, advice=advice)


def find_former_watches(facts: Facts) -> Iterator[Finding]:
    """Find the sources that have left the configuration. That is a notice, but their gaps remain."""
    directory = facts.router.directory / "watch"
    for name in list_former_sources(directory, [watch.name for watch in facts.service.intake.watches]):
        yield from _about_gaps(facts, name, SourceGaps(directory, name).read_lost())
        # A source that returns, is read and leaves again is a new question.
        files = (path for path in directory.glob(f"{name}.*") if path.suffix != ".removed")
        changed_ns = max((path.stat().st_mtime_ns for path in files), default=0)
        problem = f"source '{name}' is no longer configured, so its calls are not read"
        remedy = "If it was removed on purpose, confirm on the Import page that no calls are missing"
        advice = Advice(f"the {problem}", remedy, "ledgerctl sources list")
        decision = f"former watch/{name}/{changed_ns}".encode()
        for asked in _ask_unless_confirmed(facts, decision, f"The {problem}. {remedy}."):
            question = asked._replace(confirm=partial(_confirm_removal, facts, name, decision))
            yield Finding(
                "source_notice", "", 0, facts.now_ms, Size(1), stops_closing=False, question=question, advice=advice
            )


def _confirm_removal(facts: Facts, name: str, decision: bytes) -> None:
    facts.router.store.sources.files.ignore([decision])
    # The doctor reads no database.
    with disk_errors(facts.router.directory):
        confirm_removal(facts.router.directory / "watch", name)


def _about_downtime(facts: Facts, name: str, gap: SourceGap) -> Finding:
    text = f"an unknown number of calls that the source '{name}' may have missed ({gap.describe()})"
    remedy = "Import the missing CDRs if there are any, and then confirm that on the Import page"
    directory = facts.router.directory / "watch"
    may_recur = gap.until_ms - gap.from_ms < DAY_MS
    question = Question(
        question_id("downtime", name, gap.from_ms),
        "",
        f"The source '{name}' may have missed calls: {gap.describe()}.",
        confirm=partial(_confirm_downtime, directory, name, gap, is_recurring=False),
        confirm_always=partial(_confirm_downtime, directory, name, gap, is_recurring=True) if may_recur else None,
    )
    advice = Advice(text, remedy, "ledgerctl sources list")
    return Finding("source_gap", "", gap.from_ms, gap.until_ms, Size(1), question=question, advice=advice)


def _confirm_downtime(directory: Path, name: str, gap: SourceGap, *, is_recurring: bool) -> None:
    gaps = SourceGaps(directory, name)
    recurring = RecurringDowntime(directory, name)
    with disk_errors(directory):
        if is_recurring:
            recurring.add(gap)
        gaps.remove([gap, *filter(recurring.covers, gaps.read_lost())])


def _about_gaps(facts: Facts, name: str, gaps: Iterable[SourceGap]) -> Iterator[Finding]:
    for gap in gaps:
        if gap.from_ms:
            yield _about_downtime(facts, name, gap)
            continue
        text = f"an unknown number of calls that the source '{name}' has lost ({gap.describe()})"
        advice = Advice(text, "Import or resend the missing CDRs, and then confirm that", "ledgerctl resent")
        yield Finding("source_gap", "", 0, gap.until_ms or facts.now_ms, Size(1), advice=advice)


def _ask_unless_confirmed(facts: Facts, decision: bytes, text: str) -> Iterator[Question]:
    log = facts.router.store.sources.files
    if not log.is_ignored(decision):
        yield Question(question_id("watch", decision), "", text, partial(log.ignore, [decision]))
