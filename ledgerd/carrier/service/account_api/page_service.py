"""Answers requests of a node's web pages about settlement.

Source: docs/operate/settlement-service.md, "In the browser".
"""

import io
import threading
import time
from collections import OrderedDict
from collections.abc import Callable
from contextlib import suppress
from functools import lru_cache, partial
from pathlib import Path
from typing import Any, BinaryIO, Final

import msgspec

from ledger.errors import ConfigError, LedgerError, StoreError
from ledger.state_entries import DisputeStage, DisputeState
from ledger.util.caches import drop_oldest
from ledger.util.time_units import DAY_MS
from ledgerd.base.runtime.clock import now_utc
from ledgerd.base.runtime.logs import get_log
from ledgerd.carrier.billing.accounts.account_reader import AccountReader
from ledgerd.carrier.billing.accounts.agent_trunks import assign_trunks, list_trunks
from ledgerd.carrier.billing.journal.own_journal import OwnJournal
from ledgerd.carrier.billing.legs.agent_queries import AgentQueries
from ledgerd.carrier.billing.legs.call_database import DatabaseReader
from ledgerd.carrier.billing.legs.call_quality import read_call_quality
from ledgerd.carrier.billing.legs.moved_calls import read_moved_records
from ledgerd.carrier.billing.legs.transit_margin import MONTHS_MAX, read_transit_routes
from ledgerd.carrier.billing.postings.lines import UNREAD_GAP
from ledgerd.carrier.billing.postings.views import Account, StatementReview
from ledgerd.carrier.billing.statements.accepted_invoices import AcceptedInvoices
from ledgerd.carrier.billing.statements.account_views import (
    find_agreed,
    iter_posted_calls,
    read_account,
    read_history,
    review_statement,
)
from ledgerd.carrier.billing.statements.closed_charges import DestinationCharge
from ledgerd.carrier.billing.statements.closed_periods import ClosedPeriod, list_closed_periods, with_open_adjustments
from ledgerd.carrier.billing.statements.files.balance_pdf import normalize_name_and_address
from ledgerd.carrier.billing.statements.files.cdr_export import export_cdrs, read_charged_calls
from ledgerd.carrier.billing.statements.files.period_workbook import render_period_workbook
from ledgerd.carrier.billing.statements.files.proven_statement import write_proven_statement
from ledgerd.carrier.billing.statements.files.statement_files import render_statement_pdf, write_calls_csv
from ledgerd.carrier.billing.statements.issuer_keys import IssuerKeys
from ledgerd.carrier.billing.statements.period_totals import with_period_totals
from ledgerd.carrier.billing.statements.shared_particulars import read_closed_destinations
from ledgerd.carrier.billing.sums.account_calls import billing_day_sql
from ledgerd.carrier.billing.sums.billing_totals import CarrierTotals, line_amounts, read_destination_lines
from ledgerd.carrier.billing.sums.difference_totals import read_balances_by_partner
from ledgerd.carrier.billing.sums.overview import (
    count_outcomes,
    find_call,
    find_calls,
    read_differences,
    read_latest_month,
    read_month_balances,
    read_partner_differences,
    read_recent_months,
    read_top_differences,
    read_unpriced_calls,
)
from ledgerd.carrier.installation.own_chains import read_own_partner
from ledgerd.carrier.service.account_api import page_responses as responses
from ledgerd.carrier.service.account_api.call_rates import read_call_rates
from ledgerd.carrier.service.account_api.closing_attempts import review_and_close
from ledgerd.carrier.service.account_api.export_files import ExportFiles
from ledgerd.carrier.service.account_api.page_agreements import AgreementPages
from ledgerd.carrier.service.account_api.page_errors import NoSuchObject, body_fields, make_error_details
from ledgerd.carrier.service.account_api.page_requests import (
    NO_DAYS,
    RESPONSE_BYTES_MAX,
    RequestErrorDetails,
    WebPageRequest,
    WebPageResponse,
)
from ledgerd.carrier.service.account_api.page_signing import RATE_CHANGES_MAX, SIGNERS, SigningQueue, reroute
from ledgerd.carrier.service.account_api.stated_balances import find_digests, read_stated_balances
from ledgerd.carrier.settlement.agreements.rates import (
    NoticeDetails,
    describe_notice,
    list_notices,
    notice_periods,
    summarize_notice,
)
from ledgerd.carrier.settlement.agreements.views import PartnerAgreements, list_agreements
from ledgerd.carrier.settlement.calls.disputed_calls import CallFilter
from ledgerd.carrier.settlement.disputes.claim_check import (
    PREVIEW_CALLS,
    ClaimPreview,
    compare_claimed_calls,
    preview_claim,
    read_never_billed,
)
from ledgerd.carrier.settlement.disputes.disputes import REASONS, Dispute, reason_name, summarize_dispute
from ledgerd.carrier.settlement.disputes.evidence import encode_evidence, make_evidence
from ledgerd.carrier.settlement.disputes.signed_steps import read_signatures
from ledgerd.carrier.settlement.history.dispute_history import disputed_records, find_dispute, read_disputes
from ledgerd.carrier.settlement.statements.shared_accounts import Accounts, require_shared
from ledgerd.cdr.trunks.trunk_lists import TrunkList
from ledgerd.rating.periods import Days, format_period, parse_period_days
from ledgerd.records.vault.call_destinations import CallParties

