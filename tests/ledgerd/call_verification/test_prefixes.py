"""The beginning of telephone numbers in every spelling, and what may not be on the chain."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ledger.codec import decode, encode
from ledger.errors import EncodingError
from ledger.state.numbering import Grant
from ledgerd.call_verification.prefixes import country_of, format_prefix, parse_digits, parse_prefix


@pytest.mark.parametrize(
    "text",
    [
        "4420", "+4420", "+44 20", "0044 20", "44-20", "44.20", "(44) 20", "+44 (0)20", "tel:+44-20", " 4420 ",
        "4420xxx", "4420*", "+44\u00a020", "+44\u201120", "\u202a+4420\u202c", "\uff14\uff14\uff12\uff10",
    ],
)  # fmt: skip
def test_different_spellings_parse_to_the_same_prefix(text: str) -> None:
    assert parse_prefix(text) == "4420"


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ("020", "missing country code"),
        ("0", "missing country code"),
        ("", "invalid telephone number"),
        ("+", "invalid telephone number"),
        ("anna", "invalid telephone number"),
        ("44;20", "invalid telephone number"),
        ("4" * 600, "too long"),
        ("+44 20 7183 8750", "complete telephone number"),
        ("sip:+442071838750@gw.example", "complete telephone number"),
        ("+45 12 34 56 78", "complete telephone number"),  # Danish numbers have no more digits than that
    ],
)
def test_invalid_prefix_is_refused(text: str, why: str) -> None:
    with pytest.raises(EncodingError, match=why) as caught:
        parse_prefix(text, where="here")
    assert caught.value.where == "here"


def test_keyword_all_stands_for_the_empty_prefix() -> None:
    assert parse_prefix("all") == parse_prefix(" ALL ") == ""
    assert format_prefix("") == "all numbers"


def test_country_is_derived_from_the_prefix_and_displayed() -> None:
    assert [country_of(prefix) for prefix in ("44", "1212", "49", "4", "88213", "")] == ["GB", "US", "DE", "", "", ""]
    assert (format_prefix("4420"), format_prefix("4")) == ("+4420 (GB)", "+4")


@given(st.text(max_size=20) | st.text("0123456789+ ()-x.", max_size=20))
def test_whatever_is_read_may_be_on_the_chain(text: str) -> None:
    try:
        digits = parse_digits(text)
        prefix = parse_prefix(text)
    except EncodingError:
        return
    assert digits.startswith(prefix)
    assert decode(encode(Grant([prefix], None)), Grant).prefixes == [prefix]
