"""Sends each closed statement of an own account to the partner once, as a PDF.

A statement is first put into the outbox, which ignores a second one with its digest, and then noted in
``statement-mails.json``, because the outbox forgets what it sent long ago.

Source: docs/settle/closing.md, "4. Send the statements".
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from datetime import date
from functools import partial
from threading import Lock
from typing import Final, Literal

import msgspec
from aiohttp import web
from msgspec.structs import replace

from ledger.errors import ConfigError, StoreError
from ledgerd.base.http.errors import ServiceDown
from ledgerd.base.http.request_bodies import read_json
from ledgerd.base.http.routes import Content, Route
from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.backoffice.payments.money_routes import check_partner
from ledgerd.carrier.billing.journal.own_accounts import OwnAccounts
from ledgerd.carrier.billing.postings.views import AccountPeriod, Payment
from ledgerd.carrier.billing.statements.files.statement_rows import read_number
from ledgerd.carrier.billing.statements.letterhead import read_title
from ledgerd.carrier.installation.activity import record_activity
from ledgerd.carrier.installation.contacts import read_by_name, read_company_details, write_by_name
from ledgerd.carrier.installation.directory import Carrier
from ledgerd.carrier.installation.mail_outbox import MailOutbox
from ledgerd.carrier.installation.mail_server import Attachment, Letter
from ledgerd.carrier.service.account_api.page_requests import WebPageRequest
from ledgerd.carrier.service.account_api.page_service import PageService
from ledgerd.carrier.service.carrier_service import SERVICE
from ledgerd.carrier.service.json_requests import as_invalid_input
from ledgerd.rating.periods import parse_period_days

_SENDING: Final = Lock()


class MailRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Which statements to send: those of the periods that end from ``first_day`` to ``last_day``."""

    first_day: date
    last_day: date
    partner: str = ""
    """Defaults to all partners that do not run ledgerd."""
    is_preview: bool = False
    """Only list the statements."""


class StatementMail(msgspec.Struct, frozen=True, kw_only=True):
    """A period, and whether its statement has been sent."""

    partner: str
    title: str = ""
    """The partner's display name, if it has one."""
    number: str = ""
    """The statement's number, once the period is closed."""
    period: str
    last_day: str
    payments: list[Payment]
    """The amount to pay on the PDF, with adjustments, fees and notes, and less any credit."""
    state: Literal["open", "no_address", "ready", "waiting", "refused", "sent"]
    """``open``: the period is not closed. ``waiting``: the mail server has not accepted the message yet.

    A waiting message is ``ready`` again once its addresses have been changed.
    """
    recipients: tuple[str, ...]
    time_ms: int | None = None
    """When it was put into the outbox."""
    problem: str = ""


class StatementMails(msgspec.Struct, frozen=True):
    """The periods that end on the requested days."""

    statements: list[StatementMail]
    problems: list[str]
    """The accounts that could not be read."""


class _Posted(msgspec.Struct, frozen=True):
    """A statement that was put into the outbox."""

    time_ms: int
    recipients: tuple[str, ...]


