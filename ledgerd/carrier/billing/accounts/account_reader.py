"""Reads all accounts of a chain together, and keeps each until it changes.

Source: docs/settle/books.md, "Who owes whom".
"""

from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from threading import Lock
from typing import ClassVar, NamedTuple

from ledger.errors import LedgerError, StoreError
from ledger.util.time_units import DAY_MS, MINUTE_MS, QUARTER_HOUR_MS
from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.billing.accounts.account_money import account_facts, day_charges
from ledgerd.carrier.billing.accounts.period_sums import PeriodSums
from ledgerd.carrier.billing.accounts.unbilled_calls import list_unbilled_charges
from ledgerd.carrier.billing.books.facts import AccountFacts, UnbilledCharge
from ledgerd.carrier.billing.books.positions import CHART_DAYS
from ledgerd.carrier.billing.legs.call_database import CallDatabase, DatabaseReader
from ledgerd.carrier.billing.postings.views import Account
from ledgerd.carrier.billing.statements.account_log import AccountLog
from ledgerd.carrier.billing.statements.account_state import NOT_SYNCED, AccountState
from ledgerd.carrier.billing.statements.account_views import VIEW_WAIT_S, describe_account
from ledgerd.carrier.billing.sums.call_sums import CallSums, DaySums


class _Reading(NamedTuple):
    version: object
    """None if the account must be read again in any case."""
    facts: AccountFacts
    account: Account | LedgerError | None
    """None if only the amounts were wanted."""


