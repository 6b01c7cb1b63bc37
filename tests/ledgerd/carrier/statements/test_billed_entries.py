"""One statement lists each of our fees and debit notes, whenever it is entered, reversed or closed."""

from collections import Counter
from random import Random

import pytest
from msgspec.structs import replace

from ledgerd.carrier.books.balances import compute_balances
from ledgerd.carrier.books.books import CarrierBooks
from ledgerd.carrier.books.facts import BilledPeriod
from ledgerd.carrier.books.records import Entry, Reversal, Share
from ledgerd.carrier.statements.billed_entries import ClosedAt, find_billed_entries, list_fees_and_notes

WEEKS = [(day, day + 6) for day in range(100, 142, 7)]


def make_entry(number, kind, days, time_ms=0):
    amount = -(2**number) if kind == "credit_note" else 2**number
    return Entry(
        id=str(number),
        kind=kind,
        partner="beta",
        currency="EUR",
        day=200,
        shares=(Share(days, amount),),
        face_amount=abs(amount),
        reference="",
        creditor="us",
        actor="",
        time_ms=time_ms,
    )


@pytest.mark.parametrize("seed", range(20))
def test_each_charge_is_listed_once_and_a_credit_only_in_its_own_period(seed):
    random, books, closings, billed = Random(seed), CarrierBooks(), [], {}
    # Some weeks are closed out of order, and one never is.
    for days in [*random.sample(WEEKS[:4], 3), *WEEKS[4:]]:
        for _ in range(4 * (days != WEEKS[-1])):
            if books.entries_in_force and not random.randrange(3):
                reversed_id = random.choice(books.entries_in_force).id
                record = Reversal(entry_id=reversed_id, day=200, reason="", actor="", time_ms=0)
            else:
                day, kind = random.randint(100, WEEKS[4][1]), random.choice(["fee", "debit_note", "credit_note"])
                record = make_entry(len(books.log), kind, random.choice([(day, day), (day - 30, day), WEEKS[1]]))
            books = replace(books, log=(*books.log, record))
        entries = find_billed_entries(books, "beta", days, closings)
        billed[days] = ids = [entry.id for entry in list_fees_and_notes(books, entries)]
        assert not books.reversals.keys() & ids
        assert all(each.effective_day >= days[0] for each in entries if each.amount < 0)
        closings.append(ClosedAt(str(days), days, 0, len(books.log), frozenset(ids)))
        period = BilledPeriod("beta", days, str(days), "EUR", 0, 0, booked_day=200, entry_ids=tuple(ids))
        books = replace(books, periods=(*books.periods, period))
    listed = Counter(name for ids in billed.values() for name in ids)
    assert set(listed.values()) <= {1}
    assert {entry.id for entry in books.entries_in_force if entry.amount > 0} <= listed.keys()
    assert {debt.days for debt in compute_balances(books, 200).debts if debt.billed > 0} <= billed.keys()


def test_what_an_earlier_release_has_shown_in_a_balance_is_not_billed_again():
    log = make_entry(0, "fee", WEEKS[0], time_ms=15), make_entry(1, "fee", WEEKS[0], time_ms=25)
    closings = [ClosedAt(str(at), WEEKS[at], time_ms, None, frozenset()) for at, time_ms in enumerate((10, 20))]
    assert [each.id for each in find_billed_entries(CarrierBooks(log=log), "beta", WEEKS[2], closings)] == ["1"]


def test_a_late_fee_in_the_position_of_a_lost_one_is_billed():
    closings = [ClosedAt("0", WEEKS[0], 10, 1, frozenset(["lost"]))]
    late = make_entry(0, "fee", WEEKS[0], time_ms=20)
    assert [each.id for each in find_billed_entries(CarrierBooks(log=(late,)), "beta", WEEKS[1], closings)] == [late.id]
