"""Follows a chain: each step reads some final blocks, and adds their calls to the database in one commit.

Source: docs/adr/0064.
"""

import threading
import time
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Collection, Generator, Iterable, Sequence
from contextlib import AbstractContextManager, closing, nullcontext, suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import chain
from pathlib import Path
from typing import Final

from ledger.codec import decode
from ledger.errors import ConfigError, LedgerError, StoreDamaged, StoreError, StoreLocked
from ledger.genesis import Genesis
from ledger.partner_references import AgreementStarts, ReferenceSecret
from ledger.storage.durable_files import is_present
from ledger.texts import Setting
from ledger.util.time_units import DAY_MS
from ledgerd.audit.chain.raw_blocks import RawBlock
from ledgerd.base.runtime.clock import confirmed_ms, now_ms
from ledgerd.base.runtime.commit_pace import CommitPace
from ledgerd.base.runtime.logs import get_log
from ledgerd.carrier.billing.accounts.account_reader import AccountReader
from ledgerd.carrier.billing.accounts.block_steps import Block, BlockStep, divide_into_steps
from ledgerd.carrier.billing.accounts.metrics import ServiceStatus
from ledgerd.carrier.billing.accounts.restored_calls import RestoredCalls
from ledgerd.carrier.billing.books.facts import AccountFacts, OpenOffer, UnbilledCharge
from ledgerd.carrier.billing.legs.agent_queries import AgentQueries, FindDestinations
from ledgerd.carrier.billing.legs.call_database import FILE_NAME, CallDatabase, ConvertDatabase, ReadPosition
from ledgerd.carrier.billing.legs.damaged_database import reading_errors
from ledgerd.carrier.billing.legs.new_legs import BlockLegs
from ledgerd.carrier.billing.legs.partner_records import RecordsToMatchReader, RecordToMatch
from ledgerd.carrier.billing.legs.rereading import (
    finish_rereading,
    reread_height,
    start_rereading,
    with_added_agents,
    with_routes_fixed,
)
from ledgerd.carrier.billing.statements.account_log import AccountLog
from ledgerd.carrier.billing.statements.day_closing import DayCloser
from ledgerd.carrier.billing.statements.files.timestamping import Timestamper
from ledgerd.carrier.billing.statements.own_calls import OwnCallCounter, OwnCalls
from ledgerd.carrier.billing.sums.account_calls import read_events
from ledgerd.carrier.billing.terms.agreed_terms import AgreedTerms
from ledgerd.carrier.billing.terms.partner_terms import PartnerTerms
from ledgerd.rating.periods import Days
from ledgerd.remote import Client
from ledgerd.remote.exported_chain import height_since, open_export

IDLE_MS: Final = 60_000
"""After this long without records, the database releases its cache."""
START_S_PER_PARTNER: Final = 0.05
OPEN_S: Final = 10.0
PAUSE_S: Final = 0.1
TERMS_JOB: Final = "reading agreed terms"


@dataclass(frozen=True, slots=True)
class FollowerSettings:
    """Where a follower keeps its database, and how it reads the numbers of calls."""

    folder: Path
    agents: Sequence[Client]
    wait_ms: int
    """Time to wait for the partner's record of a call."""
    is_paced: bool = field(default=False, kw_only=True)
    """Under steady traffic, read blocks in groups, unless a reader waits for them."""
    local_agent: FindDestinations | None = field(default=None, kw_only=True)
    """Reads the vault of the only agent without a request."""
    convert_database: ConvertDatabase | None = field(default=None, kw_only=True)