class AccountReader:
    """Reads the accounts of one chain, adding up only the days that have changed. Any thread can use it."""

    _always_describes: ClassVar[bool] = False
    """Whether describing an account takes no further query, and so is done along with its amounts."""

    def __init__(self, log: AccountLog, tables: CallDatabase, change_count: Callable[[], int]) -> None:
        """change_count: returns a number that grows whenever calls, agreements or messages have changed."""
        self._log = log
        self._tables = tables
        self._change_count = change_count
        self._readings: dict[str, _Reading] = {}
        self._sums = DaySums()
        self._lock = Lock()

    def read_money(self, partners: Sequence[str], final_height: int) -> list[AccountFacts]:
        """Return the amounts of each account, or why it cannot be read."""
        import duckdb

        try:
            return [
                reading.facts for reading in self._read(partners, final_height, is_described=self._always_describes)
            ]
        except (LedgerError, duckdb.Error) as error:
            reason = error.what if isinstance(error, LedgerError) else "the settlement database cannot be read"
            return [AccountFacts(partner, is_synced=False, problem=reason) for partner in partners]

    def read_unbilled(self, partners: Sequence[str], final_height: int) -> list[UnbilledCharge]:
        """Return the charges that are on no statement yet. Raises LedgerError while calls are being read or priced."""
        with self._lock:
            day_versions = self._tables.read_versions()
            with self._tables.snapshot() as tables:
                accounts = self._open(tables, partners, final_height, day_versions)
                if not all(account.is_synced for account in accounts):
                    raise StoreError(NOT_SYNCED)
                return [charge for account in accounts for charge in list_unbilled_charges(account)]

    def read_accounts(self, partners: Sequence[str]) -> list[Account | LedgerError]:
        """Return what ``account_views.read_account`` returns or raises for each partner. Raises LedgerError."""
        if not partners:
            return []
        height = self._log.read_final_height()
        self._tables.wait_until_synced(height, VIEW_WAIT_S)
        return [reading.account for reading in self._read(partners, height, is_described=True) if reading.account]

    def _read(self, partners: Sequence[str], final_height: int, *, is_described: bool) -> list[_Reading]:
        """is_described: also describe the accounts, which takes further queries if the partner has records too."""
        with self._lock:
            if is_described:
                self._readings = {name: reading for name, reading in self._readings.items() if reading.account}
            day_versions = self._tables.read_versions()
            changes = self._change_count()
            with self._tables.snapshot() as tables:
                is_synced = tables.wait_until_synced(final_height, 0)
                versions = self._versions(tables, partners, (final_height, changes), day_versions) if is_synced else {}
                changed = {name: versions.get(name) for name in partners if not self._has(name, versions.get(name))}
                if changed:
                    for account in self._open(tables, list(changed), final_height, day_versions):
                        reading = self._summarise(account, changed[account.partner], is_described=is_described)
                        self._readings[account.partner] = reading
            return [self._readings[partner] for partner in partners]

    def _has(self, partner: str, version: object) -> bool:
        return version is not None and partner in self._readings and self._readings[partner].version == version

    def _versions(
        self,
        tables: DatabaseReader,
        partners: Sequence[str],
        of_chain: object,
        day_versions: Mapping[str, object],  # noqa: ARG002
    ) -> dict[str, object]:
        """Return all that each account depends on. of_chain: changes with any block, call or message."""
        # Periods and disputes end without a new block.
        return dict.fromkeys(partners, (of_chain, tables.read_position(), now_ms() // MINUTE_MS))

    def _opener(self, tables: DatabaseReader, final_height: int) -> Callable[[str], AccountState]:
        """Return the function that opens a partner's account with the calls of a snapshot."""
        return lambda partner: self._log.open_state(tables, partner, final_height)

    def _merge_sums(self, account: AccountState) -> list[CallSums]:
        return account.sums

    def _open(
        self,
        tables: DatabaseReader,
        partners: Sequence[str],
        final_height: int,
        day_versions: Mapping[str, Mapping[int, int]],
    ) -> list[AccountState]:
        """Return the accounts that can be read, with their sums."""
        accounts = []
        breakdowns = []
        open_state = self._opener(tables, final_height)
        for partner in partners:
            try:
                account = open_state(partner)
                breakdowns.append(account.breakdown)
                accounts.append(account)
            except LedgerError as error:
                self._readings[partner] = _unreadable(partner, error)
        sums = self._sums.read(tables, breakdowns, day_versions)
        for account in accounts:
            account.sums = sums[account.partner]
        return accounts

    def _summarise(self, account: AccountState, version: object, *, is_described: bool) -> _Reading:
        days = day_charges(account, account.breakdown.today - CHART_DAYS)
        try:
            account.sums = self._merge_sums(account)
            described = describe_account(account) if is_described else None
            term_days, periods = (described.payment_days, described.periods) if described else (None, [])
            facts = account_facts(account, term_days, days, periods)
        except LedgerError as error:
            return _unreadable(account.partner, error)
        return _Reading(version if account.is_synced else None, facts, described)


class OwnAccountReader(AccountReader):
    """Reads own accounts. There may be hundreds, so each is read again only when its own steps or calls change."""

    _always_describes = True

    def __init__(self, log: AccountLog, tables: CallDatabase, change_count: Callable[[], int]) -> None:
        super().__init__(log, tables, change_count)
        self._states: dict[str, tuple[object, AccountState]] = {}
        """The accounts as they were last opened, each after what it depends on besides calls."""
        self._periods = defaultdict[str, PeriodSums](PeriodSums)

    def _versions(
        self,
        tables: DatabaseReader,
        partners: Sequence[str],  # noqa: ARG002
        of_chain: object,  # noqa: ARG002
        day_versions: Mapping[str, object],
    ) -> dict[str, object]:
        applied = tables.fetch_by_partner("FROM book.applied")
        # In every time zone, a period ends on a quarter of an hour.
        common = tables.fetch_cached("SELECT sum(records) FROM book.unmatched"), now_ms() // QUARTER_HOUR_MS
        return {
            partner: (revision, day_versions.get(partner), len(applied.get(partner, ())), common)
            for partner, revision in self._log.revisions().items()
        }

    def _opener(self, tables: DatabaseReader, final_height: int) -> Callable[[str], AccountState]:
        revisions = self._log.revisions()
        keys = self._log.key_store.read_reference_keys()

        def open_state(partner: str) -> AccountState:
            version = revisions.get(partner), keys, now_ms() // DAY_MS
            known, state = self._states.pop(partner, (None, None))
            if state is not None and known == version:
                state = state.with_calls(tables, final_height)
            else:
                state = self._log.open_state(tables, partner, final_height)
            if revisions.get(partner):
                self._states[partner] = version, state
            return state

        return open_state

    def _merge_sums(self, account: AccountState) -> list[CallSums]:
        return self._periods[account.partner].merge(account, account.sums)


def _unreadable(partner: str, error: LedgerError) -> _Reading:
    return _Reading(None, AccountFacts(partner, is_synced=False, problem=error.what), error)
