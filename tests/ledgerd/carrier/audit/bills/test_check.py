"""Money stays where it went, and a bill agrees with the audit's own replay on generated histories."""

from random import Random

import msgspec
import pytest
from msgspec.structs import replace

from ledgerd.carrier.audit import steps
from ledgerd.carrier.audit.bills import check as audit
from ledgerd.carrier.billing.books.balances import compute_balances
from ledgerd.carrier.billing.books.biller import Biller
from ledgerd.carrier.billing.books.bills import list_separate_ids
from ledgerd.carrier.billing.books.books import CarrierBooks
from ledgerd.carrier.billing.books.facts import BilledPeriod
from ledgerd.carrier.billing.books.records import Entry, Reversal, Share

PERIODS = [(day, day + 29) for day in range(0, 150, 30)]
SIGNS = {"us": 1, "partner": -1}


def draw_record(draw, books, closed):
    author = {"actor": "", "time_ms": 1}
    if books.entries_in_force and draw.random() < 0.3:
        entry = draw.choice(books.entries_in_force)
        is_mistake = entry.kind == "payment" and draw.random() < 0.6
        return Reversal(entry_id=entry.id, day=entry.day, reason="", is_mistake=is_mistake, **author)
    kind = draw.choice(["payment"] * 3 + ["fee", "credit_note"] * 2 + ["write_off", "invoice"] * bool(closed))
    creditor = draw.choice(["us", "us", "partner"])
    amount = draw.choice([10, 40, 100, 200]) * SIGNS[creditor] * (1 if kind in {"fee", "invoice"} else -1)
    days = draw.choice({"payment": [None, None, *closed], "write_off": closed, "invoice": closed}.get(kind, PERIODS))
    return Entry(
        id=str(len(books.log)),
        kind=kind,
        partner="beta",
        currency="EUR",
        day=200,
        shares=(Share(days, amount),),
        face_amount=abs(amount),
        reference="",
        creditor={"payment": None, "write_off": None, "invoice": "partner"}.get(kind, creditor),
        **author,
    )


def as_audited(value, kind):
    return msgspec.convert(msgspec.to_builtins(value), kind)


@pytest.mark.slow
@pytest.mark.parametrize("first_seed", range(0, 600, 200))
def test_a_bill_equals_the_audits_and_only_an_undo_or_a_charge_reopens_a_period(first_seed):
    """The periods have calls in either direction, and are closed in any order."""
    for seed in range(first_seed, first_seed + 200):
        draw, books, bills, statements, closed = Random(seed), CarrierBooks(), {}, [], []
        for days in draw.sample(PERIODS, len(PERIODS)):
            open_periods = [each for each in PERIODS if each not in closed]
            for _ in range(draw.randint(0, 5)):
                before = compute_balances(books, 0, {"beta": open_periods}).outstanding(("beta", "EUR"))
                books = replace(books, log=(*books.log, record := draw_record(draw, books, closed)))
                after = compute_balances(books, 0, {"beta": open_periods}).outstanding(("beta", "EUR"))
                if isinstance(record, Entry) and record.creditor != "partner":
                    assert all(abs(after[period]) <= abs(left) for period, left in before.items()), seed
            calls = draw.choice([0, 40, 130, -40, -100])
            period = BilledPeriod("beta", days, str(days), "EUR", max(calls, 0), max(-calls, 0), booked_day=0)
            billing = Biller(books, "beta", bills, open_periods).close(days, period.digest, [period], 0)
            (bill,) = bills[period.digest] = billing.bills
            separate_ids = list_separate_ids([bill])
            marks = {"entry_ids": tuple(entry.id for entry in billing.entries), "separate_ids": separate_ids}
            books = replace(books, periods=(*books.periods, replace(period, position=len(books.log), **marks)))
            closed.append(days)
            balances = compute_balances(books, 0, {"beta": [each for each in open_periods if each != days]})
            assert balances.outstanding(("beta", "EUR"))[days] == bill.amount_to_pay, seed
            assert bill.balance == bill.earlier_unpaid + bill.amount_to_pay + bill.on_account, seed
            listed = as_audited(billing.entries, list[audit.Posting])
            statements.append(audit._Statement(len(books.log), days, {"EUR": calls}, listed, separate_ids))
            records = [
                as_audited(each, audit.Posting if isinstance(each, Entry) else audit._Undo) for each in books.log
            ]
            figures = audit._compare(as_audited(bill, steps.Bill), None, list(enumerate(records)), statements)
            assert [name for name, expected, stated in figures if expected != stated] == [], seed
