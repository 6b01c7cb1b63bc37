"""An acceptance belongs to one document, and our own figure is replaced only once."""

from datetime import date
from decimal import Decimal
from random import Random

import pytest

from ledger.errors import ConfigError
from ledgerd.carrier.backoffice.payments.booked_checks import with_bookings
from ledgerd.carrier.billing.books.invoices import warn_of_credit_notes
from ledgerd.carrier.installation.invoice_checks import CheckSummary
from tests.ledgerd.carrier.billing.books.kit import Books

MONTH = "2027-01"


@pytest.fixture
def books(tmp_path):
    books = Books(tmp_path)
    books.close(MONTH, cost=54)
    return books


def owed(books):
    return -Decimal(books.statement().closing_balance)


def accept(books, total, number, **fields):
    return books.add("invoice", str(total), MONTH, reference=number, **fields)


@pytest.mark.parametrize("seed", range(6))
def test_the_invoices_in_force_are_owed_whatever_has_replaced_what(books, seed):
    """The model is a list of totals, less what is held back, or our own figure while that list is empty."""
    draw, in_force = Random(seed), {}
    for serial in range(15):
        total, held = draw.randint(20, 90), draw.choice([0, 7])
        fields = {"hold_back": str(held or "")}
        chosen = draw.choice(list(in_force)) if in_force else None
        action = draw.choice(["replace", "add", "undo"]) if in_force else "first"
        if action == "undo" and not chosen.is_additional and len(in_force) > 1:
            with pytest.raises(ConfigError, match="owed in addition"):
                books.reverse(chosen.id)
        elif action == "undo":
            books.reverse(chosen.id)
            del in_force[chosen]
        else:
            if action == "replace":
                fields["replaces"] = draw.choice([chosen.id, chosen.reference])
                del in_force[chosen]
            entry = accept(books, total, f"G-{serial}", additional=action == "add", **fields)
            assert accept(books, total, f"G-{serial}", additional=action == "add", **fields) == entry
            in_force[entry] = total, held
        assert owed(books) == (sum(total - held for total, held in in_force.values()) if in_force else 54)
        assert books.column("in_doubt") == -sum(held for _, held in in_force.values())


@pytest.mark.parametrize(
    ("number", "fields", "problem"),
    [
        ("G-2", {}, "invoice G-1 for 2027-01 has already been accepted"),
        ("g 1", {"additional": True}, "invoice G-1 for 2027-01 has already been accepted"),
        ("G-2", {"replaces": "G-7"}, "must name one accepted invoice"),
        ("G-2", {"replaces": "G-1", "additional": True}, "cannot also be owed"),
        ("G-2", {"replaces": "G-1", "hold_back": "69"}, "exceeds"),
    ],
)
def test_an_unclear_second_invoice_changes_nothing(books, number, fields, problem):
    accept(books, 60, "G-1")
    with pytest.raises(ConfigError, match=problem):
        accept(books, 68, number, **fields)
    assert owed(books) == 60


def test_an_additional_invoice_needs_a_first_one_for_the_same_period(books):
    with pytest.raises(ConfigError, match="has been accepted yet"):
        accept(books, 68, "G-2", additional=True)
    accept(books, 60, "G-1")
    with pytest.raises(ConfigError, match="already been accepted"):
        books.add("invoice", "68", "2027-01-01..2027-01-15", additional=True)


def test_a_replacement_names_the_credit_notes_that_still_count(books):
    accept(books, 60, "G-1")
    books.add("credit_note", "6", MONTH, creditor="partner", reference="C-1")
    second = accept(books, 54, "G-2", replaces="G-1")
    (warning,) = warn_of_credit_notes(books.read(), second)
    assert ("C-1" in warning, owed(books)) == (True, 48)


def check(books, total, number, *, is_later=False):
    return CheckSummary(
        id=f"{number} {total}",
        partner="beta",
        kind="invoice",
        file_digest=f"{number} {total}",
        first_day=date(2027, 1, 1),
        last_day=date(2027, 1, 31),
        currency="EUR",
        amount_theirs=f"{total}.00",
        amount_ours="54.00",
        difference=f"{total - 54}.00",
        state="disputed",
        has_package=True,
        checked_by="ann",
        checked_ms=books.author.time_ms + (1 if is_later else -1),
        invoice_number=number,
    )


@pytest.mark.parametrize(
    ("total", "number", "is_later", "is_booked"),
    [
        (60, "G/1", True, True),
        (60, "", True, True),
        (68, "G-2", True, False),
        (68, "G-2", False, False),
        (68, "G-1", True, False),
        (60, "G-1 A", True, False),
        # The user has typed another reference or total for the invoice that was just checked.
        (60, "2027/88", False, True),
        (61, "G-1", False, True),
    ],
)
def test_a_check_is_accepted_only_if_the_books_have_its_document(books, total, number, is_later, is_booked):
    accept(books, 60, "Invoice G-1")
    (shown,) = with_bookings([check(books, total, number, is_later=is_later)], books.read())
    others = [(other.number, other.total) for other in shown.other_invoices]
    assert (shown.is_booked, others) == (is_booked, [] if is_booked else [("Invoice G-1", "60.00")])


def test_an_acceptance_goes_to_one_of_several_similar_checks(books):
    checks = [check(books, 60, "G-1"), check(books, 68, "G-1"), check(books, 60, "G-2")]
    accept(books, 60, "G-1")
    assert [each.is_booked for each in with_bookings(checks, books.read())] == [True, False, False]
    accept(books, 60, "G-2", replaces="G-1")
    shown = [(each.is_booked, each.state) for each in with_bookings(checks, books.read())]
    assert shown == [(False, "superseded"), (False, "disputed"), (True, "disputed")]
