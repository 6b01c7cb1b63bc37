"""Closes the ended periods of all partners, and lists those that have obstacles. It never overrides one.

Source: docs/settle/closing.md.
"""

import asyncio
from collections import defaultdict
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from datetime import date
from typing import Final, Literal, cast

import msgspec
from aiohttp import web
from msgspec.structs import replace

from ledger.errors import LedgerError
from ledger.util.time_units import DAY_MS
from ledgerd.base.http.request_bodies import read_json
from ledgerd.base.http.routes import Content, Route
from ledgerd.base.runtime.clock import now_ms, steady_ms
from ledgerd.carrier.assurance.reconciliation.open_items import make_open_items
from ledgerd.carrier.assurance.reconciliation.service.checks.facts import Facts
from ledgerd.carrier.assurance.reconciliation.service.checks.sources import find_unread_watches
from ledgerd.carrier.assurance.reconciliation.service.checks.topics import find_missing_messages
from ledgerd.carrier.assurance.reconciliation.service.closing_causes import AffectedPeriod, CauseCollector, ClosingCause
from ledgerd.carrier.assurance.reconciliation.service.reconcile import find_expected_calls
from ledgerd.carrier.backoffice.payments.money_routes import author_of, check_partner
from ledgerd.carrier.billing.books.books import CarrierBooks
from ledgerd.carrier.billing.books.books_file import BooksFile
from ledgerd.carrier.billing.books.requests import ShortText
from ledgerd.carrier.billing.books.views import MoneyProblem
from ledgerd.carrier.billing.postings.lines import UNREAD_GAP
from ledgerd.carrier.billing.postings.views import (
    Account,
    AccountPeriod,
    BillView,
    EarlierDraft,
    Obstacle,
    Payment,
    StatementReview,
)
from ledgerd.carrier.billing.statements.account_books import make_payment, make_periods
from ledgerd.carrier.billing.statements.account_state import EMPTY_PERIOD, NOT_SYNCED
from ledgerd.carrier.billing.statements.account_views import follows_open_period
from ledgerd.carrier.billing.statements.period_totals import find_further_periods
from ledgerd.carrier.billing.statements.statement_bills import with_closed_bill, with_draft_bill
from ledgerd.carrier.installation.directory import Chain
from ledgerd.carrier.installation.reconciliation import OpenItem
from ledgerd.carrier.service.account_api.closing_attempts import ClosingAttempt
from ledgerd.carrier.service.account_api.page_requests import BalanceRequest, RequestErrorDetails, WebPageRequest
from ledgerd.carrier.service.account_api.page_service import PageService
from ledgerd.carrier.service.account_api.stated_balances import StatedBalance
from ledgerd.carrier.service.carrier_service import SERVICE, CarrierService
from ledgerd.rating.periods import EPOCH, Calendar, Cycle, parse_period_days, period_of

_AddCauses = Callable[[AffectedPeriod, Sequence[Obstacle], tuple[int, int] | None], None]
REVIEWS_MAX: Final = 6
"""A review waits only as long as a page would for the accounts to catch up. After a closing, they may need longer."""
ARRIVAL_WAIT_MS: Final = 3_000
"""How long to wait for calls that are on their way, such as held calls that a new trunk has released."""
ARRIVAL_POLL_S: Final = 0.5


class ClosingRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Which periods to close. Each partner keeps its own billing cycle."""

    last_day: date
    """Close the periods that end on or before this day."""
    partner: str = ""
    """Defaults to all partners."""
    is_preview: bool = False
    """Only list the periods."""
    person: ShortText = ""
    """Who closes the periods, if the token is shared."""


class PeriodOutcome(msgspec.Struct, frozen=True):
    """What became of one partner's period."""

    partner: str
    chain: str
    period: str
    state: Literal["ready", "closed", "sent", "blocked"]
    """``ready`` occurs only in a preview. ``sent``: the statement awaits the partner's approval."""
    payments: list[Payment]
    obstacles: list[str]
    total: list[Payment] = []
    """``payments`` with the period's fees and notes, as on the PDF; empty if it has none."""
    notices: list[str] = []
    """What to check about the period, each with its value. Notices never stop a closing."""
    bill: list[BillView] = []
    """For a partner without ledgerd, what the statement asks for in each currency."""


class ClosingReport(msgspec.Struct, frozen=True):
    """The periods that were open."""

    periods: list[PeriodOutcome]
    problems: list[MoneyProblem]
    """The chains whose periods may be missing from the list."""
    causes: list[ClosingCause] = []
    """The periods' obstacles and notices, with each cause once."""


