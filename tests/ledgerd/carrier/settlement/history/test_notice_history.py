"""Which rate notices in two carriers' messages count, and what they would have cost."""

import secrets
from dataclasses import replace
from decimal import Decimal

import msgspec
import pytest

from ledger.util.time_units import DAY_MS
from ledgerd.carrier.billing.formats.account_parts import default_billing
from ledgerd.carrier.billing.formats.price_lists import PriceRow
from ledgerd.carrier.billing.terms.partner_terms import PartnerTerms
from ledgerd.carrier.settlement.agreements.rates import Notice, describe_notice
from ledgerd.carrier.settlement.history.notice_history import with_rate_notices
from ledgerd.carrier.settlement.messages.correspondence import Correspondence, ReceivedMessage
from ledgerd.carrier.settlement.messages.encrypted_messages import MessageContents
from ledgerd.carrier.settlement.messages.rate_notices import RateNotice, RatePart
from tests.ledgerd.carrier.settlement.live_days import follow
from tests.ledgerd.rating.days import MIDNIGHT_MS, make_day

SENT_MS = MIDNIGHT_MS + 30 * DAY_MS
EFFECTIVE_MS = SENT_MS + 7 * DAY_MS
OLD = PriceRow("44", 0, None, 1_000_000, 0, 60, 60, "UK")
NEW = PriceRow("44", 0, None, 2_000_000, 0, 60, 60, "UK")
TERMS = PartnerTerms(
    "bravo", 1, "EUR", ours=[OLD], theirs=[OLD], billing=msgspec.structs.replace(default_billing("EUR"), notice_days=7)
)


def mail_with(rows=(NEW,), *, part_sender="bravo", part_height=5, agreement=1):
    part_id, notice_id = secrets.token_bytes(32), secrets.token_bytes(32)
    notice = RateNotice(agreement, [part_id], EFFECTIVE_MS, False, "billing")
    messages = {
        part_id: ReceivedMessage(part_sender, part_height, MessageContents(rates=RatePart(list(rows), [])), SENT_MS),
        notice_id: ReceivedMessage("bravo", 6, MessageContents(rates=notice), SENT_MS),
    }
    return Correspondence([], {}, 0, others=messages)


def test_a_notice_changes_only_the_rates_of_its_sender_and_both_see_the_same():
    mail = mail_with()
    ours = with_rate_notices(TERMS, "alfa", mail)
    theirs = with_rate_notices(replace(TERMS, partner="alfa"), "bravo", mail)
    assert [(row.rate, row.from_ms) for row in ours.theirs] == [(OLD.rate, 0), (NEW.rate, EFFECTIVE_MS)]
    assert (ours.ours, theirs.ours, len(ours.changes)) == ([OLD], ours.theirs, 1)


@pytest.mark.parametrize(
    ("terms", "mail"),
    [
        (TERMS, mail_with(part_height=7)),
        (TERMS, mail_with(part_sender="alfa")),
        (TERMS, mail_with(agreement=2)),
        (replace(TERMS, billing=None), mail_with()),
    ],
    ids=["rates sent later", "rates of another", "another agreement", "agreement of 1.0.0"],
)
def test_inapplicable_notices_leave_the_rates_unchanged(terms, mail):
    applied = with_rate_notices(terms, "alfa", mail)
    assert (applied.theirs, applied.changes) == ([OLD], [])


def test_the_estimate_prices_last_month_as_settlement_did():
    carrier, _ = follow(make_day(77, lambda _: 0, calls=60, common_ids=0.5), steps=1)
    terms = replace(carrier.terms, billing=TERMS.billing)
    # A fee of 1.00 more for each call.
    rows = [PriceRow(r.prefix, 0, None, r.rate, r.fee + 10**8, r.minimum_s, r.increment_s, "") for r in terms.theirs]
    terms = with_rate_notices(terms, "alfa", mail_with(rows))
    details = describe_notice(carrier.tables, Notice(terms, terms.notices[0]))
    ((calls, charged),) = carrier.tables.fetch_rows(
        "SELECT count(*), sum(price_ours) FROM book.call WHERE price_ours > 0"
    )
    assert abs(Decimal(details.impact.before) - charged) <= Decimal("0.005")
    assert Decimal(details.impact.difference) == sum(Decimal(change.effect) for change in details.changes) == calls
