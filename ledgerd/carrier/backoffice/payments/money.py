"""Keeps the amounts of all chains' accounts, and reads a chain again only on request and after it has changed.

Source: docs/settle/books.md.
"""

import asyncio
from collections import defaultdict
from collections.abc import Collection, Hashable
from collections.abc import Set as AbstractSet
from contextlib import suppress
from decimal import Decimal
from typing import Final, NamedTuple

import msgspec

from ledger.errors import LedgerError, StoreError
from ledger.util.time_units import DAY_MS, MINUTE_MS
from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.backoffice.payments.booked_checks import with_bookings
from ledgerd.carrier.billing.accounts.follower import AccountFollower
from ledgerd.carrier.billing.books.balances import Balances, compute_balances
from ledgerd.carrier.billing.books.books import CarrierBooks
from ledgerd.carrier.billing.books.books_file import BooksFile
from ledgerd.carrier.billing.books.facts import (
    FINAL_PERIODS_FILE,
    AccountFacts,
    BilledPeriod,
    OpenAmount,
    UnbilledCharge,
)
from ledgerd.carrier.billing.books.invoice_offsets import due_offsets, with_expected_offsets
from ledgerd.carrier.billing.books.monthly_fees import due_fees, find_upcoming_fees
from ledgerd.carrier.billing.books.positions import find_tasks, sum_days, sum_positions
from ledgerd.carrier.billing.books.replay import AccountKey
from ledgerd.carrier.billing.books.unbilled import sum_unbilled
from ledgerd.carrier.billing.books.views import DisputedInvoice, MoneyOverview, MoneyProblem, UnbilledAmounts
from ledgerd.carrier.billing.statements.account_books import find_periods_of
from ledgerd.carrier.billing.statements.closed_files import closed_digests, format_agreed_number, format_own_number
from ledgerd.carrier.billing.statements.period_totals import with_due_adjustments, with_due_totals
from ledgerd.carrier.installation.directory import Chain
from ledgerd.carrier.installation.invoice_checks import CheckSummary, StoredChecks, open_disputes
from ledgerd.carrier.service.carrier_service import CarrierService
from ledgerd.rating.money import to_call_units
from ledgerd.rating.periods import EPOCH, Days, format_day, format_period, period_of

PAGE_WAIT_S: Final = 0.2
"""How long the overview waits for changed chains, before it answers with their previous amounts."""
SYNC_WAIT_S: Final = 2.0
CHAINS_AT_ONCE: Final = 2


class _Reading(NamedTuple):
    version: Hashable
    accounts: list[AccountFacts]


