"""Breaches of service levels on the carrier's chains, as notifications.

Source: docs/operate/service-levels.md, "Alarms".
"""

from collections.abc import Iterator

from ledger.util.time_units import DAY_MS
from ledgerd.audit.chain.month_blocks import month_span_ms
from ledgerd.carrier.billing.books.reminders import Reminder
from ledgerd.carrier.service.carrier_service import CarrierService
from ledgerd.node.api.levels.counting_job import COUNTING_JOB
from ledgerd.node.api.levels.current_month import breaches_of
from ledgerd.rating.periods import format_day


def breach_reminders(service: CarrierService) -> Iterator[Reminder]:
    """Yield a notification for each breach, which is sent once for a level, member and month."""
    for chain, runner in sorted(service.chains.items()):
        if (
            runner.running is None
            or runner.api is None
            or chain in service.closed
            or COUNTING_JOB not in runner.api.app
        ):
            continue
        for breach in breaches_of(runner.running.node, runner.api.app[COUNTING_JOB]):
            # The history deletes the lowest keys first, so this one stays until the month is over.
            end_day = format_day(month_span_ms(breach.month)[1] // DAY_MS)
            yield Reminder(
                event="level breached",
                partner="",
                title=f"{breach.member_id} is in breach of the service level {breach.level}",
                text=f"On the chain {chain}, {breach.text}.",
                page=f"chains/{chain}/#/governance?view=levels&month={breach.month}",
                key=f"{end_day} level {chain} {breach.level} {breach.member_id}",
            )
