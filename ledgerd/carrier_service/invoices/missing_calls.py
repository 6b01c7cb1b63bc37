"""Finds reasons why the account may lack calls that a supplier has rightly billed."""

from __future__ import annotations

import asyncio

from ledger.util.time_units import DAY_MS
from ledgerd.agent.intake.watched_files import parse_since
from ledgerd.carrier.directory import Chain
from ledgerd.carrier_service.reconcile import DAYS_MAX, Scope, reconcile
from ledgerd.carrier_service.service import CarrierService
from ledgerd.config.options import read_toml
from ledgerd.file_checks.web.messages import Question
from ledgerd.rating.periods import format_day
from ledgerd.runtime.clock import now_ms


async def missing_call_questions(
    service: CarrierService, chain: Chain, partner: str, span_ms: tuple[int, int]
) -> list[Question]:
    """Return a doubt for each kind of call in a span of time that is held, rejected or too old. Raises LedgerError."""
    oldest_ms, texts = await asyncio.to_thread(_oldest_recordable_ms, chain), []
    if span_ms[0] < oldest_ms:
        texts.append(
            f"Your calls up to {format_day(oldest_ms // DAY_MS)} may be missing from the account, because they were "
            "too old to be recorded. Check this file against an export of your calls instead."
        )
    from_ms, until_ms, step_ms = max(span_ms[0], oldest_ms), min(span_ms[1], now_ms()), DAYS_MAX * DAY_MS
    for start_ms in range(from_ms, until_ms, step_ms):
        reconciliation = await reconcile(service, Scope(partner, start_ms, min(start_ms + step_ms, until_ms)))
        texts += [
            f"The account may lack some of your calls in this period: {item.text}. {item.remedy}."
            for item in reconciliation.items
            if item.size.calls > 0
        ]
    return [Question(text, []) for text in dict.fromkeys(texts)]


def _oldest_recordable_ms(chain: Chain) -> int:
    """Return the time before which the chain never accepted calls, or a watch skips them."""
    genesis, config = chain.read_genesis(), chain.carrier.agent_config
    watches = read_toml(config).get("watch", {}) if config.exists() else {}
    skipped_until_ms = [parse_since(table, f"watch.{name}") for name, table in watches.items()]
    return max([genesis.genesis_time_ms - genesis.parameters.record_window_ms, *skipped_until_ms])