BALANCE_DAYS: Final = 92
"""Balances are shown for the months that these last days fall into."""
RESPONSES_MAX: Final = 32
"""Number of responses in a cache."""
KEEP_FACTOR: Final = 10
"""A response is cached this many times as long as it took to create."""
REFRESH_INTERVAL_S: Final = 60.0
"""Time after which disputes are read again, because some end by a deadline."""
_REASONS: Final = {reason_name(reason): text for reason, text in REASONS.items()}
CACHED_VIEWS: Final = ("overview", "accounts", "balances", "disputes", "rates", "agreements")
"""The views that open pages request again every few seconds, except a review, whose obstacles must be current."""
FILE_BYTES_MAX: Final = RESPONSE_BYTES_MAX * 2 // 3
"""What fits in a response to the node, which has it in Base64."""


class ChainOverview(msgspec.Struct, frozen=True):
    """The accounts, disputes and agreements of one chain."""

    accounts: list[Account]
    problems: list[responses.AccountProblem]
    disputes: list[Dispute]
    partners: list[PartnerAgreements]

    def is_complete(self) -> bool:
        """Return whether all accounts could be read, with all final records."""
        return not self.problems and not any(UNREAD_GAP in account.gaps for account in self.accounts)


class ResponseCache:
    """Caches responses that take long to create."""

    def __init__(self) -> None:
        self._kept: OrderedDict[WebPageRequest, tuple[float, msgspec.Raw]] = OrderedDict()
        self._lock = threading.Lock()

    def get(self, request: WebPageRequest, make: Callable[[], Any]) -> msgspec.Raw:
        """Return the cached response to a request; if there is none, create it with ``make``."""
        with self._lock:
            good_until_s, document = self._kept.get(request, (0.0, msgspec.Raw()))
            began_s = time.monotonic()
            if began_s >= good_until_s:
                document = msgspec.Raw(msgspec.json.encode(make()))
                ended_s = time.monotonic()
                self._kept[request] = ended_s + KEEP_FACTOR * (ended_s - began_s), document
                drop_oldest(self._kept, RESPONSES_MAX)
            return document

    def clear(self) -> None:
        """Delete all responses."""
        with self._lock:
            self._kept.clear()


class DisputeCache:
    """Caches the disputes with all partners for REFRESH_INTERVAL_S, or until one of them changes on the chain."""

    def __init__(self, settlement: Accounts) -> None:
        self._settlement = settlement
        self._states: dict[str, list[DisputeState]] = {}
        self._read_s = float("-inf")
        self._found: list[Dispute] = []
        self.calls: dict[str, responses.DisputeReference] = {}
        """Id and stage of the dispute about a call, by record, when the disputes were last read."""

    def read_all(self) -> list[Dispute]:
        """Return all disputes, the latest first."""
        states = {name: self._settlement.disputes_with(name) for name in sorted(self._settlement.partners())}
        # A dispute may also end by its deadline, without a change on the chain.
        if states != self._states or time.monotonic() > self._read_s + REFRESH_INTERVAL_S:
            found = list[Dispute]()
            calls = dict[str, responses.DisputeReference]()
            for name in (name for name, known in states.items() if known):
                shared = require_shared(self._settlement)
                mail = shared.correspondence(name)
                for case in read_disputes(shared, name, mail):
                    found.append(summarize_dispute(self._settlement.member_id, case))
                    if case.state.stage is not DisputeStage.WITHDRAWN:
                        about = responses.DisputeReference(found[-1].id, found[-1].stage)
                        calls |= dict.fromkeys(disputed_records([case], mail)[0], about)
            self._found = sorted(found, key=lambda one: -one.course[0].time_ms if one.course else 0)
            self.calls = calls
            self._states = states
            self._read_s = time.monotonic()
        return self._found


