"""Comments may contain references, dates and amounts, but no telephone numbers."""

import msgspec
import pytest

from ledger.errors import ConfigError
from ledgerd.carrier.billing.formats.comments import Comment, comment_text, normalize_comment


@pytest.mark.parametrize(
    "text",
    [
        "See ticket 12345678",
        "Ticket no. 2027010400017, and case: 99887766",
        "INC0012345 and INC-20270104-17",
        "our ref TT-2027-001234 (2 calls)",
        "#20270104",
        "Invoice 2027/000123 of 04.01.2027",
        "from 2027-01-04 09:12 to 2027-01-05",
        "2027-01-04 - 2027-01-05",
        "We billed 123456.78 EUR",
    ],
)
def test_references_arrive_as_typed_in_a_form_that_every_release_accepts(text):
    sent = normalize_comment(text)
    assert comment_text(msgspec.convert(sent, Comment)) == text
    assert normalize_comment(sent) == sent


@pytest.mark.parametrize(
    "text",
    [
        "call +44 20 7183 8750",
        "the customer on 02071838750",
        "ticket +442071838750",
        "ticket 17 020 7183 8750",
        "tel442071838750",
        "CLI-442071838750",
        "01.42.68.53.00",
        "(212) 555-0123",
        "sip:442071838750@example.net",
        "020718\u206038750",
    ],
)
def test_telephone_numbers_are_refused(text):
    with pytest.raises(ConfigError, match="must not contain a telephone number"):
        normalize_comment(text)


def test_a_long_comment_is_refused_for_its_length():
    with pytest.raises(ConfigError, match="too long"):
        normalize_comment("x" * 501)
