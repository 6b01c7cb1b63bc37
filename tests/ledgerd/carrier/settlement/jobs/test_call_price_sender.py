"""Prices of calls that a partner did not record are sent once, in batches."""

from dataclasses import replace
from typing import cast

from ledgerd.carrier.billing.sums.difference_totals import read_balances_by_partner
from ledgerd.carrier.settlement.agreements.terms_reader import find_reported_prices
from ledgerd.carrier.settlement.jobs.call_price_sender import PAUSE_MS, CallPriceSender
from ledgerd.carrier.settlement.messages.correspondence import Correspondence, ReceivedMessage
from ledgerd.carrier.settlement.messages.encrypted_messages import MessageContents
from ledgerd.carrier.settlement.messages.settlement_client import SettlementClient
from tests.ledgerd.carrier.settlement.live_days import follow
from tests.ledgerd.rating.days import DAY_MS, MIDNIGHT_MS, make_day

NOW_MS = MIDNIGHT_MS + DAY_MS
DAYS = (MIDNIGHT_MS // DAY_MS - 1, MIDNIGHT_MS // DAY_MS + 1)


class Mailbox:
    """Letters of bravo to alfa."""

    member_id = "bravo"

    def __init__(self) -> None:
        self.sent: list[MessageContents] = []

    def partners(self) -> set[str]:
        """Return the only partner."""
        return {"alfa"}

    def correspondence(self, _other: str) -> Correspondence:
        """Return what was sent."""
        letters = {bytes([at]): ReceivedMessage("bravo", at, one) for at, one in enumerate(self.sent)}
        return Correspondence([], {}, 0, {}, letters)

    def send_messages(self, _other: str, contents: list[MessageContents]) -> None:
        """Keep them."""
        self.sent += contents


def test_call_prices_are_sent_once_and_align_both_carriers_balances() -> None:
    day = make_day(77, lambda _: 41_200, calls=300, common_ids=0.5)
    ours, theirs = follow(day, steps=2)
    for carrier in (ours, theirs):
        for table, column in (("settled", "record_ours"), ("settled", "record_theirs"), ("record", "place")):
            carrier.tables.db.execute(f"""UPDATE book.{table} SET {column} =
                sha256(split_part({column}, '/', 2) || '{table}') || '/3' WHERE {column} IS NOT NULL""")
    box, now_ms = Mailbox(), [NOW_MS]
    notices = CallPriceSender(cast("SettlementClient", box), theirs.tables, lambda: now_ms[0])
    notices.send_new_call_prices()
    alone = theirs.tables.fetch_rows("""SELECT count(*) FROM book.call
        WHERE outcome = 'only-ours' AND (seconds_ours > 0 OR price_ours > 0)""")[0][0]
    prices = find_reported_prices("alfa", "bravo", box.correspondence("alfa"))
    assert len(prices) == alone > 0
    (before,) = read_balances_by_partner(ours.tables, DAYS)
    ours.matching.set_terms([replace(ours.terms, reported_prices=prices)])
    (after,) = read_balances_by_partner(ours.tables, DAYS)
    (mirrored,) = read_balances_by_partner(theirs.tables, DAYS)
    assert before.theirs != after.theirs
    assert sum(one.unpriced for one in after.reasons) == 0
    assert after.theirs.owed_to_us.removeprefix("-") == mirrored.ours.owed_to_us.removeprefix("-")
    # A service that was restarted knows from its letters what it has told.
    now_ms[0] += PAUSE_MS
    again = CallPriceSender(cast("SettlementClient", box), theirs.tables, lambda: now_ms[0])
    for _ in range(3):
        notices.send_new_call_prices()
        again.send_new_call_prices()
    assert len(box.sent) == 1