class MoneyKeeper:
    """The books of a service, and the latest amounts of its chains.

    Attributes:
        books: has every agreed period that ``refresh`` has seen.
    """

    def __init__(self, service: CarrierService) -> None:
        self.books = BooksFile(service.carrier.path)
        self._service = service
        self._readings: dict[str, _Reading] = {}
        self._tasks: dict[str, asyncio.Task[None]] = {}
        self._booked_closed = set[str]()
        self._turn = asyncio.Semaphore(CHAINS_AT_ONCE)

    async def overview(self, wait_s: float | None = PAGE_WAIT_S) -> MoneyOverview:
        """Return who owes whom. wait_s: None waits for all changes. Raises StoreError."""
        return self._make_overview(await self.refresh(wait_s))

    def previous_overview(self) -> MoneyOverview:
        """Return who owed whom when each chain was last read, with the present payments. Raises StoreError."""
        running, problems = self._find_running()
        return self._make_overview(problems + self._keep_only(running), unread=running.keys() - self._readings.keys())

    def balances(self, books: CarrierBooks, today: int) -> Balances:
        """Return what is due by some books."""
        return compute_balances(books, today, self.open_periods())

    def open_periods(self) -> dict[str, list[Days]]:
        """Return the open periods with calls, for each partner whose statements list fees and notes."""
        return {account.partner: account.list_periods("running", "due") for account in self._list_own_accounts()}

    def list_unclosed(self, partner: str) -> list[Days]:
        """Return a partner's open periods with calls, and the current and the last one, the latest first."""
        closed = [period.days for period in self.books.read().periods_in_force if period.partner == partner]
        periods = set[Days]()
        for account in (each for reading in self._readings.values() for each in reading.accounts):
            if account.partner == partner:
                with_calls = account.list_periods("running", "due", "sent", "received")
                first_day, _ = period_of(now_ms() // DAY_MS, account.cycle)
                periods.update(
                    with_calls, find_periods_of([first_day - 1, first_day], account.cycle, with_calls, closed)
                )
        return sorted(periods, reverse=True)

    def _list_own_accounts(self) -> list[AccountFacts]:
        """Return the accounts whose statements list fees and notes. Those that have not been read yet are empty."""
        own = self._service.own_runner
        if own is None:
            return []
        reading = self._readings.get(own.chain.name)
        accounts = {each.partner: each for each in (reading.accounts if reading else ())}
        return [accounts.get(partner, AccountFacts(partner)) for partner in own.partners.difference(own.handovers)]

    def _make_overview(self, problems: list[MoneyProblem], unread: AbstractSet[str] = frozenset()) -> MoneyOverview:
        books = self.books.read()
        today = now_ms() // DAY_MS
        accounts = defaultdict[str, list[AccountFacts]](list)
        balances = self.balances(books, today)
        with_fees = {debt.partner for debt in balances.debts if debt.awaits_statement}
        for name, reading in self._readings.items():
            chain = Chain(self._service.carrier, name)
            runner = self._service.chains.get(name)
            removed = set() if runner is None else runner.listings.keys() - runner.partners
            for account in reading.accounts:
                if account.partner not in removed:
                    is_due = account.partner in with_fees or account.has_adjustments or account.list_periods("due")
                    facts = self._with_due_totals(name, account, books) if is_due else account
                    accounts[chain.name_for(account.partner)].append(with_expected_offsets(books, facts))
            for account in self._read_disputes(name, problems):
                if account.partner not in removed:
                    accounts[chain.name_for(account.partner)].append(account)
        totals, partners = sum_positions(
            balances, accounts, find_upcoming_fees(books, self._list_own_accounts(), today)
        )
        unsynced = {name for name, facts in accounts.items() if not all(each.is_synced for each in facts)}
        return MoneyOverview(
            today=format_day(today),
            totals=totals,
            partners=partners,
            days=sum_days(accounts, today),
            tasks=find_tasks(balances.debts, accounts, today),
            problems=problems,
            updating=sorted(unsynced | unread | self._tasks.keys()),
            loading=sorted({*unread, *self._tasks} - self._readings.keys()),
        )

    def _with_due_totals(self, name: str, account: AccountFacts, books: CarrierBooks) -> AccountFacts:
        runner = self._service.chains.get(name)
        if runner is None or runner.accounts is None:
            return with_due_adjustments(account)
        # The next reading reports a damaged account.
        with suppress(LedgerError):
            journal = runner.accounts.of(account.partner).journal
            return with_due_totals(account, books, journal)
        return account

    def _read_disputes(self, name: str, problems: list[MoneyProblem]) -> list[AccountFacts]:
        """Return the disputed amounts of the invoices of a chain's suppliers."""
        try:
            disputes = self._unbooked_disputes(name)
        except StoreError as error:
            problems.append(MoneyProblem(name, error.what))
            return []
        return [
            AccountFacts(each.partner, open=[OpenAmount("claim", each.currency, to_call_units(Decimal(each.claim)))])
            for each in disputes
        ]

    def _unbooked_disputes(self, chain: str) -> list[CheckSummary]:
        checks = StoredChecks(Chain(self._service.carrier, chain).settlement).read()
        return [check for check in open_disputes(with_bookings(checks, self.books.read())) if not check.is_booked]

    def disputed_invoices(self, partner: str) -> list[DisputedInvoice]:
        """Return a supplier's disputed invoices that are not in the books."""
        disputes = list[CheckSummary]()
        for name, runner in self._service.chains.items():
            if partner in runner.partners:
                # ``refresh`` reports a list that cannot be read.
                with suppress(StoreError):
                    disputes += self._unbooked_disputes(name)
        return [
            DisputedInvoice(
                period=format_period(((check.first_day - EPOCH).days, (check.last_day - EPOCH).days)),
                currency=check.currency,
                total=check.net_total or check.amount_theirs,
                difference=check.claim,
                number=check.invoice_number,
            )
            for check in disputes
            if check.partner == partner and check.kind == "invoice"
        ]

    def statement_numbers(self) -> dict[str, str]:
        """Return the number of each statement in the books, by digest. Raises StoreError."""
        numbers = {
            period.digest: format_agreed_number(format_day(period.days[1]), period.digest)
            for period in self.books.read().periods
        }
        for runner in self._service.chains.values():
            if runner.accounts is None:
                continue
            for partner in runner.listings:
                # A damaged account is among the problems of ``refresh``.
                with suppress(LedgerError):
                    for place, digest in enumerate(closed_digests(runner.accounts.of(partner).journal), 1):
                        numbers[digest] = format_own_number(partner, place)
        return numbers

    def currencies(self, partner: str) -> list[str]:
        """Return the currencies of a partner's terms as they were last read, and of its books."""
        accounts = (account for reading in self._readings.values() for account in reading.accounts)
        agreed = {currency for account in accounts if account.partner == partner for currency in account.currencies}
        return sorted(agreed | self.books.read().currencies(partner))

    def list_accounts(self) -> set[AccountKey]:
        """Return the accounts by the partners' terms, as they were last read."""
        accounts = (account for reading in self._readings.values() for account in reading.accounts)
        return {AccountKey(account.partner, currency) for account in accounts for currency in account.currencies}

    async def read_unbilled(self, days: Days) -> UnbilledAmounts:
        """Return the priced calls of some days that are on no statement yet. Raises StoreError."""
        problems = await self.refresh()
        running, _ = self._find_running()
        charges = list[UnbilledCharge]()
        accounts = list[AccountFacts]()
        for name, (follower, height) in running.items():
            try:
                charges += await asyncio.to_thread(follower.read_unbilled, height, SYNC_WAIT_S)
            except LedgerError as error:
                problems.append(MoneyProblem(name, error.what))
            else:
                accounts += self._readings[name].accounts if name in self._readings else ()
        return UnbilledAmounts(sum_unbilled(self.books.read(), accounts, charges, days), problems)

    def book_due_entries(self) -> CarrierBooks:
        """Book the monthly fees and the offsets of invoices that are due, and return the books. Raises StoreError."""
        return self.books.append(lambda books: [*due_fees(books, now_ms() // DAY_MS), *due_offsets(books, now_ms())])

    async def read_accounts(self, chain: str) -> list[AccountFacts] | None:
        """Return the current accounts of one chain; None if it is not running."""
        await self.refresh(only=chain)
        return self._readings[chain].accounts if chain in self._readings else None

    async def refresh(self, wait_s: float | None = None, *, only: str = "") -> list[MoneyProblem]:
        """Read the chains that have changed, or only one, and book their agreed periods; return what is missing."""
        if wait_s is None and self._tasks:
            # These may have begun before the latest change.
            await asyncio.wait(self._tasks.values())
        running, problems = self._find_running()
        for name, (follower, height) in running.items():
            # Periods end and records become overdue without a new block.
            version = id(follower), height, follower.read_money_version(), now_ms() // MINUTE_MS
            is_changed = name not in self._readings or self._readings[name].version != version
            if is_changed and only in {"", name} and name not in self._tasks:
                self._tasks[name] = asyncio.create_task(self._read(name, follower, height, version))
        if self._tasks:
            for task in (await asyncio.wait(self._tasks.values(), timeout=wait_s))[0]:
                task.result()
        if not only:
            self.book_due_entries()
        return problems + self._keep_only(running)

    def _find_running(self) -> tuple[dict[str, tuple[AccountFollower, int]], list[MoneyProblem]]:
        """Return the settlement and the final height of each chain that can be read, and why others cannot."""
        service = self._service
        running = {}
        problems = [problem for name in service.closed if (problem := self._book_closed_chain(name))]
        for name, runner in service.chains.items():
            follower = runner.settlement.follower
            if name in service.closed:
                continue
            if runner.running is None or follower is None or not follower.caught_up.is_set():
                problems.append(MoneyProblem(name, "the chain is stopped or still starting"))
            else:
                running[name] = follower, runner.running.node.engine.final.height
        return running, problems

    def _keep_only(self, running: Collection[str]) -> list[MoneyProblem]:
        """Forget the amounts of chains that have stopped; return the accounts of the others that cannot be read."""
        self._readings = {name: reading for name, reading in self._readings.items() if name in running}
        accounts = [(name, account) for name, reading in self._readings.items() for account in reading.accounts]
        return [MoneyProblem(name, f"{each.partner}: {each.problem}") for name, each in accounts if each.problem]

    async def close(self, _app: object) -> None:
        """Stop reading."""
        tasks = list(self._tasks.values())
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    async def _read(self, name: str, follower: AccountFollower, height: int, version: Hashable) -> None:
        try:
            async with self._turn:
                accounts = await asyncio.to_thread(follower.read_money, height, SYNC_WAIT_S)
            self.books.set_initial_terms(
                {each.partner: each.term_days for each in accounts if each.term_days is not None}
            )
            self.books.add_periods(period for account in accounts for period in account.billed)
            self.books.append(lambda books: books.lacking(entry for each in accounts for entry in each.fees_and_notes))
            self._readings[name] = _Reading(version if all(each.is_synced for each in accounts) else None, accounts)
        finally:
            del self._tasks[name]

    def _book_closed_chain(self, name: str) -> MoneyProblem | None:
        if name not in self._booked_closed:
            file = Chain(self._service.carrier, name).settlement / FINAL_PERIODS_FILE
            try:
                periods = msgspec.json.decode(file.read_bytes(), type=list[BilledPeriod])
            except OSError, ValueError:
                return MoneyProblem(name, "the agreed periods are unknown until your operator closes the chain again")
            self.books.add_periods(periods)
            self._booked_closed.add(name)
        return None
