"""Words the notifications about offers, statements, payments and expiring calls, and the daily summary, without I/O.

They contain no free text, and therefore no telephone numbers.

Source: docs/operate/alarms.md, "What is sent".
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from datetime import UTC, datetime
from decimal import Decimal
from typing import Final, NamedTuple

from ledger.util.time_units import DAY_MS
from ledgerd.base.runtime.keyfile import Token
from ledgerd.carrier.billing.books.balances import Debt
from ledgerd.carrier.billing.books.facts import AccountFacts, OpenAmount, OpenOffer
from ledgerd.carrier.billing.books.positions import needs_payment
from ledgerd.carrier.billing.books.views import MoneyOverview
from ledgerd.rating.currencies import format_money
from ledgerd.rating.periods import format_day, format_period, parse_period_days

EXPIRY_NOTICE_MS: Final = 7 * DAY_MS
TOKEN_NOTICE_MS: Final = 14 * DAY_MS
SUMMARY_TASKS_MAX: Final = 10
_FIRST = "first"
_LAST = "last"
_COLUMNS: Final = {
    "overdue": "Overdue",
    "unpaid": "Agreed, unpaid",
    "awaiting_you": "Awaiting your approval",
    "awaiting_partner": "Awaiting partners' approval",
    "running": "Not yet billed",
    "in_doubt": "In doubt",
}
_TASKS: Final = {
    "overdue": "overdue payment",
    "payment-due": "payment due soon",
    "approve": "statement to review",
    "outdated": "outdated statement",
    "prepare": "statement to prepare",
    "claim": "claim to respond to",
}


class Reminder(NamedTuple):
    """A notification that applies now."""

    event: str
    partner: str
    title: str
    text: str
    page: str
    """Relative to the service's start page."""
    key: str
    """Its key in the alert history, which deletes the lowest keys first."""
    marks: tuple[str, ...] = (_FIRST,)
    """What it reports, as words without spaces. It is sent if the last one with its key lacked any of them."""

    def is_new(self, sent: Mapping[str, str]) -> bool:
        """Return whether it reports anything that the alert history does not have."""
        return not set(self.marks) <= set(sent.get(self.key, "").split())


def offer_reminder(chain: str, offer: OpenOffer, time_ms: int) -> Reminder:
    """Return the notification of a partner's offer, which is repeated on its last day."""
    is_last = offer.expires_ms - time_ms <= DAY_MS
    proposal = f"{offer.partner} proposes an agreement"
    return Reminder(
        event="offer expires soon" if is_last else "offer received",
        partner=offer.partner,
        title=f"Less than one day left: {proposal}" if is_last else proposal,
        text=f"{proposal} from {format_day(offer.first_day)}. Respond by {_minute(offer.expires_ms)}.",
        page=f"chains/{chain}/#/settlement/offer/{offer.partner}/{offer.id}",
        key=f"{format_day(offer.expires_ms // DAY_MS)} offer {chain} {offer.id}",
        marks=(_FIRST, _LAST) if is_last else (_FIRST,),
    )


def statement_reminders(chain: str, account: AccountFacts) -> Iterator[Reminder]:
    """Yield a notification for each statement that awaits our approval."""
    partner = account.partner
    statements = defaultdict[tuple[str, str], list[OpenAmount]](list)
    for item in account.open:
        if item.state == "received":
            statements[item.period, item.digest].append(item)
    for (period, digest), items in statements.items():
        title = f"{partner} sent a statement for {_period_name(period)}"
        amounts = " and ".join(_owing(partner, item.amount, item.currency) for item in items)
        yield Reminder(
            event="statement received",
            partner=partner,
            title=title,
            text=f"{title}. According to it, {amounts}. It awaits your approval.",
            page=f"chains/{chain}/#/settlement/statement/{partner}/{period}",
            key=f"{format_day(parse_period_days(period)[1])} statement {chain} {partner} {period}",
            marks=(digest,),
        )


