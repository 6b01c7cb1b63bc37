"""Reads what the checks need, once and only on demand."""

import asyncio
from collections import Counter
from collections.abc import Callable, Mapping
from functools import cached_property
from typing import Final

from ledger.util.time_units import DAY_MS, HOUR_MS
from ledgerd.agent.call_counts import read_received_by_day
from ledgerd.agent.sources.source_states import SourceState, read_state
from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.assurance.reconciliation.service.balance import Balance, read_balance
from ledgerd.carrier.backoffice.imports.import_progress import format_file_id
from ledgerd.carrier.billing.findings import Finding
from ledgerd.carrier.installation.reconciliation import Size
from ledgerd.carrier.mediation.routed_calls.table import HOLD_MS
from ledgerd.carrier.mediation.router.router import Router
from ledgerd.carrier.mediation.sources.file_log import SourceFile
from ledgerd.carrier.mediation.sources.source_counts import DAY_HOURS, HourCount, Hours, sum_counts
from ledgerd.carrier.mediation.workers.hub import TopicCheck
from ledgerd.carrier.service.carrier_service import CarrierService
from ledgerd.carrier.service.chain_calls import PASSING_MS
from ledgerd.carrier.service.chain_runner import ChainRunner
from ledgerd.rating.periods import Days

STARTING_MS: Final = 10_000
"""For this long after the start, a statement waits for the sources to be read for the first time."""
STARTING_POLL_S: Final = 0.1


class Facts:
    """A carrier's service at one moment. Properties block; they and the methods raise StoreError.

    Attributes:
        partner: whose calls are checked; empty for all.
        from_ms: with ``until_ms``, when they were set up.
        days: those of that span in UTC. Without a start, the days for which calls are held.
        is_period: whether this is for a partner's statement, which is worth waiting for.
        findings: those of the checks so far.
    """

    def __init__(
        self, service: CarrierService, partner: str = "", from_ms: int | None = None, until_ms: int | None = None
    ) -> None:
        self.service = service
        self.partner = partner
        self.now_ms = now_ms()
        self.has_start = from_ms is not None
        self.from_ms = from_ms or 0
        self.until_ms = until_ms or self.now_ms + DAY_MS
        first_ms = self.now_ms - HOLD_MS if from_ms is None else from_ms
        self.days: Days = first_ms // DAY_MS, (self.until_ms - 1) // DAY_MS
        self.is_period = bool(partner) and self.has_start
        self.findings: list[Finding] = []
        self._topics: TopicCheck | None = None
        self._sources: list[SourceState] | None = None
        self._balance: Balance | None = None

    @property
    def router(self) -> Router:
        """The router. It may be used only within ``CarrierService.read_router``."""
        return self.service.router

    @property
    def runners(self) -> list[ChainRunner]:
        """The chains that are not closed."""
        return [runner for name, runner in list(self.service.chains.items()) if name not in self.service.closed]

    def concerns(self, finding: Finding) -> bool:
        """Return whether a finding may be of the partner and the span. This reads nothing."""
        if self.partner and finding.partner not in {"", self.partner}:
            return False
        # Only the day of delivered calls is known. Those that have only just ended did not begin in an earlier period.
        if finding.is_passing and self.until_ms < min(finding.until_ms, now_ms() - PASSING_MS):
            return False
        return finding.from_ms < self.until_ms and self.from_ms < finding.until_ms

    async def read_sources(self) -> list[SourceState]:
        """Return the state of each configured source."""
        while self._sources is None:
            states = list(map(read_state, self.service.intake.watches))
            is_starting = any(
                state.state == "behind" and state.lag_ms < STARTING_MS and state.kind != "topic" for state in states
            )
            if self.partner and is_starting:
                await asyncio.sleep(STARTING_POLL_S)
            else:
                self._sources = states
        return self._sources

    async def read_topics(self) -> TopicCheck:
        """Return how far the Kafka topics have been read."""
        if self._topics is None:
            workers = self.service.intake.workers
            # Only what concerns one account, such as a statement, is worth waiting for the brokers and the router.
            self._topics = await workers.check_topics() if self.partner else workers.recent_check()
        return self._topics

    async def read_balance(self) -> Balance:
        """Return where the received calls are."""
        if self._balance is None:
            self._balance = await read_balance(
                self.service, self.runners, self.partner, self.days, (self.from_ms, self.until_ms)
            )
        return self._balance

    @property
    def settled_days(self) -> set[int]:
        """The days on which accounts have calls, once the balance is read. Another machine may have recorded them."""
        chains = self._balance.flow.chains if self._balance else ()
        return {calls.day for chain in chains for calls in chain.settled if calls.priced}

    @property
    def span_hours(self) -> range:
        """The hours of the span that have ended."""
        return range(self.from_ms // HOUR_MS, min(-(-self.until_ms // HOUR_MS), self.now_ms // HOUR_MS))

    @cached_property
    def files(self) -> Mapping[int, SourceFile]:
        """The imported and the undone files, by number."""
        return self.router.store.sources.files.files()

    @cached_property
    def hours(self) -> Mapping[str, Hours]:
        """The hours of each source."""
        return self.router.store.sources.counts.read_hours(self.now_ms)

    @cached_property
    def calls_by_day(self) -> Mapping[int, int]:
        """The answered calls of all sources, for each day that has any call."""
        calls = Counter[int]()
        for hours in self.hours.values():
            for hour, count in hours.items():
                calls[hour // DAY_HOURS] += count.calls
        # Before hours were counted, only the sum of each day was.
        since_ms = self.router.store.sources.counts.hours_since_ms
        received = read_received_by_day(self.router.vault) if since_ms else {}
        return {**calls, **{day: count for day, count in received.items() if day * DAY_MS < since_ms}}

    @cached_property
    def quiet_hours(self) -> Mapping[str, list[range]]:
        """By source, the hours for which a person has confirmed that no calls are missing."""
        return self.router.store.sources.files.quiet_hours()

    @cached_property
    def totals(self) -> HourCount:
        """The sum of all hours of all sources."""
        return sum_counts(count for hours in self.hours.values() for count in hours.values())

    @cached_property
    def unrelated_sources(self) -> set[str]:
        """The sources that have only other partners' calls."""
        return (
            self.router.store.sources.counts.read_unrelated(self.partner, self.router.table) if self.partner else set()
        )

    @cached_property
    def title_of(self) -> Callable[[str], str]:
        """Names a source for a person."""
        return self.router.store.sources.read_titles()

    def name_of(self, file: int) -> str:
        """Return a file's name for a person."""
        known = self.files.get(file)
        name = (known and known.name) or "".join(each.name for each in self.router.store.sources.files.watched(file))
        return name or f"the file {format_file_id(file)}"

    def size_of_calls(self, calls: int) -> Size:
        """Return the size of some answered calls of average duration."""
        return Size(calls, calls * self.totals.seconds // max(self.totals.calls, 1))

    def size_of_rows(self, rows: int, source: str = "") -> Size:
        """Return the answered calls that some unread rows probably have. source: empty if it is unknown."""
        totals = sum_counts(self.hours.get(source, {}).values()) if source else self.totals
        if not totals.calls:
            return Size(rows)
        calls = max(rows * totals.calls // totals.rows, 1)
        return Size(calls, calls * totals.seconds // totals.calls)