class PageService:
    """Answers requests of a node's web pages about settlement. Its methods can be called from any thread."""

    def __init__(
        self,
        tables: DatabaseReader,
        settlement: Accounts,
        folder: Path,
        agents: AgentQueries | None = None,
        govern_key: Path | None = None,
        *,
        accounts: AccountReader | None = None,
    ) -> None:
        """settlement: reads and signs messages. folder: for exports. agents: have the numbers of calls.

        govern_key: the file of the key that signs agreements; it may be offline.
        accounts: has the sums of the days that have not changed since they were last read.
        """
        self._accounts = accounts
        self._tables = tables
        self._settlement = settlement
        self._folder = folder
        self._agents = agents or AgentQueries(())
        self._exports = ExportFiles(folder)
        self._signing = SigningQueue()
        self._dispute_cache = DisputeCache(settlement)
        self._govern_key = govern_key
        self._agreements = AgreementPages(settlement, govern_key)
        self._signers: dict[str, Callable[[WebPageRequest], object]] = {
            **{view: partial(sign, settlement, tables) for view, sign in SIGNERS.items()},
            "reroute": partial(reroute, settlement, tables, self._agents),
            "close": partial(review_and_close, settlement, tables, self._with_invoices),
            **self._agreements.signers,
        }
        self._readers: dict[str, Callable[[WebPageRequest], object]] = {
            "session": lambda _: self._describe_member(),
            "accounts": lambda request: self._read_accounts(request.partner),
            "review": self._read_review,
            "statements": lambda request: responses.FoundStatements(find_digests(settlement, request.subject)),
            "balances": lambda request: read_stated_balances(settlement, request.partner),
            "overview": self._read_overview,
            "differences": lambda request: self._read_differences(request.days, request),
            "unpriced": lambda request: responses.UnpricedGroups(read_unpriced_calls(tables, request.partner)),
            "call": lambda request: self._with_dispute(self._find_call(request.place)),
            "parties": self._read_parties,
            "call-rates": lambda request: read_call_rates(settlement, tables, self._find_call(request.place)),
            "disputes": lambda _: self._list_disputes(),
            "dispute-calls": self._read_dispute_calls,
            "claim": self._preview_claim,
            "correction-calls": self._read_correction_calls,
            "rates": lambda _: self._list_rate_notices(),
            "rate-notice": self._read_rate_notice,
            "transit": self._read_transit,
            "trunks": lambda _: list_trunks(self._agents.agents),
            "assign": self._assign_trunks,
            **self._agreements.readers,
        }
        self._caches = {view: ResponseCache() for view in CACHED_VIEWS}
        self._destinations = lru_cache(RESPONSES_MAX)(self._read_destinations)

    def answer(self, request: WebPageRequest) -> WebPageResponse:
        """Return the response to a request."""
        try:
            if request.view == "task" or request.view in self._signers:
                return self._sign_change(request)
            if request.partner:
                self._settlement.check_member(request.partner)
            if request.view == "file":
                return self._make_file(request)
            read = partial(self._readers[request.view], request)
            cache = self._caches.get(request.view)
            return WebPageResponse(cache.get(request, read) if cache else msgspec.Raw(msgspec.json.encode(read())))
        except LedgerError as error:
            return WebPageResponse(fault=make_error_details(error, body_fields(request)))
        except Exception as error:  # noqa: BLE001 - a question ends nothing but its own answer
            get_log("ledger-settle").error("explorer request failed", exc_info=error)
            return WebPageResponse(fault=RequestErrorDetails("the settlement service failed; see its log for details"))

    def read_chain_overview(self) -> ChainOverview:
        """Return what the start page of a carrier's service shows of this chain. Raises LedgerError."""
        accounts = self._read_accounts("")
        disputes = self._list_disputes().disputes
        return ChainOverview(accounts.accounts, accounts.problems, disputes, list_agreements(self._settlement))

    def journal_of(self, partner: str) -> OwnJournal | None:
        """Return the journal of an own account; None for a partner on a chain. Raises LedgerError."""
        return self._settlement.journal_of(partner)

    def _sign_change(self, request: WebPageRequest) -> WebPageResponse:
        """Sign a change; return its result, or the id of the task if that takes longer."""

        def sign() -> msgspec.Raw:
            try:
                return msgspec.Raw(msgspec.json.encode(self._signers[request.view](request)))
            finally:
                # Also after a refusal, whose reason may be that a cached page was out of date.
                for cache in self._caches.values():
                    cache.clear()

        task_id = request.task_id or self._signing.start_task(sign)
        document = self._signing.wait(task_id, request.wait_s)
        return WebPageResponse(task_id=task_id) if document is None else WebPageResponse(document)

    def _partners(self, partner: str) -> list[str]:
        """Return the given partner, or all members with which there has been an agreement."""
        names = [partner] if partner else sorted(self._settlement.partners())
        return list(filter(self._settlement.has_agreed_terms, names))

    def _describe_member(self) -> responses.ServiceMember:
        member = responses.ServiceMember(self._settlement.member_id, read_own_partner(self._folder))
        return member if self._settlement.form.needs_approval else msgspec.structs.replace(member, steps=[])

    def _read_accounts(self, partner: str) -> responses.Accounts:
        accounts = []
        problems = []
        names = self._partners(partner)
        found = map(self._read_alone, names) if self._accounts is None else self._accounts.read_accounts(names)
        for name, account in zip(names, found, strict=True):
            if isinstance(account, LedgerError):
                # One unreadable account must not hide the others.
                problems.append(responses.AccountProblem(partner=name, text=account.what))
            else:
                accounts.append(account)
        invoices = AcceptedInvoices(self._folder)
        complete = with_period_totals(accounts, self._settlement)
        return responses.Accounts(accounts=list(map(invoices.add_to_account, complete)), problems=problems)

    def _read_alone(self, partner: str) -> Account | LedgerError:
        try:
            return read_account(self._settlement, self._tables, partner)
        except LedgerError as error:
            return error

    def _read_review(self, request: WebPageRequest) -> StatementReview:
        return self._with_invoices(self._review(request))

    def _with_invoices(self, review: StatementReview) -> StatementReview:
        return AcceptedInvoices(self._folder).add_to_review(review)

    def _review(self, request: WebPageRequest) -> StatementReview:
        return review_statement(
            self._settlement,
            self._tables,
            request.partner,
            request.days,
            ours=request.is_draft,
            in_order=request.is_in_order,
        )

    def _assign_trunks(self, request: WebPageRequest) -> TrunkList:
        assignment = request.assignment
        assert assignment is not None
        if assignment.trunks and assignment.partner != self._settlement.member_id:
            self._settlement.check_member(assignment.partner)
        trunks = assign_trunks(self._agents.agents, assignment)
        get_log("ledger-settle").info("trunks assigned from explorer", partner=assignment.partner, actor=request.actor)
        return trunks

    def _find_call(self, place: str) -> dict[str, Any]:
        call = find_call(self._tables, place)
        if call is None:
            raise NoSuchObject("this record does not belong to any call with a partner")
        return call

    def _read_parties(self, request: WebPageRequest) -> CallParties:
        call = self._find_call(request.place)
        parties = None
        if (place := call["record_ours"]) is not None:
            day = int(call["start"].timestamp()) * 1000 // DAY_MS
            moved = read_moved_records(self._settlement.journal_of(call["partner"]), (day, day))
            key = next((record.record_key.hex() for record in moved if record.place == place), "")
            parties = self._agents.look_up_parties(
                key or self._settlement.signer.get(f"/v1/records/{place}")["record_key"]
            )
        if parties is None:
            raise NoSuchObject("the numbers for this call were not found on any of your agents")
        return parties

    def _read_dispute_calls(self, request: WebPageRequest) -> responses.DisputeCalls:
        shared = require_shared(self._settlement)
        calls = compare_claimed_calls(shared, self._tables, request.dispute_id)
        listed = sorted(calls, key=lambda call: not call.doubt)[:PREVIEW_CALLS]
        return responses.DisputeCalls(
            calls=listed,
            total=len(calls),
            doubtful=sum(bool(call.doubt) for call in calls),
            never_billed=read_never_billed(shared, self._tables, request.dispute_id),
        )

    def _read_correction_calls(self, request: WebPageRequest) -> responses.CorrectedCalls:
        corrections = read_account(self._settlement, self._tables, request.partner).corrections
        correction = next((each for each in corrections if each.id == request.subject), None)
        if correction is None:
            raise NoSuchObject("correction not found")
        calls = find_calls(self._tables, request.partner, correction.records)
        return responses.CorrectedCalls([responses.PairedCall(**call) for call in calls])

    def _list_rate_notices(self) -> responses.RateNotices:
        agreements = self._settlement.list_terms()
        notices = [summarize_notice(notice) for notice in list_notices(agreements)]
        return responses.RateNotices(notices=notices, notice_days=notice_periods(agreements))

    def _read_rate_notice(self, request: WebPageRequest) -> NoticeDetails:
        for notice in list_notices(self._settlement.list_terms()):
            if notice.sent.id == request.subject:
                return describe_notice(self._tables, notice, limit=RATE_CHANGES_MAX)
        raise NoSuchObject("rate notice not found")

    def _read_transit(self, request: WebPageRequest) -> responses.Transit:
        days = self._days_or_latest_month(request.days)
        routes = read_transit_routes([self._tables], days)
        return responses.Transit(
            period=format_period(days), months=read_recent_months(self._tables, MONTHS_MAX), routes=routes
        )

    def _days_or_latest_month(self, days: Days) -> Days:
        if days != NO_DAYS:
            return days
        return parse_period_days(read_latest_month(self._tables) or f"{now_utc():%Y-%m}")

    def _list_disputes(self) -> responses.Disputes:
        known = self._dispute_cache.calls
        found = self._dispute_cache.read_all()
        if known is not self._dispute_cache.calls:
            # Overviews show which calls are in a dispute, which has changed.
            self._caches["overview"].clear()
        return responses.Disputes(disputes=found, reasons=_REASONS)

    def _read_differences(self, days: Days, request: WebPageRequest) -> responses.Differences:
        found = read_differences(self._tables, days, request.partner, request.calls)
        return responses.Differences(
            differences=[self._with_dispute(call) for call in found.differences],
            differences_before=found.differences_before,
            differences_total=found.differences_total,
            left_out=found.left_out,
        )

    def _with_dispute(self, call: dict[str, Any]) -> responses.SettledCall:
        """Return a call with the field ``dispute``: id and stage of the dispute about the call.

        The field is None if there is no such dispute, or if the disputes have not been read yet.
        """
        known = self._dispute_cache.calls
        return responses.SettledCall(**call, dispute=known.get(call["record_ours"]) or known.get(call["record_theirs"]))

    def _preview_claim(self, request: WebPageRequest) -> ClaimPreview:
        claim = request.claim
        assert claim is not None
        days = parse_period_days(claim.period)
        choice = CallFilter(claim.outcome, claim.destination, claim.direction)
        shared = require_shared(self._settlement, claim.partner)
        return preview_claim(shared, self._tables, claim.partner, days, claim.reason, choice, records=claim.records)

    def _make_file(self, request: WebPageRequest) -> WebPageResponse:
        """Return the evidence of a dispute, a workbook, a rate deck, or a statement as PDF or CSV."""
        if request.file == "deck":
            return WebPageResponse(file=self._agreements.export_deck(request))
        if request.file == "evidence":
            shared = require_shared(self._settlement)
            case = find_dispute(shared, request.dispute_id)
            return WebPageResponse(file=encode_evidence(make_evidence(shared, self._tables, case)))
        if request.file == "workbook":
            partners = self._partners(request.partner)
            reviews = [self._review(msgspec.structs.replace(request, partner=name)) for name in partners]
            statements = [(review, read_signatures(self._settlement, review)) for review in reviews]
            return WebPageResponse(
                file=render_period_workbook(self._settlement, self._tables, request.days, request.partner, statements)
            )
        if request.file == "cdrs":
            return WebPageResponse(file=self._export_cdrs(request))
        if request.file in {"calls", "proof"}:
            return self._export_calls(request)
        review = self._review(request)
        if request.file == "balance" and review.state != "agreed":
            raise ConfigError("the balance has not been agreed yet", where=f"{request.partner}, {review.period}")
        signatures = read_signatures(self._settlement, review)
        return WebPageResponse(
            file=render_statement_pdf(self._settlement, self._tables, review, signatures, self._read_names(request))
        )

    def _read_names(self, request: WebPageRequest) -> dict[str, str]:
        typed = zip((self._settlement.member_id, request.partner), request.names, strict=True)
        return {member: normalize_name_and_address(text) for member, text in typed if text}

    def _export_cdrs(self, request: WebPageRequest) -> bytes:
        charged_by = request.partner if request.calls.direction == "outgoing" else self._settlement.member_id
        calls = read_charged_calls(self._settlement, self._tables, self._review(request), charged_by)
        return export_cdrs(calls, self._settlement, self._agents, request.partner, bytes_max=FILE_BYTES_MAX)

    def _export_calls(self, request: WebPageRequest) -> WebPageResponse:
        """Begin a file with every call of a statement, or wait for one that was begun."""
        if request.task_id:
            return self._exports.wait(request.task_id, request.wait_s)
        return self._exports.start(partial(self._write_calls, request, self._review(request)), request.wait_s)

    def _write_calls(self, request: WebPageRequest, review: StatementReview, file: BinaryIO) -> None:
        if request.file == "proof":
            keys = IssuerKeys(self._settlement, self._govern_key)
            write_proven_statement(file, self._settlement, self._tables, review, self._read_names(request), keys=keys)
        else:
            with io.TextIOWrapper(file, encoding="utf-8", newline="") as text:
                write_calls_csv(text, review, iter_posted_calls(self._settlement, self._tables, review))

    def _read_overview(self, request: WebPageRequest) -> responses.Overview:
        position = self._tables.read_position()
        days = self._days_or_latest_month(request.days)
        partner = request.partner
        trunks, destinations = read_top_differences(self._tables, days, partner)
        owed = read_month_balances(self._tables, days[1] - BALANCE_DAYS, partner)
        months = {parse_period_days(row.month) for row in owed}
        return responses.Overview(
            member_id=self._settlement.member_id,
            period=format_period(days),
            height=position.height,
            time_ms=position.time_ms,
            owed=owed,
            outcomes=count_outcomes(self._tables, days, partner),
            apart=read_partner_differences(self._tables, days, partner),
            trunks=trunks,
            destinations=destinations,
            balances=read_balances_by_partner(self._tables, days, partner),
            quality=read_call_quality(self._tables, days, partner, billing_day_sql(self._tables, partner, days[1])),
            lines=(_statement_lines(self._tables, partner, days) if partner else []),
            closed=self._list_closed(partner, days, months) if request.has_closed else [],
            **msgspec.structs.asdict(self._read_differences(days, request)),
        )

    def _list_closed(self, partner: str, days: Days, months: set[Days]) -> list[ClosedPeriod]:
        """Return the closed periods that overlap ``days`` or a month. The requested one has its destinations."""
        closed = list[ClosedPeriod]()
        for name in self._partners(partner):
            # A damaged account must not hide the calls. The pages of its statements report the damage.
            with suppress(StoreError):
                closed += list_closed_periods(read_history(self._settlement, name, self._tables), name, days, months)
        accounts = self._read_accounts(partner).accounts if closed else []
        open_lines = {account.partner: account.adjustments for account in accounts}
        closed = [with_open_adjustments(each, open_lines.get(each.partner, [])) for each in closed]
        for place, each in enumerate(closed):
            if (each.partner, each.period) == (partner, format_period(days)):
                with suppress(StoreError):
                    closed[place] = msgspec.structs.replace(each, lines=self._destinations(partner, days))
        return closed

    def _read_destinations(self, partner: str, days: Days) -> list[DestinationCharge] | None:
        """Return the destinations of a closed period. They never change, and reading them may take every call."""
        review = find_agreed(self._settlement, partner, days, self._tables)
        return None if review is None else read_closed_destinations(self._settlement, review)


def _statement_lines(tables: DatabaseReader, partner: str, days: Days) -> list[responses.DestinationTotals]:
    """Return the totals of a period by destination, with rounded amounts that add up to those of a statement."""
    lines = read_destination_lines(tables, partner, *days)

    def sums(side: CarrierTotals, amount: str) -> responses.SideSums:
        return responses.SideSums(calls=side.calls, seconds=side.seconds, amount=amount, unpriced=side.unpriced)

    return [
        responses.DestinationTotals(
            direction=line.direction,
            destination=line.destination,
            currency=line.currency,
            ours=sums(line.ours, ours),
            theirs=sums(line.theirs, theirs),
        )
        for line, ours, theirs in zip(lines, line_amounts(lines, "ours"), line_amounts(lines, "theirs"), strict=True)
    ]