@dataclass(slots=True)
class ClosingRun:
    """What a closing shares with the job that runs it."""

    partners: frozenset[str] = frozenset()
    """Limits the closing to these, unless it is empty."""
    done: set[str] = field(default_factory=set)
    """The partners whose periods have all been tried."""
    is_stopped: bool = False
    """Once set, no further period is begun."""

    def includes(self, partner: str) -> bool:
        """Return whether the closing concerns a partner."""
        return not self.partners or partner in self.partners


class _ChainCloser:
    """Closes the periods of one chain, as a user would on each statement's page."""

    def __init__(
        self, chain: Chain, pages: PageService, request: ClosingRequest, actor: str, add_causes: _AddCauses
    ) -> None:
        self._add_causes = add_causes
        self._chain = chain
        self._pages = pages
        self._request = request
        self._actor = actor
        self._previewed = defaultdict[str, list[StatementReview]](list)
        self._is_behind = False

    def add_to(
        self, report: ClosingReport, removed: set[str], books: CarrierBooks, run: ClosingRun | None = None
    ) -> None:
        """Close the periods of each partner that was not removed, the earliest first. Raises LedgerError."""
        run = run or ClosingRun()
        overview = self._pages.read_chain_overview()
        last_day = self._request.last_day.isoformat()
        report.problems.extend(
            MoneyProblem(self._chain.name_for(each.partner), f"{each.partner}: {each.text}")
            for each in overview.problems
        )
        for account in overview.accounts:
            is_wanted = self._request.partner in {"", account.partner} and run.includes(account.partner)
            if account.partner in removed or not is_wanted:
                continue
            if UNREAD_GAP in account.gaps:
                report.problems.append(
                    MoneyProblem(self._chain.name_for(account.partner), "the latest calls have not been read yet")
                )
            is_awaiting_partner = False
            periods = sorted(account.periods, key=lambda each: each.first_day)
            due = [each for each in periods if each.last_day <= last_day and each.state not in {"agreed", "superseded"}]
            for period in due or _find_period_for_late_items(account, books, last_day):
                if run.is_stopped:
                    return
                outcome = self._close(account, period, is_awaiting_partner=is_awaiting_partner)
                would_be_sent = outcome.state == "ready" and account.form.needs_approval
                is_awaiting_partner |= outcome.state == "sent" or would_be_sent
                if due or outcome.obstacles != [EMPTY_PERIOD]:
                    report.periods.append(outcome)
            run.done.add(account.partner)

    def _close(self, account: Account, period: AccountPeriod, *, is_awaiting_partner: bool) -> PeriodOutcome:
        partner = account.partner
        blocked = PeriodOutcome(
            partner=partner,
            chain=self._chain.name_for(partner),
            period=period.period,
            state="blocked",
            payments=period.payments,
            obstacles=[],
        )
        name = AffectedPeriod(partner, blocked.chain, period.period)
        try:
            attempt = self._try_at_once(account, period)
            review = attempt.review
            blocked = replace(blocked, total=review.total, notices=review.notices, bill=review.bill)
            if follows_open_period(review):
                # If the earlier period is blocked, this one bills the adjustments.
                review = self._review(partner, period)
            review = self._after_previewed(account, review)
            obstacles = _list_obstacles(review, is_awaiting_partner=is_awaiting_partner)
            has_findings = review.notices or any(each.kind for each in obstacles)
            self._add_causes(name, obstacles, _span_of(review) if has_findings else None)
            if obstacles:
                # Other obstacles have their remedy on the statement's page. Damage is repaired elsewhere.
                texts = [f"{each.text}. {each.hint}" if each.code == "damaged" else each.text for each in obstacles]
                return replace(blocked, obstacles=texts)
            blocked = replace(blocked, total=review.total, bill=review.bill)
            if review.state == "draft":
                if self._request.is_preview:
                    self._previewed[partner].append(review)
                    return replace(blocked, state="ready", payments=review.payments)
                self._finish_signing(attempt, BalanceRequest(partner, period.period, "send", review.digest))
                blocked = replace(blocked, bill=self._read_closed_bill(review))
        except LedgerError as error:
            self._add_causes(name, [Obstacle("damaged", error.what)], None)
            return replace(blocked, obstacles=[error.what])
        return replace(blocked, state="sent" if review.form.needs_approval else "closed", payments=review.payments)

    def _after_previewed(self, account: Account, review: StatementReview) -> StatementReview:
        """Return an own account's draft as it will be once the periods that this run has found ready are closed.

        Those bill the adjustments, and take the credit first. A period that is blocked does neither.
        """
        earlier = [EarlierDraft(draft.period, "", draft.lines) for draft in self._previewed[account.partner]]
        if not (review.bill and review.state == "draft" and (earlier or review.earlier_drafts)):
            return review
        journal = self._pages.journal_of(account.partner)
        assert journal is not None
        if earlier:
            lines = [line for line in review.lines if line.period == review.period]
            periods = make_periods(lines, parse_period_days(review.period), account.partner)
            owed = {period.currency: period.revenue - period.cost for period in periods}
            payments = [
                make_payment(owed.get(each.currency, 0), each.currency, review.made_by, account.partner)
                for each in review.payments
            ]
            review = replace(review, lines=lines, payments=payments)
        closed = {closing.days for closing in journal.closings}
        with_calls = (parse_period_days(period.period) for period in account.periods if period.payments)
        return with_draft_bill(review, journal, [days for days in with_calls if days not in closed], earlier)

    def _read_closed_bill(self, draft: StatementReview) -> list[BillView]:
        """Return the bill that the closing of a draft has stored. A payment may have been recorded in between."""
        if (journal := self._pages.journal_of(draft.partner)) is None:
            return []
        days = parse_period_days(draft.period)
        digest = next(closing.digest for closing in journal.closings if closing.days == days)
        return with_closed_bill(replace(draft, digest=digest.hex()), journal).bill

    def _try_at_once(self, account: Account, period: AccountPeriod) -> ClosingAttempt:
        """Review a period. A closing also signs that of an own account, unless it has obstacles or notices."""
        if not (self._request.is_preview or account.form.needs_approval or self._is_behind):
            request = WebPageRequest("close", account.partner, parse_period_days(period.period), actor=self._actor)
            attempt = self._ask(request, ClosingAttempt)
            if not _is_behind(attempt.review):
                return attempt
        return ClosingAttempt(self._review(account.partner, period, is_in_order=True))

    def _finish_signing(self, attempt: ClosingAttempt, step: BalanceRequest) -> None:
        """Sign a statement unless that has been attempted. Raises LedgerError if it fails, or has failed."""
        if attempt.refusal is not None:
            raise _refusal_of(attempt.refusal)
        if not attempt.is_signed:
            self._ask(WebPageRequest("state", balance=step, actor=self._actor), StatedBalance)

    def _review(self, partner: str, period: AccountPeriod, *, is_in_order: bool = False) -> StatementReview:
        """Return a statement once the accounts have caught up. If they do not, further periods do not wait again."""
        request = WebPageRequest("review", partner, parse_period_days(period.period), is_in_order=is_in_order)
        for _ in range(1 if self._is_behind else REVIEWS_MAX):
            review = self._ask(request, StatementReview)
            self._is_behind = _is_behind(review)
            if not self._is_behind:
                break
        return review

    def _ask[T](self, request: WebPageRequest, kind: type[T]) -> T:
        response = self._pages.answer(request)
        while response.task_id:
            response = self._pages.answer(WebPageRequest("task", task_id=response.task_id))
        if response.fault is not None:
            raise _refusal_of(response.fault) if request.balance else LedgerError(response.fault.what)
        return msgspec.json.decode(response.document, type=kind)


