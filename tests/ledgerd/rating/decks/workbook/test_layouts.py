"""One tariff in every layout gives the charges of a model that never sees a workbook."""

import os
from random import Random

import pytest

from tests.ledgerd.rating.decks.workbook.kit import Account, Call
from tests.ledgerd.rating.decks.workbook.supplier import CALLERS, LAYOUTS, NUMBERS, Supplier

TARIFFS = int(os.environ.get("LEDGERD_SEQUENCES", "1"))


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(TARIFFS))
@pytest.mark.parametrize("layout", LAYOUTS, ids=lambda layout: layout.__name__)
def test_a_workbook_gives_the_suppliers_charges_without_a_question(layout, seed, tmp_path):
    random = Random(f"{layout.__name__} {seed}")
    supplier, account = Supplier.random(random), Account(tmp_path)
    calls = [Call(number, caller, seconds=random.randint(1, 400)) for number in NUMBERS for caller in CALLERS]
    deck = account.upload(layout(supplier))
    assert [question.reading for question in deck.questions] == []
    assert "not read" not in deck.read[0]
    assert deck.currency == "EUR"
    expected = [supplier.charge(call) for call in calls]
    assert account.charges(calls) == expected
    assert account.charges_in_file_check(calls) == expected
