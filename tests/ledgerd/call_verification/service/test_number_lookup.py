"""National numbers are read by the country in which the carrier serves some, or the operator is told."""

import pytest

from ledger.number_entries import NumberRangeEntry
from ledger.state.state import EMPTY_STATE
from ledgerd.call_verification.numbering import Numbering
from ledgerd.call_verification.service.number_lookup import NumberReader

ANNA, WRITTEN = "442071838750", ("020 7183 8750", "sip:02071838750@10.0.0.1", "442071838750")


def reader_in(*prefixes: str) -> NumberReader:
    """Return that of a carrier that serves these numbers; another one serves all of Germany."""
    ranges = {("range", prefix): NumberRangeEntry("alfa", 0, None) for prefix in prefixes}
    numbering = Numbering(EMPTY_STATE.changed({("range", "49"): NumberRangeEntry("bravo", 0, None), **ranges}))
    return NumberReader(lambda: "alfa", lambda: numbering)


def test_region_is_derived_from_the_served_numbers():
    reader = reader_in("4420", "44161")
    assert (reader.region, [reader.digits(text) for text in WRITTEN], reader.unread) == ("GB", [ANNA] * 3, 0)
    assert reader.is_emergency("999")


@pytest.mark.parametrize("prefixes", [(), ("4420", "331"), ("4",)])
def test_unknown_country_is_reported_to_the_operator(prefixes):
    reader = reader_in(*prefixes)
    assert [reader.digits(text) for text in WRITTEN] == [None] * 3
    assert [reader.digits(text) for text in ("", "sip:anna@host.test", "10.0.0.1", "112", f"+{ANNA}")][-1] == ANNA
    assert reader.unread == 3
    reader.option = "GB"
    assert [reader.digits(text) for text in WRITTEN] == [ANNA] * 3


def test_a_number_without_its_plus_is_whose_range_says_more():
    """In Germany, 442071838750 may also be dialled within the country."""
    reader = reader_in("4420", "1301")
    for option, text, digits in (
        ("DE", "sip:442071838750@10.0.0.1", ANNA),
        ("DE", "<sip:442071838750@10.0.0.1>;tag=1", ANNA),
        ("DE", "493023125101", "493023125101"),
        ("DE", "03023125101", "493023125101"),
        ("DE", "441632960123", "49441632960123"),
        ("US", "3012345678", "13012345678"),
    ):
        reader.option = option
        assert (text, reader.digits(text)) == (text, digits)