def payment_reminders(debts: Sequence[Debt], today: int) -> Iterator[Reminder]:
    """Yield the overdue payments, and those that we must make soon, by partner, currency and direction."""
    groups = defaultdict[tuple[bool, str, str, bool], list[Debt]](list)
    for debt in debts:
        if needs_payment(debt, today):
            groups[debt.is_overdue, debt.partner, debt.currency, debt.outstanding < 0].append(debt)
    for (is_overdue, partner, currency, is_payable), group in groups.items():
        event = "payment overdue" if is_overdue else "payment due soon"
        title = f"{event.capitalize()}: {_owing(partner, sum(debt.outstanding for debt in group), currency)}"
        periods = _period_name(format_period(group[0].days)) + (f" and {len(group) - 1} more" if group[1:] else "")
        yield Reminder(
            event=event,
            partner=partner,
            title=title,
            text=f"{title} for {periods}, due {'from' if group[1:] else 'on'} {format_day(group[0].due_day)}.",
            page=f"#/payments?partner={partner}",
            key=f"{event} {partner} {currency} {'payable' if is_payable else 'receivable'}",
            marks=tuple(format_period(debt.days) for debt in group),
        )


def expiry_reminders(partner: str, cause: str, left_ms: int, time_ms: int) -> Iterator[Reminder]:
    """Yield a notification if calls will soon be too old to record. partner: empty for unassigned trunks."""
    if left_ms > EXPIRY_NOTICE_MS:
        return
    calls = f"Calls with {partner}" if partner else "Calls on unassigned trunks"
    end_ms = time_ms + left_ms
    yield Reminder(
        event="calls expire soon",
        partner=partner,
        title=f"{calls} {'are about to expire' if left_ms > 0 else 'have expired'}",
        text=f"{calls} are not recorded yet ({cause}). The oldest cannot be billed after {_minute(end_ms)}.",
        page="#/reconciliation" if partner else "#/trunks",
        key=f"{format_day(end_ms // DAY_MS)} expiry {partner}",
        marks=(_FIRST, _LAST) if left_ms <= DAY_MS else (_FIRST,),
    )


def token_reminders(tokens: Iterable[Token], time_ms: int) -> Iterator[Reminder]:
    """Yield a notification for each token that expires within two weeks, or has expired within the last two."""
    for token in tokens:
        left_ms = token.ends_ms - time_ms
        if token.ends_ms and abs(left_ms) <= TOKEN_NOTICE_MS:
            yield Reminder(
                event="token expires soon",
                partner="",
                title=f"The token {token.name} {'expires' if left_ms > 0 else 'expired'} on {_minute(token.ends_ms)}",
                text="Requests with an expired token are refused, including CDRs. Replace it, and then revoke it.",
                page="#/team",
                key=f"{format_day(token.ends_ms // DAY_MS)} token {token.name}",
                marks=(_FIRST, _LAST) if left_ms <= DAY_MS else (_FIRST,),
            )


def summary_key(day: int) -> str:
    """Return the key of a day's summary in the alert history."""
    return f"{format_day(day)} summary"


def daily_summary(overview: MoneyOverview, day: int) -> Reminder:
    """Return the start page's totals and largest tasks."""
    incomplete = sorted({*(problem.chain for problem in overview.problems), *overview.updating})
    lines = [f"Amounts from the chain {chain} may be missing." for chain in incomplete]
    for total in overview.totals:
        for field, title in _COLUMNS.items():
            owed = getattr(total, field)
            words = ("in your favour", "against you") if field == "in_doubt" else ("owed to you", "owed by you")
            sides = zip((owed.receivable, owed.payable), words, strict=True)
            if amounts := [f"{amount} {total.currency} {side}" for amount, side in sides if Decimal(amount)]:
                lines.append(f"{title}: {', '.join(amounts)}.")
    lines = lines or ["There are no open amounts."]
    if overview.tasks:
        lines += ["", "Needs action:"]
    for task in overview.tasks[:SUMMARY_TASKS_MAX]:
        stake = task.total or task
        lines.append(f"- {task.partner}: {_TASKS[task.kind]}, {stake.amount} {task.currency} {stake.direction}")
    if more := overview.tasks[SUMMARY_TASKS_MAX:]:
        lines.append(f"- and {len(more)} more")
    return Reminder("daily summary", "", f"Summary for {format_day(day)}", "\n".join(lines), "", summary_key(day))


def _owing(partner: str, amount: int, currency: str) -> str:
    who = f"you owe {partner}" if amount < 0 else f"{partner} owes you"
    return f"{who} {format_money(abs(amount), currency)} {currency}"


def _period_name(period: str) -> str:
    return period.replace("..", " to ")


def _minute(time_ms: int) -> str:
    return f"{datetime.fromtimestamp(time_ms // 1000, UTC):%Y-%m-%d %H:%M} UTC"