def _is_behind(review: StatementReview) -> bool:
    return any(obstacle.text == NOT_SYNCED for obstacle in review.obstacles)


def _refusal_of(fault: RequestErrorDetails) -> LedgerError:
    """The preview does not show why a signature is refused, so the report must have the repair."""
    return LedgerError(f"{fault.what}. {fault.hint}" if fault.hint else fault.what)


def _find_period_for_late_items(account: Account, books: CarrierBooks, last_day: str) -> list[AccountPeriod]:
    """Return the last period that has ended, if it has no calls but may bill changes to closed periods."""
    issued = (entry for entry in books.entries.values() if (entry.partner, entry.creditor) == (account.partner, "us"))
    if not account.adjustments and not (account.form.has_fees_and_notes and any(issued)):
        return []
    following_day = min(parse_period_days(last_day)[0] + 1, now_ms() // DAY_MS)
    first_day, _ = period_of(following_day, cast("Cycle", account.cycle))
    return find_further_periods(account, [first_day - 1])


def _span_of(review: StatementReview) -> tuple[int, int]:
    first_day, last_day = parse_period_days(review.period)
    calendar = Calendar(((0, review.time_zone),))
    return calendar.start_ms(first_day), calendar.start_ms(last_day + 1)


def _list_obstacles(review: StatementReview, *, is_awaiting_partner: bool) -> list[Obstacle]:
    obstacles = list(review.obstacles)
    if review.state == "received":
        obstacles.append(Obstacle("order", "the partner's statement awaits your approval"))
    has_adjustments = any(line.period != review.period or line.causes == ["note"] for line in review.lines)
    if review.state == "draft" and is_awaiting_partner and has_adjustments:
        text = "an earlier statement, which may bill the same adjustments, awaits the partner's approval"
        obstacles.append(Obstacle("order", text))
    return obstacles


async def _read_expected_calls(service: CarrierService, request: ClosingRequest) -> list[OpenItem]:
    """Return the calls up to the last day that the accounts still lack. No account lists a period of only these."""
    end_ms = ((request.last_day - EPOCH).days + 1) * DAY_MS
    # The periods wait for moving calls, so a report that did not would list those that have since arrived.
    await service.move_gate.wait()
    deadline_ms = steady_ms() + ARRIVAL_WAIT_MS
    while True:
        is_last_try = steady_ms() >= deadline_ms
        expected = await find_expected_calls(service, request.partner, end_ms)
        if is_last_try or not any(item.kind == "waiting" for item in expected):
            return expected
        await asyncio.sleep(ARRIVAL_POLL_S)


async def post_closing(request: web.Request) -> ClosingReport:
    """Close the periods that have no obstacles, or only list them."""
    service = request.app[SERVICE]
    bearer = service.tokens.require(request, "settle")
    asked = await read_json(request, ClosingRequest)
    if asked.partner:
        check_partner(request, asked.partner)
    return await close_periods(service, asked, author_of(bearer.name, asked.person).actor, ClosingRun())


async def close_periods(service: CarrierService, asked: ClosingRequest, actor: str, run: ClosingRun) -> ClosingReport:
    """Close or preview the periods of all chains. Raises LedgerError."""
    async with service.intake.workers.checking_once() as read:
        report = await _close_all(service, asked, actor, run)
    # A period whose calls are all unread is not in the list.
    findings = [finding for topic in read.topics for finding in find_missing_messages(topic)]
    listed = {cause.kind for cause in report.causes}
    of_sources = [finding async for finding in find_unread_watches(Facts(service))]
    findings += (
        finding for finding in of_sources if finding.stops_closing and finding.is_task and finding.kind not in listed
    )
    missing = make_open_items(findings, (), service.carrier.name, {})
    report.problems.extend(MoneyProblem(service.carrier.name, f"{item.text}. {item.remedy}") for item in missing)
    return report


async def _close_all(service: CarrierService, asked: ClosingRequest, actor: str, run: ClosingRun) -> ClosingReport:
    report = ClosingReport([], [])
    causes = CauseCollector(service)
    # Read first, so that a call that arrives meanwhile is either here or in its account.
    expected = await _read_expected_calls(service, asked)
    for name, runner in sorted(service.chains.items()):
        if name in service.closed or asked.partner not in {"", *runner.partners}:
            continue
        if run.partners and run.partners.isdisjoint(runner.partners):
            continue
        if runner.running is None or (pages := runner.settlement.pages) is None:
            report.problems.append(MoneyProblem(name, "the chain is stopped or still starting"))
            continue
        removed = runner.listings.keys() - runner.partners
        try:
            books = await asyncio.to_thread(BooksFile(service.carrier.path).read)
            await asyncio.to_thread(
                _ChainCloser(runner.chain, pages, asked, actor, causes.add).add_to, report, removed, books, run
            )
        except LedgerError as error:
            report.problems.append(MoneyProblem(name, error.what))
        blocked_partners = {period.partner for period in report.periods if period.obstacles}
        report.problems.extend(
            MoneyProblem(runner.chain.name_for(item.partner), f"{item.text}. {item.remedy}")
            for item in expected
            if item.partner in runner.partners and item.partner not in blocked_partners and run.includes(item.partner)
        )
    # A period that is only tried for late items is not listed if it is empty.
    listed = causes.list_causes(_periods_in(report))
    kinds = {cause.kind for cause in listed}
    partners = {name for runner in service.chains.values() for name in (*runner.partners, *runner.listings)}
    report.problems.extend(
        MoneyProblem(service.carrier.name, f"{item.text}. {item.remedy}")
        for item in expected
        if (item.partner not in partners and run.includes(item.partner) if item.partner else item.kind not in kinds)
    )
    return replace(report, causes=listed)


def _periods_in(report: ClosingReport) -> set[AffectedPeriod]:
    return {AffectedPeriod(each.partner, each.chain, each.period) for each in report.periods}


CLOSING_ROUTE: Final = Route(
    "POST",
    "/v1/books/closing",
    post_closing,
    "postPeriodClosing",
    "Close the period for all partners",
    body=Content(ClosingRequest, example={"last_day": "2027-01-31"}),
    roles=["settle"],
    errors=[404, 503],
)
