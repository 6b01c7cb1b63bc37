"""Audits a chain whose only member is the carrier, with the accounts that are based on its records alone."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing
from dataclasses import dataclass
from itertools import pairwise
from typing import Final

from ledger.errors import StoreDamaged
from ledger.genesis import chain_id_of
from ledger.storage.durable_files import is_present
from ledger.transaction import Kind
from ledger.util.time_units import DAY_MS
from ledgerd.carrier.audit.accounts import Account
from ledgerd.carrier.audit.billed_calls import check_billed_calls
from ledgerd.carrier.audit.billed_rows import load_billed
from ledgerd.carrier.audit.books import Books
from ledgerd.carrier.audit.chains import ChainSummary, FinalTransaction
from ledgerd.carrier.audit.checkpoints import check_named_data
from ledgerd.carrier.audit.context import AuditContext
from ledgerd.carrier.audit.corrections import load_changes
from ledgerd.carrier.audit.duplicates import DuplicateTimes
from ledgerd.carrier.audit.figures import list_account_changes, reconcile, sum_accounts, sum_records
from ledgerd.carrier.audit.legs import LEG_PLACES, AccountState, check_legs, check_lost_numbers, check_unread_calls
from ledgerd.carrier.audit.period_totals import check_period_totals
from ledgerd.carrier.audit.pricing.destinations import VaultReader
from ledgerd.carrier.audit.pricing.prices import check_frozen_prices, check_prices
from ledgerd.carrier.audit.pricing.rates import Upload, open_schedule, verify_schedule
from ledgerd.carrier.audit.record_rows import RecordRow
from ledgerd.carrier.audit.records import RecordLoader, read_moved_records
from ledgerd.carrier.audit.references import References
from ledgerd.carrier.audit.scope import Scope, within_sql
from ledgerd.carrier.audit.sources import ChainFiles
from ledgerd.carrier.audit.statement_files import StoredStatement, check_sequence
from ledgerd.carrier.audit.sums import check_sums
from ledgerd.carrier.audit.units import overlaps
from ledgerd.carrier.audit.workspace import Workspace
from ledgerd.records.partners.account_tags import account_tag

_TABLES: Final = frozenset(
    {"about", "leg", "record", "ported", "calendar", "applied", "reread", "closed_day", "dropped_day"}
)
_BILLABLE: Final = """SELECT *, NOT is_listed AS is_open FROM call
    WHERE (has_leg OR is_dropped OR is_frozen AND is_listed) AND NOT is_duplicate"""
_VOID: Final = "SELECT key FROM call WHERE is_duplicate OR talk_ms = 0 AND recorded_talk_ms > 0"
UNREAD_MS_MAX: Final = DAY_MS
"""How far the database may be behind the chain. A backup of a running service copies them at different times."""


@dataclass(frozen=True)
class OwnAccounts:
    """The accounts of one chain whose files are intact, by partner."""

    chain: ChainFiles
    accounts: dict[str, Account]
    uploads: dict[str, list[Upload]]
    """The steps of each rate schedule."""
    statements: list[StoredStatement]

    @property
    def is_complete(self) -> bool:
        """Whether the files of all accounts are intact."""
        return self.accounts.keys() == self.chain.account_folders.keys()


def read_accounts(context: AuditContext, chain: ChainFiles) -> OwnAccounts:
    """Read and check the journals, the rates and the sequence of statements. Raises ConfigError."""
    own = OwnAccounts(chain, {}, {}, [])
    for done, (partner, folder) in enumerate(chain.account_folders.items(), 1):
        with context.reporting_damage("accounts"):
            account = Account(folder, chain.secret, carrier=context.files.name, partner=partner)
            statements = check_sequence(account, context.findings)
            uploads = []
            if account.has_schedule():
                with open_schedule(account) as schedule:
                    verify_schedule(account, schedule)
                    check_named_data(account, schedule, context.findings)
                    uploads = schedule.steps
            own.accounts[partner] = account
            own.uploads[partner] = uploads
            own.statements.extend(statements)
            context.report.statements += sum(overlaps(each.closed.closing.days, context.period) for each in statements)
            context.report.changes += list_account_changes(account, uploads, context.period)
        context.show("accounts", done, len(chain.account_folders))
    return own


class OwnChainAudit:
    """Compares the records of one chain with the legs, prices and statements of its accounts."""

    def __init__(self, context: AuditContext, own: OwnAccounts, work: Workspace, books: Books | None) -> None:
        """books: None if they are damaged."""
        self._context = context
        self._own = own
        self._work = work
        self._lost, self._resent_ms = (books.lost_accounts(), books.resent_ms()) if books else (set(), 0)
        self._chain = own.chain
        self._findings = context.findings
        self._accounts = list(own.accounts.values())
        self._scope = Scope.of(context.period, self._accounts)
        self._references = References(own.chain)
        self._read_height = self._first_unread_ms = 0

    def open_database(self) -> bool:
        """Return whether the settlement database has legs. Raises StoreDamaged, duckdb.Error."""
        database = self._chain.database
        work = self._work
        if not is_present(database):
            raise StoreDamaged("the file is missing; the service rebuilds it when it starts", where=str(database))
        tables = work.attach(database)
        if "leg" not in tables and ("settled" in tables or tables == {"about"}):
            return False
        if missing := sorted(_TABLES - tables):
            raise StoreDamaged(f"the table {missing[0]} is missing", where=str(database))
        owner = chain_id_of(self._chain.genesis).hex(), self._context.files.name
        if work.rows("SELECT chain_id, member FROM book.about") != [owner]:
            raise StoreDamaged("the database belongs to another chain or member", where=str(database))
        if work.value("SELECT count(*) FROM book.record"):
            raise StoreDamaged(
                "the table record has calls, which belong on a chain with a partner", where=str(database)
            )
        self._read_height = work.value("SELECT coalesce(height, 0) FROM book.about")
        return True

    def read_records(
        self, former: Mapping[str, ChainFiles], *users: Callable[[FinalTransaction], None]
    ) -> ChainSummary | None:
        """Verify the chain and the former chains of its accounts, and load their records. former: by partner."""
        self._work.load("record", RecordRow)
        summary = self._read_chain(self._chain, self._note_unread, *users)
        for account in (each for each in self._accounts if each.move is not None):
            if account.partner not in former:
                self._findings.skip(f"That the calls which {account.partner} brought from its former chain are on it")
                self._work.load("record", RecordRow, read_moved_records(account, self._scope.read_ms()))
            elif self._read_chain(former[account.partner]) is None:
                return None
        return summary

    def _note_unread(self, transaction: FinalTransaction) -> None:
        block = transaction.block
        if not self._first_unread_ms and transaction.kind is Kind.RECORDS and block.height > self._read_height:
            self._first_unread_ms = block.time_ms

    def _read_chain(self, chain: ChainFiles, *users: Callable[[FinalTransaction], None]) -> ChainSummary | None:
        by_caller = {
            partner
            for partner, uploads in self._own.uploads.items()
            if any(upload.terms.conditions.depend_on_caller for upload in uploads)
        }
        if by_caller and not self._references.has_keys:
            self._findings.skip("The first digits of callers, on which some rates depend: an export has no link keys")
        with ExitStack() as stack:
            vault = self._open_vault(chain)
            loader = RecordLoader(
                work=self._work,
                accounts=self._own.accounts,
                single=self._own.accounts.get(chain.single_partner),
                is_former=chain is not self._chain,
                read_ms=self._scope.read_ms(),
                references=self._references,
                by_caller=by_caller,
                duplicates=DuplicateTimes(self._work, self._scope.read_ms()),
                vault=vault and stack.enter_context(closing(vault)),
            )
            summary = self._context.read_chain(chain, loader.add, *users)
            loader.flush()
        return summary

    def _open_vault(self, chain: ChainFiles) -> VaultReader | None:
        if self._context.uses_vault and chain.has_vault:
            return VaultReader(chain, self._work.folder / "vault", self._references, self._findings)
        return None

    def check(self, summary: ChainSummary) -> None:
        """Check the legs, prices and statements, and add their figures to the report."""
        context = self._context
        work = self._work
        accounts = self._accounts
        scope = self._scope
        read_height = self._read_height
        if read_height > summary.height:
            what = f"the database has read block {read_height}, but the chain ends at block {summary.height}"
            self._findings.fail("chains", context.files.name_of(self._chain.database), what)
        self._findings.outdated = set(self._find_outdated())
        self._check_unassigned()
        work.allow_sorting("record")
        load_changes(work, accounts)
        load_billed(work, self._own.statements, context.period, context.show)
        work.named_in += ["FROM record", "FROM billed", LEG_PLACES]
        context.show("legs", 0, 0)
        check_legs(work, accounts, [self._state_of(account, read_height) for account in accounts], scope)
        check_unread_calls(work, scope, {account.partner: self._due_height(account, summary) for account in accounts})
        expects_vault = context.uses_vault and not self._chain.is_export
        check_lost_numbers(work, scope, self._resent_ms, is_vault_missing=expects_vault and not self._chain.has_vault)
        check_prices(work, self._own.accounts, context.show)
        check_frozen_prices(work, self._own.accounts)
        context.show("billing", 0, 0)
        check_sums(work, accounts, scope, has_views=not self._chain.is_export)
        check_billed_calls(work, self._own.statements)
        check_period_totals(work, self._own.statements, self._own.uploads, context.period)
        context.report.accounts += sum_accounts(work, self._chain.name, _BILLABLE, context.period)
        context.report.reconciliation += reconcile(work, accounts, _BILLABLE, context.period)
        context.report.records.append(sum_records(work, self._chain.name, context.period, _VOID))
        self._findings.outdated = set()

    def _due_height(self, account: Account, summary: ChainSummary) -> int:
        """Return the last block that the database should have read, as an account counts it."""
        if self._first_unread_ms and summary.time_ms - self._first_unread_ms > UNREAD_MS_MAX:
            return summary.height + (account.move.height if account.move else 0)
        return max((each.closing.details.height for each in account.closed), default=0)

    def _check_unassigned(self) -> None:
        """Count the records that belong to no account, and report those whose account has vanished."""
        chosen = f"FROM record WHERE partner = '' AND {within_sql('start_ms', self._scope.period)}"
        self._findings.count(
            "Records without a partner, or before its terms", self._work.value(f"SELECT count(*) {chosen}")
        )
        lost = {account_tag(partner).hex() for partner in self._lost}
        query = f"SELECT unknown_tag, min(place), count(*) {chosen} AND unknown_tag IS NOT NULL GROUP BY ALL"
        for tag, place, count in self._work.rows(query):
            if tag in lost:
                self._findings.skip("Records of accounts whose loss was confirmed", count)
            else:
                self._findings.fail("accounts", f"record {place}", f"its account is missing, with {count:,} records")

    def _state_of(self, account: Account, read_height: int) -> AccountState:
        link_days = [self._references.days.get((account.partner, version.number)) for version in account.versions]
        if None in link_days:
            self._findings.fail("accounts", f"account {account.partner}", "a link key of its terms is missing")
        first_key_day = min((day for day in link_days if day is not None), default=0)
        were_deleted = any(version.terms.first_day < first_key_day for version in account.versions)
        return AccountState(
            partner=account.partner,
            read_height=read_height + (account.move.height if account.move else 0),
            keys_from_ms=first_key_day * DAY_MS if were_deleted else 0,
            was_lost=account.partner in self._lost,
        )

    def _find_outdated(self) -> Iterator[str]:
        """Yield the partners whose calls the service has yet to price again after a change."""
        applied = set(self._work.rows("SELECT partner, key FROM book.applied"))
        yield from (partner for (partner,) in self._work.rows("SELECT partner FROM book.reread"))
        for partner, account in self._own.accounts.items():
            if any((partner, key) not in applied for key in _list_change_keys(account, self._own.uploads[partner])):
                yield partner


def _list_change_keys(account: Account, uploads: Sequence[Upload]) -> Iterator[str]:
    """Yield the names under which the settlement database notes the changes that it has applied."""
    for step in account.steps:
        yield from (version.id.hex() for version in step.terms)
        yield from (recorded.id.hex() for recorded in step.corrections)
        yield from [step.shift.id.hex()] if step.shift else ()
    counts = [step.rate_steps for step in account.steps if step.rate_steps or step.has_empty_schedule]
    for position, upload in enumerate(upload for first, end in pairwise(counts) for upload in uploads[first:end]):
        key = f"upload {upload.number} at {upload.time_ms}, undone at {upload.undone_ms}"
        yield key if upload.answer is None else f"{key}, step {position}"
