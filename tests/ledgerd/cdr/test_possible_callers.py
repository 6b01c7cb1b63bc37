"""Which callers' numbers can exist."""

import re

import phonenumbers
import pytest

from ledger.partner_references import NO_CALLER_NUMBER, UNKNOWN_ORIGIN, caller_prefix
from ledgerd.cdr.possible_callers import checked_caller_prefix, possible_numbers_pattern


@pytest.mark.parametrize(
    "number", ["+3312345", "+331234567890", "+33000000000", "+4901711234567", "+390000000000", "+99912345678", "+12345"]
)
def test_an_impossible_number_is_invalid_although_the_protocol_accepts_it(number):
    assert caller_prefix(number) == int(number[1:5])
    assert checked_caller_prefix(number) == NO_CALLER_NUMBER
    assert not re.fullmatch(possible_numbers_pattern(), number[1:])


def test_a_national_number_has_no_origin_unless_it_is_an_extension_or_zeros():
    origins = [checked_caller_prefix(number) for number in ("0199001234", "12345", "0000000000", "anonymous", "")]
    assert origins == [UNKNOWN_ORIGIN, *4 * [NO_CALLER_NUMBER]]


def test_the_example_numbers_of_every_country_are_valid():
    kinds = (phonenumbers.PhoneNumberType.FIXED_LINE, phonenumbers.PhoneNumberType.MOBILE)
    examples = (
        phonenumbers.example_number_for_type(region, kind)
        for region in phonenumbers.SUPPORTED_REGIONS
        for kind in kinds
    )
    numbers = [phonenumbers.format_number(each, phonenumbers.PhoneNumberFormat.E164) for each in examples if each]
    assert len(numbers) > 400
    for number in (*numbers, "+5215512345678"):
        assert checked_caller_prefix(number) == int(number[1:5]), number
        assert re.fullmatch(possible_numbers_pattern(), number[1:]), number
