"""Two services agree on balances automatically."""

import pytest
from structlog.testing import capture_logs

from ledgerd.carrier.billing.accounts.alerts import AlertSender
from ledgerd.carrier.settlement.jobs.automatic_balances import RECORDS_DELAY_MS, AutomaticBalances, due_periods
from ledgerd.rating.periods import Calendar, format_period
from tests.ledgerd.carrier.billing.postings.steps import account, review
from tests.ledgerd.carrier.settlement.carriers_kit import FIRST_DAY, Carriers, Cdr, at, deck

FIRST = (FIRST_DAY + 33) % 2
"""The carrier whose turn it is to send the statement of 3 February."""
OVER_MS = at(35, 0) + RECORDS_DELAY_MS


def services(pair: Carriers, tolerance: int = 0) -> list[AutomaticBalances]:
    """Return both services, the one whose turn it is first."""
    both = [
        AutomaticBalances(one.client, one.tables, AlertSender(one.folder, None), "day", tolerance) for one in pair.both
    ]
    return [both[FIRST], both[1 - FIRST]]


def run(pair: Carriers, *turns: AutomaticBalances) -> list[str]:
    """Let services check their periods one after another, and return what they log."""
    with capture_logs() as logs:
        for service in turns:
            pair.sync()
            service.process_due_periods()
    return [line.get("text", line["event"]) for line in logs]


@pytest.mark.slow
def test_balance_is_agreed_automatically_an_hour_after_the_period_ends(pair: Carriers) -> None:
    pair.start(deck("1.00"))
    pair.call("a", at(34, 100), 60)
    first, second = services(pair)
    pair.chain.now_ms = OVER_MS - 100_000
    assert run(pair, first, second) == []
    pair.chain.now_ms = OVER_MS
    assert run(pair, second, first) == ["statement sent"]
    # A statement that a late call has made outdated is replaced.
    pair.call("late", at(34, 200), 120)
    assert run(pair, second, first, second, first, second) == ["statement sent", "balance agreed"]
    (period,) = account(pair, pair.alpha).periods
    assert (period.state, period.payments[0].amount) == ("agreed", "3.00")
    assert [one.actor for one in review(pair, pair.beta, period.period).signatures] == ["automatic"] * 2


@pytest.mark.slow
def test_difference_raises_an_alert_unless_within_the_tolerance(pair: Carriers) -> None:
    pair.start(deck("1.00"))
    pair.alpha.record(Cdr("a", at(34, 100), 60, False))
    pair.beta.record(Cdr("a", at(34, 100), 66, True))
    # The other carrier sends its statement if the one whose turn it is does not.
    pair.sync()
    pair.chain.now_ms = OVER_MS + RECORDS_DELAY_MS
    first, second = services(pair, 900)
    sent, alert = run(pair, second, first, first, first)
    assert sent == "statement sent"
    assert "one call in this period differs by 0.10 EUR" in alert
    assert run(pair, services(pair, 1_000)[0]) == ["balance agreed"]


def test_a_period_is_due_an_hour_after_its_end() -> None:
    def due(cycle: str, now_ms: int, zone: str = "UTC") -> str:
        return format_period(due_periods(cycle, now_ms, Calendar(((0, zone),)))[-1])

    new_month_ms = at(32, 0) + RECORDS_DELAY_MS
    assert [due("month", new_month_ms - 1), due("month", new_month_ms)] == ["2026-12", "2027-01"]
    assert [due("week", new_month_ms), due("half-month", new_month_ms)] == ["2027-W04", "2027-01-H2"]
    assert due("month", new_month_ms, "America/New_York") == "2026-12"
    # The chain accepts a statement only when its period is over in UTC.
    assert due("month", at(32, -1), "Asia/Tokyo") == "2026-12"
