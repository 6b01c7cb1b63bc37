"""Follows the carrier's chain: adds the legs of final records to own accounts, and replaces those that steps change.

Source: docs/adr/0061.
"""

from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import cache

from ledger.errors import StoreError
from ledger.partner_references import ReferenceSecret
from ledgerd.audit.chain.raw_blocks import RawBlock
from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.billing.accounts.account_reader import OwnAccountReader
from ledgerd.carrier.billing.accounts.block_steps import Block, BlockStep
from ledgerd.carrier.billing.accounts.follower import AccountFollower, FollowerSettings
from ledgerd.carrier.billing.accounts.repricing import Repricer
from ledgerd.carrier.billing.books.facts import OpenOffer
from ledgerd.carrier.billing.formats.account_parts import SHIFT_DAYS
from ledgerd.carrier.billing.journal.logged_steps import log_of_account
from ledgerd.carrier.billing.journal.own_journal import Move
from ledgerd.carrier.billing.legs.agent_queries import AgentQueries
from ledgerd.carrier.billing.legs.erased_calls import read_kept_numbers
from ledgerd.carrier.billing.legs.moved_calls import read_moved_calls, with_account_heights
from ledgerd.carrier.billing.legs.new_legs import NewLegs
from ledgerd.carrier.billing.legs.partner_records import RecordsToMatchReader, RecordToMatch
from ledgerd.carrier.billing.legs.rereading import (
    EARLY_MS,
    days_to_reread,
    find_unapplied,
    forget_lost_steps,
    mark_outdated,
)
from ledgerd.carrier.billing.legs.writer import LegWriter
from ledgerd.carrier.billing.statements.billed_prices import BilledPrices
from ledgerd.carrier.billing.statements.day_dropping import DayDropper
from ledgerd.carrier.billing.statements.own_account_log import OwnAccountLog
from ledgerd.carrier.billing.terms.agreed_terms import AgreedTerms
from ledgerd.carrier.billing.terms.partner_terms import PartnerTerms
from ledgerd.carrier.installation.own_chains import ACCOUNTS_DIRECTORY
from ledgerd.remote import Client


