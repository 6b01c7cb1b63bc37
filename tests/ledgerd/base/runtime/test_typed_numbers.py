"""Telephone numbers in a reason are masked, and other numbers are not."""

import re

import pytest

from ledgerd.base.runtime.typed_numbers import mask_telephone_numbers


@pytest.mark.parametrize(
    "number",
    [
        *("+441134960777", "+44 (0)113 496 0777", "0044-113-4960777", "0113 496 0777", "441134960777", "+683 4002"),
        *("(212) 555-0177", "212.555.0177", "01.99.00.12.77", "030/2312577", "+44\xa0113\u2011496\u20110777"),
    ],
)
@pytest.mark.parametrize("text", ["{}", "Fraud calls to {}, 2027-01-04", "tel:{}"])
def test_only_two_digits_of_a_telephone_number_remain(text, number):
    assert mask_telephone_numbers(text.format(number)) == text.format(re.sub(r"\d", "*", number[:-2]) + number[-2:])


@pytest.mark.parametrize(
    "text",
    [
        *("Rental 2026-12 (100 channels)", "2026-11 - 2026-12", "01/2027 - 03/2027", "Outage 1.12.-31.12.2026"),
        *("2026-12-01 - 2026-12-31", "CN-2027-000123", "2027000123", "Invoice no. 202700012345", "#202700012345"),
        *("Refund of 1234567.89 EUR", "Trunk 198.51.100.200", "Prefix +4477", "Note 20270001"),
    ],
)
def test_dates_amounts_and_document_numbers_stay(text):
    assert mask_telephone_numbers(text) == text
