"""The shortcuts around ``phonenumbers`` give the library's own results, for every country code and length."""

from random import Random

import phonenumbers
import pytest

from ledgerd.cdr.trunks import number_formats

CHANCE = Random(1)
NUMBERS = [
    (str(code), lead + "".join(CHANCE.choices("0123456789", k=length - len(str(code)) - len(lead))))
    for code in phonenumbers.COUNTRY_CODE_TO_REGION_CODE
    for length in range(7, 16)
    for lead in ("", "", "0")
]


def test_possible_lengths_are_those_of_the_library():
    for code, national in NUMBERS:
        number = phonenumbers.PhoneNumber(int(code), int(national), italian_leading_zero=national.startswith("0"))
        is_possible = phonenumbers.is_possible_number_with_reason(number) == phonenumbers.ValidationResult.IS_POSSIBLE
        assert number_formats.has_possible_length(code + national) == is_possible


@pytest.mark.parametrize(("region", "exit_code"), [("GB", "00"), ("CA", "011"), ("AU", "0011"), ("RU", "810")])
def test_calls_abroad_are_read_as_by_the_library(region, exit_code):
    dialled = [exit_code + code + national for code, national in NUMBERS]
    read = {digits: number for digits in dialled if (number := number_formats._after_exit_code(digits, region))}
    assert len(read) > len(dialled) / 2
    assert read == {digits: number_formats._complete_national(digits, region) for digits in read}


@pytest.mark.parametrize("separator", ["%23", "#", "*", "%23+"])
def test_a_plain_uri_with_a_tech_prefix_is_read_like_one_with_a_display_name(separator):
    uri = f"sip:9119{separator}442079460000@sbc.example"
    assert number_formats.dial_string(uri) == number_formats.dial_string(f"Alice <{uri}>") != ""
