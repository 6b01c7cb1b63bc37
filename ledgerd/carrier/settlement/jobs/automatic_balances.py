"""Agrees with partners on balances automatically, for each past period.

The service of one carrier sends its statement, and the other carrier's service agrees if its own records have the same
totals. The carriers take turns in sending, so that tolerated differences favour neither.

Source: docs/settle/balances.md, "Agree automatically".
"""

from collections.abc import Callable
from typing import Final, Literal

import msgspec

from ledger.errors import ConfigError, LedgerError
from ledger.util.time_units import DAY_MS, HOUR_MS
from ledgerd.base.runtime import clock
from ledgerd.base.runtime.logs import get_log
from ledgerd.carrier.billing.accounts.alerts import AlertSender
from ledgerd.carrier.billing.formats.balance import describe_balance
from ledgerd.carrier.billing.legs.call_database import DatabaseReader
from ledgerd.carrier.billing.postings.entries import other_side
from ledgerd.carrier.billing.postings.posting import deviation
from ledgerd.carrier.billing.postings.views import Approval
from ledgerd.carrier.billing.statements.account_log import open_account
from ledgerd.carrier.billing.statements.account_state import AccountState
from ledgerd.carrier.billing.statements.refusals import StatementMismatch
from ledgerd.carrier.billing.statements.statements import send_statement
from ledgerd.carrier.settlement.statements.approval import agree_to_statement
from ledgerd.carrier.settlement.statements.shared_accounts import SharedAccounts
from ledgerd.rating.money import format_amount
from ledgerd.rating.periods import Calendar, Cycle, Days, format_day, period_of

RECORDS_DELAY_MS: Final = HOUR_MS
"""Time after the end of a period until its last records have arrived."""
DAYS_BACK: Final = 7
"""Number of past days that are checked, in case the service was not running."""
BalancePeriod = Literal["day", "month", "cycle"]
"""``cycle``: the billing cycle of each agreement."""
ACTOR: Final = "automatic"
UTC_CALENDAR: Final = Calendar()


class BalanceNotAgreedAlert(msgspec.Struct, frozen=True):
    """The alert that no balance could be agreed with a partner."""

    text: str
    member: str
    partner: str
    first_day: str
    last_day: str
    reason: str


def due_periods(cycle: Cycle, now_ms: int, calendar: Calendar = UTC_CALENDAR) -> list[Days]:
    """Return the periods to agree on, the earliest first."""
    today = min(calendar.day_of(now_ms - RECORDS_DELAY_MS), now_ms // DAY_MS)
    last = period_of(period_of(today, cycle)[0] - 1, cycle)
    return [(day, day) for day in range(today - DAYS_BACK, today)] if cycle == "day" else [last]


class AutomaticBalances:
    """Sends our statements, and agrees to statements of partners if they match our records."""

    def __init__(
        self,
        settlement: SharedAccounts,
        tables: DatabaseReader,
        alerts: AlertSender,
        period_length: BalancePeriod,
        tolerance: int,
        now_ms: Callable[[], int] = clock.now_ms,
    ) -> None:
        """tolerance: accepted difference of all calls in a period, in 10^-4 of the currency."""
        self._settlement = settlement
        self._tables = tables
        self._alerts = alerts
        self._period = period_length
        self._now_ms = now_ms
        self._approval = Approval(ACTOR, difference=format_amount(tolerance))
        self._refused: dict[str, str] = {}

    def process_due_periods(self) -> None:
        """Send due statements, and agree to statements of partners. Raises LedgerError if no node answers."""
        for partner in sorted(self._settlement.partners()):
            for days, step in self._due_steps(partner):
                try:
                    self._take_step(partner, days, step)
                except (StatementMismatch, ConfigError) as error:
                    self._report_failure(partner, days, error)

    def _due_steps(self, partner: str) -> list[tuple[Days, str]]:
        """Return the open periods with a partner in which it is our turn, each with ``send`` or ``agree``."""
        if self._settlement.agreement_with(partner) is None:
            return []
        now_ms = self._now_ms()
        with open_account(self._settlement, self._tables, partner) as account:
            if not account.is_synced:
                return []
            cycle = account.billing_on(now_ms // DAY_MS).cycle if self._period == "cycle" else self._period
            due = [
                part
                for days in due_periods(cycle, now_ms, account.calendar)
                for part in account.closed.open_parts(days)
            ]
            return [(days, step) for days in due if (step := _choose_step(account, days, now_ms))]

    def _take_step(self, partner: str, days: Days, step: str) -> None:
        log = get_log("ledger-settle")
        arguments = (self._settlement, self._tables, partner, days, self._approval)
        if step == "agree":
            agreed = agree_to_statement(*arguments)
            log.info("balance agreed", partner=partner, balance=describe_balance(agreed.statement, agreed.details))
        else:
            sent = send_statement(*arguments)
            log.info("statement sent", partner=partner, balance=describe_balance(sent.statement, sent.details))

    def _report_failure(self, partner: str, days: Days, error: LedgerError) -> None:
        """Send an alert that a balance could not be agreed, once two checks in a row failed for the same reason."""
        first, last = map(format_day, days)
        alert_key = f"{last} {partner} {first} balance"
        reason = error.sentence()
        if self._refused.get(alert_key) == reason and self._alerts.sent.get(alert_key) != reason:
            period = last if first == last else f"{first} to {last}"
            text = f"The balance with {partner} for {period} has not been agreed: {reason}"
            alert = BalanceNotAgreedAlert(text, self._settlement.member_id, partner, first, last, reason)
            self._alerts.send("no balance is agreed", alert, alert_key, reason)
        self._refused[alert_key] = reason


def _choose_step(account: AccountState, days: Days, now_ms: int) -> str:
    """Return ``agree`` for the partner's statement, ``send`` if ours is due or out of date, and otherwise nothing."""
    ours, theirs = (account.history.pending(side).get(days) for side in (account.own, other_side(account.own)))
    is_first = days[1] % 2 == account.own
    if theirs is not None and not (is_first and ours is not None):
        return "agree"
    if ours is not None:
        return "send" if deviation(account.draft(days, ours.basis).entries, ours.entries) else ""
    # The partner, whose turn it is, may not send statements automatically: send ours after a while.
    is_due = is_first or now_ms >= account.calendar.start_ms(days[1] + 1) + 2 * RECORDS_DELAY_MS
    has_calls = is_due and any(days[0] <= group.day <= days[1] for group in account.books.groups)
    return "send" if has_calls else ""
