"""Each reminder is due once at each of its stages, however often it is checked."""

import pytest

from ledger.util.time_units import DAY_MS
from ledgerd.carrier.billing.accounts.alert_texts import without_numbers
from ledgerd.carrier.billing.books.balances import Debt
from ledgerd.carrier.billing.books.facts import OpenOffer
from ledgerd.carrier.billing.books.reminders import expiry_reminders, offer_reminder, payment_reminders


def test_reminders_are_sent_once_per_stage():
    sent, events = {}, []
    for half_days in range(60):
        day, time_ms = half_days // 2, half_days * DAY_MS // 2
        debts = [Debt(due, "beta", (due, due), "EUR", -1, -1, due < day) for due in (10, 20) if due == 20 or day < 25]
        offers = [offer_reminder("beta", OpenOffer("beta", "ab", 0, 6 * DAY_MS), time_ms)] if day < 6 else []
        expiring = expiry_reminders("beta", "no agreement", 16 * DAY_MS - time_ms, time_ms)
        for reminder in (*offers, *payment_reminders(debts, day), *expiring):
            if reminder.is_new(sent):
                sent[reminder.key] = " ".join(reminder.marks)
                events.append((day, reminder.event))
    assert events == [
        (0, "offer received"),
        (3, "payment due soon"),
        (5, "offer expires soon"),
        (9, "calls expire soon"),
        (11, "payment overdue"),
        (13, "payment due soon"),
        (15, "calls expire soon"),
        (21, "payment overdue"),
    ]


@pytest.mark.parametrize(
    "number",
    [
        "+442079460100",
        "(020) 7946 0100",
        "01.99.00.12.34",
        "0\u200b20/79\n46",
        "\uff10\uff12\uff10\uff17\uff19",
        "٠٢٠٧٩٤٦",
    ],
)
def test_free_text_keeps_dates_and_amounts_but_no_telephone_number(number):
    text = "12 calls on 2027-01-04 09:12 cost 1234.50 EUR, e.g. to {} today"
    assert without_numbers(text.format(number)) == text.format("[number]")