class AccountFollower(ABC):
    """Reads new final blocks, and keeps the calls in the database consistent with the terms of their accounts.

    Attributes:
        tables: the results; thread-safe.
        accounts: reads the accounts; thread-safe.
        starts: when each agreement whose keys were read begins.
        stamper: obtains time stamps, if an authority is configured.
    """

    accounts: AccountReader
    stamper: Timestamper | None = None

    def __init__(self, log: AccountLog, settings: FollowerSettings) -> None:
        """Open the tables. Raises ConfigError, StoreError, ApiFault."""
        self._account_log = log
        self._signer = log.signer
        self._log = get_log("ledger-settle")
        self.tables = _open_tables(settings, self._signer.chain_id, self._signer.member_id)
        self._restored = RestoredCalls(
            settings.folder,
            self.tables,
            AgentQueries(settings.agents, local=settings.local_agent).look_up_numbers,
            log.member_id,
            has_local_agent=settings.local_agent is not None,
            read_resent_ms=self._read_resent_ms,
        )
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
        self.progress = ServiceStatus()
        self._closer = DayCloser(self._account_log, self.tables, self.progress.failed_jobs)
        self._counter = OwnCallCounter(self._account_log, self.tables)
        self._terms_reads = self._events_read = 0
        self._closings_read = 0
        self._read_height: int | None = None
        """The node's final block when the last step ended; None if that step left something to do."""
        self._position: ReadPosition | None = None
        """The database's position when the last step ended; None unless it was synchronised then."""
        self.quiet_since: int | None = None
        """A height after which all final blocks have been empty; None if that is not known."""
        self._final_time_ms = 0
        """The time of the node's final block at the last step."""
        self._release_ms = 0
        """When cached data is next released, unless records arrive."""
        self.pace = CommitPace()
        self.caught_up = threading.Event()
        """Set once all final blocks have been read for the first time."""

    @property
    def settlement(self) -> AccountLog:
        """Reads and adds the steps of the accounts."""
        return self._account_log

    def confirmed_time_ms(self) -> int:
        """Return the time by which periods have ended and keys may be deleted. Any thread can ask."""
        return confirmed_ms(now_ms(), self._final_time_ms)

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
        with reading_errors():
            return self._counter.count(self._agreed.terms, days)

    @property
    def change_count(self) -> int:
        """A number that grows whenever calls, agreements or messages have changed."""
        return self._terms_reads + self._closings_read + self.tables.change_count

    def count_terms_changes(self) -> Counter[str]:
        """Return the number of agreements, decks and corrections that have been read, by partner."""
        return Counter(terms.partner for terms in self._agreed.terms for _ in terms.changes)

    def has_unread_steps(self) -> bool:
        """Return whether an own account may have a deck that ``is_repricing`` does not show yet. Any thread can ask."""
        # If the account's files are damaged, reading it reports that.
        with suppress(LedgerError):
            revisions = self._account_log.revisions()
            return bool(revisions) and (revisions != self._revisions or self._is_stale)
        return False

    @property
    def message_version(self) -> int:
        """A number that grows whenever agreements, statements or messages may have changed, but not with calls."""
        return self.terms_version + self._closings_read

    @property
    def terms_version(self) -> int:
        """Like ``message_version``, but without the closings of own accounts, which change no stored call."""
        return self._terms_reads + self._events_read

    def read_money_version(self) -> tuple[int, int | None]:
        """Return a value that changes with ``change_count``, and as soon as we have closed a period alone."""
        # If the account's files are damaged, reading it reports that.
        with suppress(LedgerError):
            return self.change_count, sum(self._account_log.revisions().values())
        return self.change_count, None

    def read_money(self, height: int, timeout_s: float) -> list[AccountFacts]:
        """Return the amounts of all accounts, after waiting for the records up to a block."""
        import duckdb

        # If the database is closed or damaged, each account reports that.
        with suppress(duckdb.Error):
            self.wait_until_synced(height, timeout_s)
        return self.accounts.read_money(sorted(self.billing_zones()), height)

    def read_unbilled(self, height: int, timeout_s: float) -> list[UnbilledCharge]:
        """Return the charges that are on no statement, after waiting as ``read_money`` does. Raises LedgerError."""
        import duckdb

        try:
            self.wait_until_synced(height, timeout_s)
            return self.accounts.read_unbilled(sorted(self.billing_zones()), height)
        except duckdb.Error as error:
            raise StoreError("the settlement database cannot be read") from error

    def is_idle(self) -> bool:
        """Return whether ``catch_up`` has nothing to do unless there is a new block."""
        is_waiting = self._is_overdue(now_ms()) or self.is_incomplete or self._is_stale or self._read_height is None
        has_work = self._closer.is_due or self._restored.is_due or self.is_repricing_due
        if is_waiting or has_work or self.tables.awaited.is_set() or self.tables.damage is not None:
            return False
        with suppress(LedgerError):
            return self._account_log.key_store.read_reference_keys() == self._links
        return False

    @abstractmethod
    def read_open_offers(self) -> list[OpenOffer]:
        """Return the partners' offers that await our response. Raises LedgerError."""

    @abstractmethod
    def is_bound_to(self, partner: str) -> bool:
        """Return whether we have had terms with a partner, or it can still accept ours. Raises LedgerError."""

    @abstractmethod
    def _use_terms(self, agreed: AgreedTerms, links: list[ReferenceSecret]) -> None:
        """Price further calls by some terms."""

    @abstractmethod
    def _add_step(self, step: BlockStep, records: list[RecordToMatch], *, is_repeated: bool) -> None:
        """Add the calls of some blocks in one commit. is_repeated: the blocks are being read again."""

    def _is_overdue(self, time_ms: int) -> bool:  # noqa: ARG002
        """Return whether a call is to be decided at this time, even without a new record."""
        return False

    @property
    def is_repricing(self) -> bool:
        """Whether a changed deck is being applied, without a failure. Any thread can ask."""
        return False

    @property
    def is_repricing_due(self) -> bool:
        """Whether ``catch_up`` would continue to apply a changed deck."""
        return False

    def _reprice(self, client: Client) -> None:  # noqa: B027
        """Apply changed decks to some more days."""

    def _read_resent_ms(self) -> int:
        """Return when a person last confirmed that the CDRs which the vault had lost were resent; 0 if unknown."""
        return 0

    def reload_terms(self) -> None:
        """Read the terms of all agreements again in the next step."""
        self._is_stale = True

    def catch_up(self) -> None:
        """Process all final blocks. Raises LedgerError; earlier results are kept."""
        fault: LedgerError | None = None
        for client in self._signer.clients:
            try:
                self._is_stale |= self._restored.find_new_numbers(client, self._agreed.terms)
                self._catch_up_with(client)
            except LedgerError as error:
                fault = fault or error
                self.quiet_since = None
            else:
                return
        raise fault or ConfigError("no node is configured", where=Setting("node"))

    def _catch_up_with(self, client: Client) -> None:
        final = client.get("/v1/head")["final"]
        final_height = final["height"]
        self._final_time_ms = final["time_ms"]
        # Without an agreement no blocks are read, and any new one may have the first.
        self._is_stale |= not self._links and final_height != self.progress.final_height
        self.progress.final_height = final_height
        self._is_stale |= self._account_log.key_store.read_reference_keys() != self._links
        self._note_new_steps()
        if self._is_stale or self._is_overdue(now_ms()):
            self._read_height = self._position = None
        if final_height != self._read_height:
            position = self._position
            self._read_height = None
            self._position = None
            if position is not None and 0 < position.height < final_height:
                self._read_new_blocks(client, position)
            else:
                self.quiet_since = None
                self._process_changes(client, final_height)
            self._read_height = final_height
        # After the step has ended, so that the readers of other accounts do not wait for it.
        if self.is_repricing_due:
            self._read_height = self._position = None
            self._reprice(client)
        if self._links:
            self.progress.caught_up_ms = now_ms()
        if self._links and self._may_close_days():
            self._close_days()
        if now_ms() >= self._release_ms:
            self._release_ms = now_ms() + IDLE_MS
            self.tables.release_memory()

    def _note_new_steps(self) -> None:
        """Have the terms read again if an account has a step that is not on the chain, other than a closing."""
        before = self._revisions
        revisions = self._account_log.revisions()
        for partner in before.keys() | revisions.keys():
            if before.get(partner) == revisions.get(partner):
                continue
            if self._read_closings(partner, before.get(partner, 0), revisions.get(partner, 0)):
                self._closings_read += 1
                self._closer.note_messages()
            else:
                self._is_stale = True
        # Last, so that ``has_unread_steps`` holds without a break until the terms are read.
        self._revisions = revisions

    def _read_closings(self, partner: str, known_steps: int, steps: int) -> bool:
        """Read the new steps of an account; return False unless they are all closings, which change no terms."""
        if not 0 < known_steps < steps:
            return False
        try:
            journal = self._account_log.journal_of(partner)
            if journal is None or not all(entry.closing for entry in journal.entries()[known_steps:]):
                return False
            # The closing may have been interrupted after its step was stored.
            journal.enter_in_log()
        except LedgerError:
            return False
        return True

    def _close_days(self) -> None:
        self._closer.take_step({link.member_id for link in self._links})

    def _may_close_days(self) -> bool:
        """Return False while a service that has just started reads its accounts, which summing would slow down."""
        if self._closing_from_s is None:
            self._closing_from_s = time.monotonic() + START_S_PER_PARTNER * len(self.billing_zones())
        return time.monotonic() >= self._closing_from_s

    def _read_new_blocks(self, client: Client, position: ReadPosition) -> None:
        """Read the blocks after a finished step. Empty ones, such as heartbeats, cost a single statement."""
        height = position.height
        time_ms = position.time_ms + 1
        with closing(self._open_blocks(client, height + 1, are_new=True)) as blocks:
            for block in blocks:
                height = block.height
                time_ms = max(time_ms, block.time_ms)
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
                self._decide_overdue_calls(client, last)
        self._finish_step()

    def _decide_overdue_calls(self, client: Client, height: int) -> None:  # noqa: B027
        """Decide the calls for which ``_is_overdue`` holds, on a chain without new blocks."""

    def _finish_step(self) -> None:
        position = self.tables.read_position()
        # Reading blocks again may have shown which offer was accepted.
        if self._links and not self._is_stale:
            self.tables.mark_synced(position.height)
            self._position = position

    def _apply_terms(self, client: Client) -> None:
        """Read the agreements and messages if they may have changed, and then the calls that they affect."""
        self._is_stale |= self._account_log.key_store.read_reference_keys() != self._links
        if self._is_stale or self.tables.needs_dropped_calls:
            self._is_stale = True
            self.tables.needs_dropped_calls = False
            links, agreed = self._read_terms()
            terms = self._to_read_again(self._restored.with_changes(agreed.terms))
            with self._superseding(terms) if links else nullcontext():
                self._update_terms(client, links, agreed)
                while self.tables.needs_dropped_calls:
                    self._is_stale = True
                    self.tables.needs_dropped_calls = False
                    self._update_terms(client, *self._read_terms())
                self._read_again(client)
        else:
            self._read_again(client)

    def _to_read_again(self, terms: Sequence[PartnerTerms]) -> list[PartnerTerms]:
        """Return terms without the changes that are applied in another way than by reading blocks again."""
        return list(terms)

    def _superseding(self, terms: Sequence[PartnerTerms]) -> AbstractContextManager[None]:  # noqa: ARG002
        """Return the context in which the calls that changed terms affect are removed and read again."""
        return nullcontext()

    def _read_again(self, client: Client) -> None:
        if (first_height := reread_height(self.tables)) is not None and self._links:
            self._log.info("reading calls again", from_height=first_height)
            self._read_removed_calls(client, first_height)

    def _read_removed_calls(self, client: Client, first_height: int) -> None:
        self._read_blocks(client, first_height, self.tables.read_position().height)
        finish_rereading(self.tables)

    def _read_terms(self) -> tuple[list[ReferenceSecret], AgreedTerms]:
        """Read the keys and terms of all agreements, and price further calls by them."""
        links, agreed = self._account_log.refresh_terms(read_events(self.tables))
        if (not links or links != self._links) and is_present(self._account_log.key_store.links):
            self.tables.delete_prefixes_without_key(agreed.first_days(links))
        for problem in agreed.problems:
            self._log.warning("agreement incomplete", why=problem)
        if agreed.problems:
            self.progress.failed_jobs.fail(TERMS_JOB, "; ".join(agreed.problems))
        else:
            self.progress.failed_jobs.clear(TERMS_JOB)
        if not links and not self.is_incomplete:
            self._log.warning(
                "no agreement found", hint="The service starts settling as soon as an agreement is accepted"
            )
        self._use_terms(agreed, links)
        return links, agreed

    def _update_terms(self, client: Client, links: list[ReferenceSecret], agreed: AgreedTerms) -> None:
        """Remove the calls that changed terms affect, so that they are read again."""
        changed = self._to_read_again(agreed.terms)
        first_days = agreed.first_days(links)

        def start(terms: Sequence[PartnerTerms], moved: Collection[str] = ()) -> None:
            earliest_ms = self._earliest_record_ms(terms)

            def find_height(time_ms: int) -> int:
                return height_since(client, max(time_ms, earliest_ms))

            start_rereading(
                self.tables, terms, first_days, find_height, partial(self._check_block, client), moved=moved
            )

        start(self._restored.with_changes(changed), self._moved_partners)
        # The node may have archived these blocks. The calls then stay without a price.
        job = "pricing earlier calls"
        with self.progress.failed_jobs.attempt(job, LedgerError, self._log.warning, "settlement: reading calls failed"):
            start(with_added_agents(self.tables, changed, self._agents, now_ms() // DAY_MS))
            start(with_routes_fixed(self.tables, changed))
        self.starts = agreed.starts(links)
        self._agreed = agreed
        self._links = links
        self._closer.note_messages()
        self._terms_reads += 1
        self._is_stale = False
        self.is_incomplete = bool(agreed.problems) or not links

    def _earliest_record_ms(self, terms: Sequence[PartnerTerms]) -> int:  # noqa: ARG002
        """Return a time before which no block has a record of the accounts whose terms have changed."""
        return 0

    @property
    def _moved_partners(self) -> Collection[str]:
        """The partners whose accounts began on another chain."""
        return ()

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
        first_ms = min(self.starts.values()) // DAY_MS * DAY_MS
        for step in divide_into_steps(blocks, first_height, again_until):
            self._is_stale |= step.has_news and (again_until is None or self.is_incomplete)
            records = [record for record in step.records if record.start_ms >= first_ms]
            self._add_step(step, records, is_repeated=again_until is not None)

    def _note_commit(self, records: int, events: int = 0) -> None:
        self._events_read += events
        if records:
            self._release_ms = now_ms() + IDLE_MS
            self.pace.note_commit(time.monotonic(), records)

    def _open_blocks(self, client: Client, first_height: int, *, are_new: bool = False) -> Generator[Block]:
        """Yield what each final block has for the accounts."""
        reader = self._make_reader(client)
        with open_export(client, first_height) as source:
            for height, block in enumerate(source.blocks(), first_height):
                if block.height != height:
                    raise StoreDamaged("the node returned the wrong block", where=client.url, expected=height)
                yield self._read_block(block, reader, is_new=are_new)

    def _make_reader(self, client: Client) -> RecordsToMatchReader:
        if self._genesis is None:
            with open_export(client, client.get("/v1/head")["final"]["height"]) as source:
                self._genesis = decode(source.genesis() or b"", Genesis)
        reassigned = self._agreed.reassigned
        return RecordsToMatchReader(self._signer.member_id, self._links, self._genesis, reassigned, self.starts)

    def _read_block(self, block: RawBlock, reader: RecordsToMatchReader, *, is_new: bool) -> Block:  # noqa: ARG002
        return reader.read(block)


def _open_tables(settings: FollowerSettings, chain_id: bytes, member_id: str) -> CallDatabase:
    """Open the database; wait while a command reads them."""
    deadline_s = time.monotonic() + OPEN_S
    while True:
        try:
            return CallDatabase(
                settings.folder / FILE_NAME, chain_id, member_id, settings.wait_ms, settings.convert_database
            )
        except StoreLocked:
            if time.monotonic() > deadline_s:
                raise
            time.sleep(PAUSE_S)
