"""The joined patterns give the library's answer."""

import random

import phonenumbers as library
import pytest

from ledgerd.cdr.trunks.ranges_in_use import is_in_use


def examples():
    """Yield the country code and an example of each kind of number in each region."""
    for code, regions in library.COUNTRY_CODE_TO_REGION_CODE.items():
        for region in regions:
            plan = library.PhoneMetadata.metadata_for_region_or_calling_code(code, region)
            kinds = (each for each in vars(plan).values() if isinstance(each, library.PhoneNumberDesc))
            yield from ((code, kind.example_number) for kind in kinds if kind.example_number)


@pytest.mark.slow
def test_examples_and_numbers_near_them_are_judged_as_by_the_library():
    rng, valid = random.Random(1), []
    for code, example in examples():
        for _ in range(12):
            kept = rng.randint(0, len(example))
            length = len(example) + rng.choice([0, 0, 0, -1, 1])
            national = (example[:kept] + "".join(rng.choices("0123456789", k=length)))[:length]
            zeros = len(national) - len(national.lstrip("0"))
            if zeros < len(national):
                number = library.PhoneNumber(code, int(national), None, bool(zeros), zeros or None)
                valid.append(library.is_valid_number(number))
                assert is_in_use(code, national) == valid[-1], (code, national)
    assert 0.25 < sum(valid) / len(valid) < 0.75


def test_an_unknown_country_code_has_no_numbers():
    assert not is_in_use(999, "123456789")
