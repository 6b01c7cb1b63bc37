"""Follows a chain: each step reads some final blocks, and updates the tables of matched calls in one commit.

Source: docs/settle/partners.md, "Follow the calls".
"""

from __future__ import annotations

import threading
import time
from collections.abc import Generator, Iterable, Iterator, Sequence
from contextlib import closing, contextmanager, nullcontext, suppress
from dataclasses import dataclass, field
from decimal import Decimal
from functools import cache, partial
from itertools import chain
from pathlib import Path
from typing import Any, Final

from ledger.codec import decode
from ledger.errors import ConfigError, LedgerError, StoreDamaged, StoreError, StoreLocked
from ledger.genesis import Genesis
from ledger.partner_references import AgreementStarts, ReferenceSecret
from ledger.texts import Setting
from ledger.util.time_units import DAY_MS
from ledgerd.bookkeeping.facts import AccountFacts, OpenOffer
from ledgerd.config.options import Address
from ledgerd.rating.periods import Days
from ledgerd.remote import Client
from ledgerd.remote.exported_chain import height_since, open_export
from ledgerd.runtime.clock import now_ms
from ledgerd.runtime.commit_pace import CommitPace
from ledgerd.runtime.logs import get_log
from ledgerd.settlement.agreements.agreed_terms import AgreedTerms, update_keys_and_read_terms
from ledgerd.settlement.agreements.iso_rounding import announce_iso
from ledgerd.settlement.agreements.offers import offer_state
from ledgerd.settlement.calls.account_calls import read_events
from ledgerd.settlement.calls.call_database import FILE_NAME, CallDatabase, ReadPosition
from ledgerd.settlement.calls.live_matching import LiveMatcher
from ledgerd.settlement.calls.moved_calls import read_moved_calls, with_account_heights
from ledgerd.settlement.calls.partner_records import ChainEvent, RecordsToMatchReader, RecordToMatch
from ledgerd.settlement.calls.partner_terms import PartnerTerms
from ledgerd.settlement.calls.rereading import (
    EARLY_MS,
    days_to_reread,
    find_unapplied,
    finish_rereading,
    mark_outdated,
    reread_height,
    start_rereading,
    with_added_agents,
    with_routes_fixed,
)
from ledgerd.settlement.disputes.time_shifts import confirm_shifts
from ledgerd.settlement.legs.erased_calls import read_kept_numbers
from ledgerd.settlement.legs.writer import LegWriter
from ledgerd.settlement.messages.account_log import Step
from ledgerd.settlement.messages.own_journal import Move
from ledgerd.settlement.messages.settlement_client import SettlementClient
from ledgerd.settlement.service.account_reader import AccountReader
from ledgerd.settlement.service.agent_queries import AgentQueries, FindDestinations
from ledgerd.settlement.service.alert_texts import AlertDelivery
from ledgerd.settlement.service.alerts import Webhook
from ledgerd.settlement.service.automatic_balances import BalancePeriod
from ledgerd.settlement.service.block_steps import Block, divide_into_steps
from ledgerd.settlement.service.metrics import ServiceStatus
from ledgerd.settlement.service.new_legs import BlockLegs, NewLegs
from ledgerd.settlement.service.restored_calls import RestoredCalls
from ledgerd.settlement.service.timestamping import TimestampAuthority
from ledgerd.settlement.statements.billed_prices import BilledPrices
from ledgerd.settlement.statements.day_closing import DayCloser
from ledgerd.settlement.statements.day_dropping import DayDropper
from ledgerd.settlement.statements.own_calls import OwnCallCounter, OwnCalls

POLL_INTERVAL_S: Final = 1.0
"""Interval of requests to the node for new blocks, if no events arrive."""
IDLE_MS: Final = 60_000
"""After this long without records, the database releases its cache."""
START_S_PER_PARTNER: Final = 0.05
OPEN_S: Final = 10.0
PAUSE_S: Final = 0.1
HEALTH_BYTES: Final = 1_000
OK: Final = 200
"""HTTP status of ``/healthz`` if a node is synchronised. With any other status, the node may lack blocks."""
LOGGED_DIFFERENCES_MAX: Final = 20
"""Maximum number of differences that a step logs. The tables have all of them."""