class LegFollower(AccountFollower):
    """Keeps the legs of the accounts with partners that do not run ledgerd."""

    _account_log: OwnAccountLog

    def __init__(
        self, log: OwnAccountLog, settings: FollowerSettings, *, new_legs: NewLegs | None = None, keep_days: int = 0
    ) -> None:
        """Open the tables. Raises ConfigError, StoreError, ApiFault.

        new_legs: has the legs that the chain's agent commits with its records.
        keep_days: the age at which billed calls are dropped; 0: never.
        """
        super().__init__(log, settings)
        self._books = log_of_account(settings.folder / ACCOUNTS_DIRECTORY / log.member_id)
        self._new_legs = new_legs
        self._billed = BilledPrices(log.member_id, log.journal_of, self.tables.db)
        log.final_records.agents = AgentQueries(settings.agents, local=settings.local_agent)
        self._moves: dict[str, Move] = {}
        """By partner, for the accounts that began on another chain."""
        self._kept = cache(lambda partner: read_kept_numbers(log.journal_of(partner)))
        try:
            self._writer = LegWriter(
                self.tables, self._restored.look_up_numbers, find_billed=self._billed.find, find_kept=self._kept
            )
            self._repricer = Repricer(self.tables, self._writer, self.progress.failed_jobs)
            self._dropper = DayDropper(log, self.tables, self.count_own_calls, keep_days)
        except StoreError:
            self.tables.close()
            raise
        self.accounts = OwnAccountReader(log, self.tables, lambda: self.change_count)

    def read_open_offers(self) -> list[OpenOffer]:
        """Return nothing, because these partners make no offers."""
        return []

    def is_bound_to(self, partner: str) -> bool:
        """Return whether a partner has an account. Raises LedgerError."""
        return partner in self._account_log.partners()

    def is_idle(self) -> bool:
        """Return whether ``catch_up`` has nothing to do unless there is a new block."""
        return not self._dropper.is_due and super().is_idle()

    def _read_resent_ms(self) -> int:
        # Damaged books are reported elsewhere, and do not stop the pricing of calls.
        with suppress(StoreError):
            return 0 if self._books is None else self._books.read().resent_ms
        return 0

    def _close_days(self) -> None:
        super()._close_days()
        # Only summed days can be dropped, and each account is visited just once an hour.
        if not self._closer.has_more:
            self._dropper.take_step()

    def _finish_step(self) -> None:
        self._billed.release()
        self._kept.cache_clear()
        super()._finish_step()

    def _use_terms(self, agreed: AgreedTerms, links: list[ReferenceSecret]) -> None:
        self._writer.set_terms(agreed.terms)
        self._writer.unreadable = set(agreed.unreadable)
        if self._new_legs is not None:
            self._new_legs.set_terms(self._writer.maker, agreed, links)
        readable = {each.partner for each in agreed.terms}.difference(agreed.unreadable)
        self._moves = {partner: move for partner in readable if (move := self._account_log.journal_of(partner).move)}
        terms = self._restored.with_changes(agreed.terms) if links else []
        forget_lost_steps(self.tables, terms)
        self._repricer.plan(terms, agreed.first_days(links), self._moves)

    @property
    def is_repricing(self) -> bool:
        """Whether a changed deck is being applied, without a failure."""
        return self._repricer.is_busy

    @property
    def is_repricing_due(self) -> bool:
        """Whether ``catch_up`` would continue to apply a changed deck."""
        return self._repricer.is_due

    def _to_read_again(self, terms: Sequence[PartnerTerms]) -> list[PartnerTerms]:
        return self._repricer.without_planned(terms)

    def _apply_terms(self, client: Client) -> None:
        super()._apply_terms(client)
        # Most decks need only one turn, so a reader that waits for this step gets their prices.
        if self._repricer.has_new_plan:
            self._reprice(client)

    def _reprice(self, client: Client) -> None:
        try:
            self._repricer.take_turn(client, self._make_reader(client))
        finally:
            self._billed.release()
            self.is_incomplete |= bool(self._writer.unreadable)
            # Readers may have stored what they saw of the replaced legs.
            self._terms_reads += 1

    @property
    def _moved_partners(self) -> Collection[str]:
        return self._moves

    def _read_block(self, block: RawBlock, reader: RecordsToMatchReader, *, is_new: bool) -> Block:
        """Return the legs that came with a new block; otherwise its records, from which they are rebuilt."""
        legs = self._new_legs.find(block, self._moves) if is_new and self._new_legs is not None else None
        return legs or with_account_heights(reader.read(block), self._moves)

    def _add_step(self, step: BlockStep, records: list[RecordToMatch], *, is_repeated: bool) -> None:
        if step.batch is not None:
            self._writer.add_batch(step.batch, step.height, step.time_ms)
            self._note_commit(step.size)
        elif is_repeated:
            self._writer.add_records_again(records, step.height, step.time_ms, step.events)
        else:
            self._writer.add_records(records, step.height, step.time_ms, step.events)
            self._note_commit(len(records), len(step.events))
        self.is_incomplete |= bool(self._writer.unreadable)
        if self._new_legs is not None and step.tx_ids:
            self._new_legs.complete(step.tx_ids)

    def _read_removed_calls(self, client: Client, first_height: int) -> None:
        self._read_moved_calls()
        super()._read_removed_calls(client, first_height)
        self.is_incomplete |= bool(self._writer.unreadable)

    def _read_moved_calls(self) -> None:
        for partner, (first_day, last_day) in days_to_reread(self.tables).items():
            margin = SHIFT_DAYS if self._writer.maker.shifts.affects(partner) else 0
            days = first_day - margin, last_day + margin
            try:
                if (move := self._moves.get(partner)) is not None:
                    for calls in read_moved_calls(self._account_log.journal_of(partner), days):
                        self._writer.add_moved_calls(calls, move.time_ms)
            except StoreError:
                if self._account_log.find_damage(partner) is None:
                    raise
                self._writer.unreadable.add(partner)
            if partner in self._writer.unreadable:
                # Its journal may have moved calls, so the account is read again once it is repaired.
                with self.tables.transaction():
                    self.tables.db.execute("DELETE FROM book.applied WHERE partner = ?", [partner])

    def _earliest_record_ms(self, terms: Sequence[PartnerTerms]) -> int:
        """Return a time before which no block has a record of the accounts whose terms have changed.

        A new account covers a year, but its calls were recorded only after it was added.
        """
        partners = {partner for partner, _ in find_unapplied(self.tables, terms)}
        if not partners or partners & self._writer.unreadable or self._restored.is_watching:
            return 0
        added_ms = min(self._account_log.journal_of(partner).entries()[0].time_ms for partner in partners)
        # If it is later, the clock was wrong.
        return added_ms - EARLY_MS if added_ms <= now_ms() else 0

    @contextmanager
    def _superseding(self, terms: Sequence[PartnerTerms]) -> Iterator[None]:
        """Keep the legs of own accounts as they are until all that changed terms affect have been replaced."""
        if not find_unapplied(self.tables, terms):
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
