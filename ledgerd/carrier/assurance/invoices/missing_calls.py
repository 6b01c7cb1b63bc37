"""Finds reasons why the account may lack calls that a supplier has rightly billed."""

import asyncio
from collections.abc import Collection, Sequence
from itertools import pairwise
from typing import Final

from ledger.storage.durable_files import is_present
from ledger.util.time_units import DAY_MS
from ledgerd.agent.call_counts import DISCARDED, DISCARDED_UNDATED, read_call_counts
from ledgerd.agent.sources.watched_files import parse_since
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.runtime.count_format import format_count
from ledgerd.carrier.assurance.invoices.account_files import CallTimes
from ledgerd.carrier.assurance.reconciliation.service.reconcile import DAYS_MAX, Scope, reconcile
from ledgerd.carrier.billing.finding_kinds import Trait, has_trait
from ledgerd.carrier.installation.directory import Chain
from ledgerd.carrier.installation.reconciliation import Size
from ledgerd.carrier.mediation.routed_calls.table import HISTORY_MS
from ledgerd.carrier.service.carrier_service import CarrierService
from ledgerd.file_checks.verdict.choices import Choices
from ledgerd.file_checks.web.messages import Answer, Question
from ledgerd.rating.periods import format_day
from ledgerd.setup.config.options import read_toml

UNUSUAL_INTERVALS: Final = 5
"""Fewer than 1 % of the pauses between random calls last this many mean intervals."""


def find_gaps(times: CallTimes, span_ms: tuple[int, int]) -> list[tuple[int, int]]:
    """Return the pauses between calls that a missing export may have left in a span of whole days.

    An export's days may be in another time zone, so an unusual pause of 24 hours counts wherever it begins.
    """
    from_ms = span_ms[0]
    until_ms = min(span_ms[1], now_ms())
    times_ms = [from_ms, *(time_ms for time_ms in times.daily_ends_ms if from_ms <= time_ms < until_ms), until_ms]
    unusual_ms = max(DAY_MS, UNUSUAL_INTERVALS * times.mean_interval_ms)

    def is_gap(start_ms: int, end_ms: int) -> bool:
        next_midnight_ms = start_ms + (from_ms - start_ms) % DAY_MS
        return end_ms - next_midnight_ms >= DAY_MS or end_ms - start_ms > unusual_ms

    return [pause for pause in pairwise(times_ms) if is_gap(*pause)]


async def missing_call_questions(
    service: CarrierService,
    chain: Chain,
    partner: str,
    span_ms: tuple[int, int],
    *,
    gaps: Sequence[tuple[int, int]],
    choices: Choices,
    answers: Collection[str],
) -> list[Question]:
    """Return a doubt for each kind of call in a span of time that is held, rejected, too old or not imported.

    choices: those of the check. answers: the IDs of the doubts that the user has dismissed. Raises LedgerError.
    """
    genesis = await asyncio.to_thread(chain.read_genesis)
    oldest_ms = genesis.genesis_time_ms - genesis.parameters.record_window_ms
    texts = []
    if span_ms[0] < oldest_ms:
        texts.append(
            f"Your calls up to {format_day(oldest_ms // DAY_MS)} may be missing from the account, because they were "
            "too old to be recorded. Check this file against an export of your calls instead."
        )
    from_ms = max(span_ms[0], oldest_ms)
    until_ms = min(span_ms[1], now_ms())
    step_ms = DAYS_MAX * DAY_MS
    deleted = dict[str, Size]()
    for start_ms in range(from_ms, until_ms, step_ms):
        reconciliation = await reconcile(service, Scope(partner, start_ms, min(start_ms + step_ms, until_ms)))
        texts += [
            f"The account may lack some of your calls in this period: {item.text}. {item.remedy}."
            for item in reconciliation.items
            if item.size.calls > 0 and not has_trait(item.kind, Trait.SEEN_BY_INVOICE_CHECK)
        ]
        for day in reconciliation.days:
            deleted[day.day] = day.outcomes.get("discarded", Size()) + day.outcomes.get("expired", Size())
    doubts = {}
    if size := sum(deleted.values(), Size()):
        doubts["deleted calls"] = f"Your records for this period lack {size} that expired or were discarded."
    if count := await _count_discarded(service, partner, span_ms):
        doubts["discarded CDRs"] = f"You discarded {format_count(count, 'rejected CDR')} that may be from this period."
    skipped_ms = max(await asyncio.to_thread(_skipped_until_ms, chain), now_ms() - HISTORY_MS)
    if not texts and span_ms[0] < skipped_ms:
        doubts["earlier calls"] = f"Calls up to {format_day(skipped_ms // DAY_MS)} may have been skipped as too old."
    elif not texts and (first_day := await _first_day_of_history(service, chain)) * DAY_MS >= span_ms[0] + DAY_MS:
        doubts["earlier calls"] = f"The service has none of your calls from before {format_day(first_day)}."
    if "earlier calls" in doubts:
        gaps = [gap for gap in gaps if gap[0] > span_ms[0]]
    if gaps and not texts:
        doubts["days without calls"] = _describe_gaps(gaps)
    return [Question(text, []) for text in dict.fromkeys(texts)] + [
        Question(f"{text} If any went to {partner}, import them.", [Answer("No calls are missing", choices, answer_id)])
        for answer_id, text in doubts.items()
        if answer_id not in answers
    ]


def _describe_gaps(gaps: Sequence[tuple[int, int]]) -> str:
    start_ms, end_ms = max(gaps, key=lambda gap: gap[1] - gap[0])
    days = f"between {format_day(start_ms // DAY_MS)} and {format_day(end_ms // DAY_MS)} (UTC)"
    others = f", or in {format_count(len(gaps) - 1, 'other gap')} of more than a day" if len(gaps) > 1 else ""
    return f"The account has no calls {days}{others}."


async def _count_discarded(service: CarrierService, partner: str, span_ms: tuple[int, int]) -> int:
    """Return how many CDRs that may be a partner's calls in a span were discarded before they were routed."""
    first_day = span_ms[0] // DAY_MS
    last_day = (span_ms[1] - 1) // DAY_MS
    counts = await service.read_router(lambda router: read_call_counts(router.vault, first_day, now_ms() // DAY_MS))
    return sum(
        count.calls
        for count in counts
        if count.partner in {"", partner}
        and (count.outcome == DISCARDED_UNDATED or (count.outcome == DISCARDED and count.day <= last_day))
    )


async def _first_day_of_history(service: CarrierService, chain: Chain) -> int:
    """Return the day of the earliest received call, or that on which the chain was founded if that is earlier."""
    founding_day = chain.read_genesis().genesis_time_ms // DAY_MS
    counts = await service.read_router(lambda router: read_call_counts(router.vault, 0, founding_day))
    return min((count.day for count in counts), default=founding_day)


def _skipped_until_ms(chain: Chain) -> int:
    """Return the time before which a watch skips calls; 0 if none does."""
    config = chain.carrier.agent_config
    watches = read_toml(config).get("watch", {}) if is_present(config) else {}
    return max((parse_since(table, f"watch.{name}") for name, table in watches.items()), default=0)
