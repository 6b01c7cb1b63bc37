"""An amount with a mark, a word or a unit gives its own value or none, and never another."""

import pytest

from ledgerd.file_checks.invoices.line_kinds import UNREADABLE
from tests.ledgerd.file_checks.calls.test_long_calls import compare
from tests.ledgerd.file_checks.exports.kit import row
from tests.ledgerd.file_checks.invoices.test_invoice_file import read_lines

COUNTRIES = ["Germany", "France", "Spain", "Italy", "Poland", "Austria", "Greece"]
FACTORS = {
    **{
        f"{{}}{mark}": 1
        for mark in [*"!#&*?@^_`|~\u00b2", " (2)", "/30", " + 5", " x2", " EUR", " net", "\u00a0\u20ac"]
    },
    **{f"{mark}{{}}": 1 for mark in [*"~<>*=", "EUR ", "ca. "]},
    "{} cents": 0.01,
    "{} ct": 0.01,
    "{}\u00a2": 0.01,
    "{} mio": 10**6,
    "{} tsd": 1_000,
    "{}k": 1_000,
    "{} CR": -1,
    "({})": -1,
    "{}-": -1,
}
"""By how much each decoration multiplies the number."""


def first_line(folder, minutes="100", amount="12.50"):
    rows = [f"{name},{100 + 37 * at},0.125,{(100 + 37 * at) / 8:.2f}" for at, name in enumerate(COUNTRIES[1:], 1)]
    text = "\n".join(["Destination,Minutes,Rate,Amount (EUR)", f"Germany,{minutes},0.125,{amount}", *rows])
    (folder / "invoice.csv").write_text(text)
    return read_lines(folder / "invoice.csv")[0]


def test_a_decorated_amount_of_an_invoice_has_its_own_value_or_is_unreadable(tmp_path):
    lines = {form: first_line(tmp_path, amount=form.format("12.50")) for form in FACTORS}
    read = {form: line.amount for form, line in lines.items() if line.kind != UNREADABLE}
    assert {line.name for line in lines.values()} == {"Germany"}
    assert read == {form: round(125_000 * FACTORS[form]) for form in read}
    assert {"{} EUR", "{} CR", "{} net"} <= read.keys()


@pytest.mark.parametrize(("cell", "seconds"), [("100 min", 6_000), ("6000 sec", 6_000), ("2 hrs", 7_200)])
def test_a_duration_of_an_invoice_has_the_unit_in_its_cell(cell, seconds, tmp_path):
    assert first_line(tmp_path, minutes=cell).seconds == seconds


@pytest.mark.parametrize(("cell", "is_read"), [("0.100 EUR", True), ("10 cents", False), ("0.100 GBP", False)])
def test_a_supplier_charge_in_another_unit_is_left_out_and_doubted(cell, is_read, tmp_path):
    ours = [row(serial, seconds=100) for serial in range(5)]
    theirs = [call | {"Charge (EUR)": "0.100" if serial else cell} for serial, call in enumerate(ours)]
    with compare(tmp_path, ours, theirs) as files:
        assert files.charges.total().charge == 1_000 * (4 + is_read)
        assert any(cell in guess.reading and not guess.evidence for guess in files.guesses()) != is_read