@dataclass(frozen=True, slots=True)
class SettleSettings:
    """Settings of the settlement service."""

    settlement: SettlementClient
    folder: Path
    agents: Sequence[Client]
    wait_ms: int
    """Time to wait for the partner's record of a call."""
    look_s: float = field(default=POLL_INTERVAL_S, kw_only=True)
    """Interval of requests to the node, if no events arrive."""
    is_paced: bool = field(default=False, kw_only=True)
    """Under steady traffic, read blocks in groups, unless a reader waits for them."""
    streams_events: bool = field(default=True, kw_only=True)
    """Whether to ask the nodes for their events. Otherwise the caller wakes the service after each final block."""
    local_agent: FindDestinations | None = field(default=None, kw_only=True)
    """Reads the vault of the only agent without a request."""
    new_legs: NewLegs | None = field(default=None, kw_only=True)
    """Has the legs that the agent of the carrier's chain commits with its records."""
    metrics: Address | None = None
    """Address for Prometheus."""
    alert_over: Decimal | None = None
    """Value of a day's differences above which an alert is sent."""
    webhook: Webhook | None = None
    delivery: AlertDelivery | None = field(default=None, kw_only=True)
    balances: BalancePeriod | None = None
    """For each such period, a balance is agreed with partners automatically. None: only by hand."""
    tolerance: int = 0
    """Value of differences accepted in automatic balances, in 10^-4 of the currency."""
    govern_key: Path | None = None
    """The key that signs agreements made in the browser. It is read only then, so it may be offline."""
    keep_days: int = field(default=0, kw_only=True)
    """The age at which billed calls of partners without ledgerd are dropped; 0: never."""
    timestamps: TimestampAuthority | None = field(default=None, kw_only=True)
    """Used only for an account that is based on our records alone."""