class _Mailer:
    """Lists and sends statements. Methods block, and raise LedgerError."""

    def __init__(self, carrier: Carrier, pages: PageService, outbox: MailOutbox, accounts: OwnAccounts) -> None:
        self._carrier = carrier
        self._pages = pages
        self._outbox = outbox
        self._accounts = accounts
        self._details = read_company_details(carrier.path)
        self._posted = read_by_name(carrier.statement_mails, _Posted)

    def answer(self, asked: MailRequest) -> StatementMails:
        overview = self._pages.read_chain_overview()
        problems = [f"{each.partner}: {each.text}" for each in overview.problems if asked.partner in {"", each.partner}]
        statements = []
        for account in (each for each in overview.accounts if asked.partner in {"", each.partner}):
            for period in reversed(account.periods):
                if str(asked.first_day) <= period.last_day <= str(asked.last_day) and period.state != "superseded":
                    mail = self._describe(account.partner, period)
                    if mail.state in {"ready", "refused"} and not asked.is_preview:
                        mail = self._send(mail, period)
                    statements.append(mail)
        return StatementMails(statements, problems)

    def _describe(self, partner: str, period: AccountPeriod) -> StatementMail:
        recipients, copies = (self._details.unchecked(name).email for name in (partner, self._carrier.name))
        mail = StatementMail(
            partner=partner,
            period=period.period,
            last_day=period.last_day,
            payments=period.amounts_to_pay,
            state="open",
            recipients=recipients,
        )
        # Sending reports any damage.
        with suppress(StoreError):
            journal = self._accounts.of(partner).journal
            mail = replace(mail, title=journal.listing.title, number=read_number(journal, partner, period))
        if period.state != "agreed":
            return mail
        if (posted := self._posted.get(key := _key_of(period))) is None:
            return replace(mail, state="ready" if recipients else "no_address")
        if refusal := self._outbox.refusal_of(key):
            return replace(mail, state="refused" if recipients else "no_address", problem=refusal)
        waiting = self._outbox.find_waiting(key)
        if waiting and waiting.letter and (waiting.letter.to, waiting.letter.own_addresses) != (recipients, copies):
            problem = f"it is still waiting to go to {', '.join((*waiting.letter.to, *waiting.letter.own_addresses))}"
            return replace(mail, state="ready" if recipients else "no_address", problem=problem)
        mail = replace(mail, recipients=posted.recipients, time_ms=posted.time_ms)
        return replace(mail, state="waiting" if waiting else "sent", problem=self._outbox.deferral_of(key))

    def _send(self, mail: StatementMail, period: AccountPeriod) -> StatementMail:
        try:
            own = self._details.of(self._carrier.name)
            theirs = self._details.of(mail.partner)
        except StoreError as error:
            return replace(mail, problem=error.summary())
        key = _key_of(period)
        days = parse_period_days(period.period)
        response = self._pages.answer(WebPageRequest("file", mail.partner, days, file="balance"))
        if response.fault is not None:
            return replace(mail, problem=response.fault.what)
        issuer = own.postal_address.partition("\n")[0] or self._carrier.name
        covered = f"{period.first_day} to {period.last_day}"
        title = read_title(self._accounts.of(mail.partner).journal, period.digest) or mail.partner
        name = f"Statement {mail.number}".strip()
        body = (
            f"{name} from {issuer} to {title} is attached. It covers the calls from {covered}.\n\n"
            "It shows the amount to pay and the due date. The list of calls is available on request.\n"
        )
        pdf = Attachment(f"statement-{mail.partner}-{period.period}.pdf", response.file)
        self._outbox.add(key, f"{name} from {issuer}, {covered}", body, Letter(theirs.email, own.email, pdf))
        self._posted[key] = _Posted(now_ms(), mail.recipients)
        write_by_name(self._carrier.statement_mails, self._posted)
        record_activity(self._carrier, "books", f"Sent the statement for {period.period} by e-mail", mail.partner)
        return self._describe(mail.partner, period)


def _key_of(period: AccountPeriod) -> str:
    return f"statement {period.digest}"


def _answer(make_mailer: Callable[[], _Mailer], asked: MailRequest) -> StatementMails:
    with _SENDING:
        return make_mailer().answer(asked)


async def post_statement_mails(request: web.Request) -> StatementMails:
    """Send the closed statements that have not been sent yet, or only list them."""
    service = request.app[SERVICE]
    service.tokens.require(request, "settle")
    asked = await read_json(request, MailRequest)
    if asked.partner:
        check_partner(request, asked.partner)
    with as_invalid_input():
        if service.outbox is None:
            raise ConfigError("no mail server is configured", hint="Ask your operator to set up e-mail")
    if (runner := service.own_runner) is None:
        return StatementMails([], [])
    if (pages := runner.settlement.pages) is None or runner.accounts is None:
        raise ServiceDown("the accounts are not available yet", hint="Retry in a few seconds")
    make_mailer = partial(_Mailer, service.carrier, pages, service.outbox, runner.accounts)
    return await asyncio.shield(asyncio.to_thread(_answer, make_mailer, asked))


STATEMENT_MAIL_ROUTE: Final = Route(
    "POST",
    "/v1/statement-mails",
    post_statement_mails,
    "postStatementMails",
    "Send closed statements to partners by e-mail",
    body=Content(MailRequest, example={"first_day": "2027-01-01", "last_day": "2027-01-31", "is_preview": True}),
    roles=["settle"],
    errors=[404, 503],
)
