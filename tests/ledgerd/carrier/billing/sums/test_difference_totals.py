"""Why two carriers' balances differ: the reasons add up to the difference, to the cent."""

from contextlib import closing
from decimal import Decimal

import pytest

from ledgerd.carrier.billing.sums.billing_totals import balances_by_currency, line_amounts, read_destination_lines
from ledgerd.carrier.billing.sums.difference_totals import read_balances_by_partner
from ledgerd.carrier.billing.sums.overview import count_outcomes, read_month_balances
from ledgerd.rating.periods import parse_period_days
from tests.ledgerd.carrier.billing.postings.kit import start_with
from tests.ledgerd.carrier.settlement.carriers_kit import Carriers, at
from tests.ledgerd.carrier.settlement.live_days import follow
from tests.ledgerd.rating.days import DAY_MS, MIDNIGHT_MS, make_day

TODAY = MIDNIGHT_MS // DAY_MS
DAYS = (TODAY - 1, TODAY + 1)


def test_reasons_and_lines_add_up_to_the_balances() -> None:
    ours, _ = follow(make_day(77, lambda _: 41_200, calls=300, common_ids=0.5), steps=2)
    # Each line then has a part of a cent, and each direction has calls.
    ours.tables.db.execute("""UPDATE book.settled SET destination = 'place ' || hash(record_ours) % 40,
        direction = CASE WHEN hash(record_ours) % 3 = 0 THEN 'incoming' ELSE 'outgoing' END""")
    lines = read_destination_lines(ours.tables, "bravo", *DAYS)
    (found,) = read_balances_by_partner(ours.tables, DAYS)
    assert ([found.ours], [found.theirs]) == (
        balances_by_currency(lines, "ours"),
        balances_by_currency(lines, "theirs"),
    )
    for side, balance in (("ours", found.ours), ("theirs", found.theirs)):
        amounts = list(zip(lines, map(Decimal, line_amounts(lines, side)), strict=True))
        for way, total in (("incoming", balance.we_charge), ("outgoing", balance.they_charge)):
            assert sum(amount for line, amount in amounts if line.direction == way) == Decimal(total)
        assert all(
            abs(amount - Decimal(getattr(line, side).units) / 10_000) < Decimal("0.01") for line, amount in amounts
        )
    assert Decimal(found.difference) == Decimal(found.ours.owed_to_us) - Decimal(found.theirs.owed_to_us) != 0
    assert sum(Decimal(one.amount) for one in found.reasons) == Decimal(found.difference)
    outcomes = count_outcomes(ours.tables, DAYS)
    listed = {one.reason: one.calls for one in found.reasons}
    assert sum(listed[why] for why in ("talk", "answered", "called number") if why in listed) == outcomes["differs"]
    assert {name: listed[name] for name in ("only-ours", "only-theirs")} == {
        name: outcomes[name] for name in ("only-ours", "only-theirs")
    }

    # Each partner has balances of its own, also in the same currency.
    ours.tables.db.execute("UPDATE book.settled SET partner = 'charlie' WHERE hash(record_ours) % 2 = 0")
    balances = read_balances_by_partner(ours.tables, DAYS)
    assert [one.partner for one in balances] == ["bravo", "charlie"]
    for one in balances:
        assert [one.ours] == balances_by_currency(read_destination_lines(ours.tables, one.partner, *DAYS), "ours")


@pytest.mark.slow
def test_all_totals_follow_the_time_zone_of_the_account(tmp_path):
    with closing(Carriers(tmp_path, at(34))) as pair:
        start_with(pair, zone="Europe/Vienna")
        pair.call("noon", at(31), 60)
        pair.call("after local midnight", at(32, -1_800), 120)
        pair.sync()
        tables, february = pair.alpha.tables, parse_period_days("2027-02")
        by_lines = balances_by_currency(read_destination_lines(tables, "beta", *february), "ours")
        for partner in "beta", "":
            months = read_month_balances(tables, february[0] - 1, partner)
            assert {each.month: each.ours.they_charge for each in months} == {"2027-01": "1.00", "2027-02": "2.00"}
            assert [each.ours for each in read_balances_by_partner(tables, february, partner)] == by_lines
            assert count_outcomes(tables, february, partner) == {"matched": 1}