class SettlementFollower:
    """Reads new final blocks, and updates the tables of matched calls.

    Attributes:
        tables: the results; thread-safe.
        accounts: reads the accounts; thread-safe.
        starts: when each agreement whose keys were read begins.
    """

    def __init__(self, settings: SettleSettings) -> None:
        """Open the tables. Raises ConfigError, StoreError, ApiFault."""
        self._settlement, self._signer = settings.settlement, settings.settlement.signer
        self._log = get_log("ledger-settle")
        self.tables = _open_tables(settings, self._signer.chain_id, self._signer.member_id)
        self._billed = BilledPrices(self._settlement, self.tables)
        self._moves: dict[str, Move] = {}
        """By partner, for the accounts that began on another chain."""
        self._restored = RestoredCalls(
            settings.folder,
            self.tables,
            AgentQueries(settings.agents, local=settings.local_agent).look_up_numbers,
            self._settlement.member_id,
            is_shared=settings.local_agent is not None and not self._settlement.is_own_records,
        )
        self._kept = cache(lambda partner: read_kept_numbers(self._settlement.journal_of(partner)))
        self._calls, self._new_legs = self._make_writer(), settings.new_legs
        self._revisions: dict[str, int] = {}
        self._agents = len(settings.agents)
        self._closing_from_s = None if settings.is_paced else 0.0
        self._genesis: Genesis | None = None
        self._links: list[ReferenceSecret] = []
        self._agreed = AgreedTerms([], [], {}, None)
        self.starts: AgreementStarts = {}
        self._is_stale = True
        """Whether the terms of agreements may have changed since they were read."""
        self.is_incomplete = False
        """Whether the terms of some agreements are missing."""
        self._closer = DayCloser(self._settlement, self.tables)
        self._counter = OwnCallCounter(self._settlement, self.tables)
        self._dropper = DayDropper(self._settlement, self.tables, self.count_own_calls, settings.keep_days)
        self.accounts = AccountReader(self._settlement, self.tables, lambda: self.change_count)
        self._terms_reads = self._events_read = 0
        self._read_height: int | None = None
        """The node's final block when the last step ended; None if that step left something to do."""
        self._position: ReadPosition | None = None
        """The database's position when the last step ended; None unless it was synchronised then."""
        self.quiet_since: int | None = None
        """A height after which all final blocks have been empty; None if that is not known."""
        self._overdue_ms: int | None = None
        """When the next waiting record becomes a difference."""
        self._release_ms = 0
        """When cached data is next released, unless records arrive."""
        self.pace = CommitPace()
        self.progress = ServiceStatus()
        self.caught_up = threading.Event()
        """Set once all final blocks have been read for the first time."""

    def _make_writer(self) -> LegWriter | LiveMatcher:
        """Return what adds calls: as legs to own accounts, or by matching them with a partner's records."""
        look_up = self._restored.look_up_numbers
        if not self._settlement.is_own_records:
            return LiveMatcher(self.tables, look_up)
        try:
            return LegWriter(self.tables, look_up, find_billed=self._billed.find, find_kept=self._kept)
        except StoreError:
            self.tables.close()
            raise

    @property
    def settlement(self) -> SettlementClient:
        """The client that reads and sends the accounts' messages."""
        return self._settlement

    def wait_until_synced(self, height: int, timeout_s: float) -> bool:
        """Return whether the records up to a block are read; without an agreement, there are none to read."""
        if self.caught_up.is_set() and not self._links:
            return True
        # After a restart, the database can be up to date before the terms are read, without which no call is counted.
        is_synced = self.tables.wait_until_synced(height, timeout_s)
        return is_synced and (self._terms_reads > 0 or self.caught_up.wait(timeout_s))

    def billing_zones(self) -> dict[str, str]:
        """Return the time zone of the latest agreement with each partner."""
        return {each.partner: "UTC" if each.billing is None else each.billing.zone for each in self._agreed.terms}

    def terms_with(self, partner: str) -> list[PartnerTerms]:
        """Return the terms of each agreement with a partner, the latest last."""
        return [each for each in self._agreed.terms if each.partner == partner]

    def count_own_calls(self, days: Days) -> list[OwnCalls]:
        """Return our answered calls of some days in UTC, by day and partner. Raises LedgerError."""
        import duckdb

        try:
            return self._counter.count(self._agreed.terms, days)
        except duckdb.Error as error:
            raise StoreError(f"cannot read the settlement database: {str(error).splitlines()[0]}") from None

    @property
    def change_count(self) -> int:
        """A number that grows whenever calls, agreements or messages have changed."""
        return self._terms_reads + self.tables.change_count

    @property
    def message_version(self) -> int:
        """A number that grows whenever agreements, statements or messages may have changed, but not with calls."""
        return self._terms_reads + self._events_read

    def read_call_version(self) -> tuple[int, int | None]:
        """Return a value that changes with ``change_count``, and when a record stops waiting for the partner's."""
        return self.change_count, self._overdue_ms

    def read_open_offers(self) -> list[OpenOffer]:
        """Return the partners' offers that await our response. Raises LedgerError."""
        offers = []
        for partner in sorted(self._settlement.partners()) if self._settlement.allows(Step.OFFER) else ():
            entry, mail = self._settlement.agreement_with(partner), self._settlement.correspondence(partner)
            for received in mail.offers:
                if received.sender == partner and offer_state(received, entry, mail) == "open":
                    offer = received.offered.offer
                    offers.append(OpenOffer(partner, offer.terms.hex(), offer.first_day, offer.expires_ms))
        return offers

    def read_money_version(self) -> tuple[int, int | None]:
        """Return a value that changes with ``change_count``, and as soon as we have closed a period alone."""
        # If the account's files are damaged, reading it reports that.
        with suppress(LedgerError):
            return self.change_count, sum(self._settlement.revisions().values())
        return self.change_count, None

    def read_money(self, height: int, timeout_s: float) -> list[AccountFacts]:
        """Return the amounts of all accounts, after waiting for the records up to a block."""
        import duckdb

        # If the database is closed or damaged, each account reports that.
        with suppress(duckdb.Error):
            self.wait_until_synced(height, timeout_s)
        return self.accounts.read_money(sorted(self.billing_zones()), height)

    def is_bound_to(self, partner: str) -> bool:
        """Return whether we have had an agreement with a partner, or it can accept our offer. Raises LedgerError."""
        entry, mail = self._settlement.agreement_with(partner), self._settlement.correspondence(partner)
        offers = (each for each in mail.offers if each.sender != partner)
        return entry is not None or any(offer_state(each, entry, mail) == "open" for each in offers)

    def is_idle(self) -> bool:
        """Return whether ``catch_up`` has nothing to do unless there is a new block."""
        is_waiting = self._is_overdue(now_ms()) or self.is_incomplete or self._is_stale or self._read_height is None
        has_work = self._closer.is_due or self._dropper.is_due or self._restored.is_due
        if is_waiting or has_work or self.tables.awaited.is_set() or self.tables.damage is not None:
            return False
        with suppress(LedgerError):
            return self._settlement.key_store.read_reference_keys() == self._links
        return False

    @property
    def _has_unreadable_account(self) -> bool:
        return isinstance(self._calls, LegWriter) and bool(self._calls.unreadable)

    def _is_overdue(self, time_ms: int) -> bool:
        return self._overdue_ms is not None and self._overdue_ms <= time_ms

    def reload_terms(self) -> None:
        """Read the terms of all agreements again in the next step."""
        self._is_stale = True
        self._settlement.chain.forget_lists()

    def send_confirmations(self) -> None:
        """Tell partners what this release applies. Any thread can call this. Raises LedgerError."""
        for partner in self._agreed.unconfirmed:
            confirm_shifts(self._settlement, partner)
            announce_iso(self._settlement, partner)

    def catch_up(self) -> None:
        """Process all final blocks. Raises LedgerError; earlier results are kept."""
        fault: LedgerError | None = None
        for client in self._signer.clients:
            try:
                self._is_stale |= self._restored.find_new_numbers(client, self._agreed.terms)
                self._catch_up_with(client)
            except LedgerError as error:
                fault, self.quiet_since = fault or error, None
            else:
                return
        raise fault or ConfigError("no node is configured", where=Setting("node"))

    def _catch_up_with(self, client: Client) -> None:
        final_height = client.get("/v1/head")["final"]["height"]
        # Without an agreement no blocks are read, and any new one may have the first.
        self._is_stale |= not self._links and final_height != self.progress.final_height
        self.progress.final_height = final_height
        self._is_stale |= self._settlement.key_store.read_reference_keys() != self._links
        before, self._revisions = self._revisions, self._settlement.revisions()
        self._is_stale |= before != self._revisions
        if self._is_stale or self._is_overdue(now_ms()):
            self._read_height = self._position = None
        if final_height != self._read_height:
            position, self._read_height, self._position = self._position, None, None
            if position is not None and 0 < position.height < final_height:
                self._read_new_blocks(client, position)
            else:
                self.quiet_since = None
                self._process_changes(client, final_height)
            self._read_height = final_height
        if self._links:
            self.progress.caught_up_ms = now_ms()
        if self._links and self._may_close_days():
            self._closer.take_step({link.member_id for link in self._links})
            # Only summed days can be dropped, and each account is visited just once an hour.
            if not self._closer.has_more:
                self._dropper.take_step()
        if now_ms() >= self._release_ms:
            self._release_ms = now_ms() + IDLE_MS
            self.tables.release_memory()

    def _may_close_days(self) -> bool:
        """Return False while a service that has just started reads its accounts, which summing would slow down."""
        if self._closing_from_s is None:
            self._closing_from_s = time.monotonic() + START_S_PER_PARTNER * len(self.billing_zones())
        return time.monotonic() >= self._closing_from_s

    def _read_new_blocks(self, client: Client, position: ReadPosition) -> None:
        """Read the blocks after a finished step. Empty ones, such as heartbeats, cost a single statement."""
        height, time_ms = position.height, position.time_ms + 1
        with closing(self._open_blocks(client, height + 1, are_new=True)) as blocks:
            for block in blocks:
                height, time_ms = block.height, max(time_ms, block.time_ms)
                if isinstance(block, BlockLegs) or not block.is_empty or self._is_overdue(time_ms):
                    self.quiet_since = None
                    self._add_blocks(chain([block], blocks), height)
                    break
            else:
                if height > position.height:
                    self.tables.skip_empty_blocks(height, time_ms)
                    self._position = position._replace(height=height, time_ms=time_ms)
                    self.quiet_since = self.quiet_since or position.height
                return
        self._apply_terms(client)
        self._finish_step()

    def _process_changes(self, client: Client, final_height: int) -> None:
        self._apply_terms(client)
        if self._links:
            last = self.tables.read_position().height
            if final_height > last:
                self._read_blocks(client, last + 1 if last else self._first_height(client))
                self._apply_terms(client)
            else:
                self._report_overdue_records(client, last)
        self._finish_step()

    def _finish_step(self) -> None:
        self._billed.release()
        self._kept.cache_clear()
        position, self._overdue_ms = self.tables.read_position(), self.tables.partner_record_due_ms()
        # Reading blocks again may have shown which offer was accepted.
        if self._links and not self._is_stale:
            self.tables.mark_synced(position.height)
            self._position = position

    def _apply_terms(self, client: Client) -> None:
        """Read the agreements and messages if they may have changed, and then the calls that they affect."""
        self._is_stale |= self._settlement.key_store.read_reference_keys() != self._links
        if self._is_stale or self.tables.needs_dropped_calls:
            self._is_stale, self.tables.needs_dropped_calls = True, False
            links, agreed = self._read_terms()
            with self._superseding(self._restored.with_changes(agreed.terms)) if links else nullcontext():
                self._update_terms(client, links, agreed)
                while self.tables.needs_dropped_calls:
                    self._is_stale, self.tables.needs_dropped_calls = True, False
                    self._update_terms(client, *self._read_terms())
                self._read_again(client)
        else:
            self._read_again(client)

    @contextmanager
    def _superseding(self, terms: Sequence[PartnerTerms]) -> Iterator[None]:
        """Keep the legs of own accounts as they are until all that changed terms affect have been replaced."""
        if not self.tables.has_legs or not find_unapplied(self.tables, terms):
            yield
            return
        mark_outdated(self.tables)
        try:
            with self.tables.transaction():
                yield
        except BaseException:
            self._is_stale = True
            self._billed.release()
            raise
        # Readers may have stored what they saw before the commit.
        self._terms_reads += 1

    def _read_again(self, client: Client) -> None:
        if (first_height := reread_height(self.tables)) is not None and self._links:
            self._log.info("reading calls again", from_height=first_height)
            if isinstance(self._calls, LegWriter):
                self._read_moved_calls(self._calls)
            self._read_blocks(client, first_height, self.tables.read_position().height)
            finish_rereading(self.tables)
            self.is_incomplete |= self._has_unreadable_account

    def _read_moved_calls(self, writer: LegWriter) -> None:
        for partner, days in days_to_reread(self.tables).items():
            try:
                if (move := self._moves.get(partner)) is not None:
                    for calls in read_moved_calls(self._settlement.journal_of(partner), days):
                        writer.add_moved_calls(calls, move.time_ms)
            except StoreError:
                if self._settlement.find_damage(partner) is None:
                    raise
                writer.unreadable.add(partner)
            if partner in writer.unreadable:
                # Its journal may have moved calls, so the account is read again once it is repaired.
                with self.tables.transaction():
                    self.tables.db.execute("DELETE FROM book.applied WHERE partner = ?", [partner])

    def _report_overdue_records(self, client: Client, height: int) -> None:
        """Report calls for which the partner's record is overdue, even if an idle chain has no new blocks."""
        due_ms, time_ms = self.tables.partner_record_due_ms(), now_ms()
        if due_ms is None or due_ms > time_ms:
            return
        if client.get_response("/healthz", bytes_max=HEALTH_BYTES)[0] == OK:
            self._add_records([], height, time_ms)

    def _read_terms(self) -> tuple[list[ReferenceSecret], AgreedTerms]:
        """Read the keys and terms of all agreements, and price further calls by them."""
        links, agreed = update_keys_and_read_terms(self._settlement, read_events(self.tables))
        if (not links or links != self._links) and self._settlement.key_store.links.exists():
            self.tables.delete_prefixes_without_key(agreed.first_days(links))
        for problem in agreed.problems:
            self._log.warning("agreement incomplete", why=problem)
        if not links and not self.is_incomplete:
            self._log.warning(
                "no agreement found", hint="The service starts settling as soon as an agreement is accepted"
            )
        self._calls.set_terms(agreed.terms)
        if isinstance(self._calls, LegWriter):
            self._calls.unreadable = set(agreed.unreadable)
            if self._new_legs is not None:
                self._new_legs.set_terms(self._calls.maker, agreed, links)
        return links, agreed

    def _update_terms(self, client: Client, links: list[ReferenceSecret], agreed: AgreedTerms) -> None:
        """Remove the calls that changed terms affect, so that they are read again."""
        first_days, added_ms = agreed.first_days(links), self._earliest_record_ms(agreed.terms)
        node = (lambda time_ms: height_since(client, max(time_ms, added_ms))), partial(self._check_block, client)
        readable = {each.partner for each in agreed.terms}.difference(agreed.unreadable)
        journals = {partner: self._settlement.journal_of(partner) for partner in readable}
        self._moves = {partner: move for partner, journal in journals.items() if journal and (move := journal.move)}
        start_rereading(self.tables, self._restored.with_changes(agreed.terms), first_days, *node, moved=self._moves)
        try:
            terms = with_added_agents(self.tables, agreed.terms, self._agents, now_ms() // DAY_MS)
            start_rereading(self.tables, terms, first_days, *node)
            start_rereading(self.tables, with_routes_fixed(self.tables, agreed.terms), first_days, *node)
        except LedgerError as error:
            # The node may have archived these blocks. The calls then stay without a price.
            self._log.warning("settlement: reading calls failed", error=error.sentence())
        self._agreed, self._links, self.starts = agreed, links, agreed.starts(links)
        self._closer.note_messages()
        self._terms_reads += 1
        self._is_stale, self.is_incomplete = False, bool(agreed.problems) or not links

    def _earliest_record_ms(self, terms: Sequence[PartnerTerms]) -> int:
        """Return a time before which no block has a record of the accounts whose terms have changed.

        A new account covers a year, but its calls were recorded only after it was added.
        """
        journals = [self._settlement.journal_of(partner) for partner, _ in find_unapplied(self.tables, terms)]
        if not journals or not all(journals) or self._restored.is_watching:
            return 0
        added_ms = min(journal.entries()[0].time_ms for journal in journals if journal is not None)
        # If it is later, the clock was wrong.
        return added_ms - EARLY_MS if added_ms <= now_ms() else 0

    def _check_block(self, client: Client, height: int) -> None:
        """Raise LedgerError if a node has archived a block, or joined after it."""
        with closing(self._open_blocks(client, height)) as blocks:
            next(blocks, None)

    def _first_height(self, client: Client) -> int:
        """Return the first block that may have an agreement, a statement or a call with a partner."""
        height = height_since(client, min(self.starts.values()))
        return min(height, self._agreed.first_height or height)

    def _read_blocks(self, client: Client, first_height: int, again_until: int | None = None) -> None:
        """Read final blocks. again_until: they were read before, and are read again up to this one."""
        if again_until is not None and again_until < first_height:
            return
        with closing(self._open_blocks(client, first_height, are_new=again_until is None)) as blocks:
            self._add_blocks(blocks, first_height, again_until)
        if again_until is not None and (reread_height(self.tables) or 0) <= again_until:
            raise StoreDamaged(
                "the node is missing blocks that the service has already read",
                client.url,
                expected=f"blocks up to height {again_until}",
            )

    def _add_blocks(self, blocks: Iterable[Block], first_height: int, again_until: int | None = None) -> None:
        add_records = self._add_records if again_until is None else self._calls.add_records_again
        first_ms = min(self.starts.values()) // DAY_MS * DAY_MS
        for step in divide_into_steps(blocks, first_height, again_until):
            self._is_stale |= step.has_news and (again_until is None or self.is_incomplete)
            if step.batch is not None and isinstance(self._calls, LegWriter):
                self._calls.add_batch(step.batch, step.height, step.time_ms)
                self._note_commit(step.size)
            else:
                records = [record for record in step.records if record.start_ms >= first_ms]
                add_records(records, step.height, step.time_ms, step.events)
            if self._new_legs is not None and step.tx_ids:
                self._new_legs.complete(step.tx_ids)

    def _note_commit(self, records: int) -> None:
        self.is_incomplete |= self._has_unreadable_account
        if records:
            self._release_ms = now_ms() + IDLE_MS
            self.pace.note_commit(time.monotonic(), records)

    def _open_blocks(self, client: Client, first_height: int, *, are_new: bool = False) -> Generator[Block]:
        """Yield the records with partners of each final block or, if it is new and has them, its legs."""
        new_legs = self._new_legs if are_new else None
        with open_export(client, first_height) as source:
            if self._genesis is None:
                self._genesis = decode(source.genesis() or b"", Genesis)
            reader = RecordsToMatchReader(
                self._signer.member_id, self._links, self._genesis, self._agreed.reassigned, self.starts
            )
            for height, block in enumerate(source.blocks(), first_height):
                if block.height != height:
                    raise StoreDamaged("the node returned the wrong block", where=client.url, expected=height)
                legs = None if new_legs is None else new_legs.find(block, self._moves)
                yield legs or with_account_heights(reader.read(block), self._moves)

    def _add_records(
        self, records: Sequence[RecordToMatch], height: int, time_ms: int, events: Sequence[ChainEvent] = ()
    ) -> None:
        differences = list(filter(_is_billable, self._calls.add_records(records, height, time_ms, events) or ()))
        self._events_read += len(events)
        self._note_commit(len(records))
        for one in differences[:LOGGED_DIFFERENCES_MAX]:
            self._log.info("billing difference found", **_log_fields_of(one))
        if len(differences) > LOGGED_DIFFERENCES_MAX:
            self._log.info("further billing differences", count=len(differences) - LOGGED_DIFFERENCES_MAX)


def _open_tables(settings: SettleSettings, chain_id: bytes, member_id: str) -> CallDatabase:
    """Open the tables of matched calls; wait while a command reads them."""
    deadline_s = time.monotonic() + OPEN_S
    while True:
        try:
            return CallDatabase(settings.folder / FILE_NAME, chain_id, member_id, settings.wait_ms)
        except StoreLocked:
            if time.monotonic() > deadline_s:
                raise
            time.sleep(PAUSE_S)


def _is_billable(difference: dict[str, Any]) -> bool:
    """Return whether either carrier has a duration or a charge for a call."""
    return any(difference[name] for name in ("seconds_ours", "seconds_theirs", "price_ours", "price_theirs"))


def _log_fields_of(difference: dict[str, Any]) -> dict[str, str]:
    names = ("partner", "outcome", "why", "direction", "destination", "seconds_ours", "seconds_theirs", "worth")
    facts = {name: difference[name] for name in (*names, "currency", "record_ours", "record_theirs")}
    return {name: str(value) for name, value in facts.items() if value is not None}
