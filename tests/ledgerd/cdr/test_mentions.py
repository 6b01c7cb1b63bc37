"""A number is found in every notation, and never inside another number."""

import pytest

from ledgerd.cdr.mentions import Mention, MentionFinder

LONDON = "+442079460777"


@pytest.mark.parametrize(
    ("party", "region", "text", "expected"),
    [
        (LONDON, "", "PJSIP/442079460777-0000002a", Mention.YES),
        (LONDON, "", "%22Ann%22%20%3Csip%3A%2B442079460777%40example.com%3E", Mention.YES),
        (LONDON, "", "tel:+44-20-7946-0777", Mention.YES),
        (LONDON, "", "+44 (0) 20 7946 0777", Mention.YES),
        (LONDON, "", "00442079460777", Mention.YES),
        (LONDON, "", "sip:9991442079460777@example.com", Mention.YES),
        (LONDON, "", "&#52;&#52;20794607&#55;7", Mention.YES),
        (LONDON, "GB", "<number>020 7946 0777</number>", Mention.YES),
        (LONDON, "", "<number>020 7946 0777</number>", Mention.NATIONAL),
        (LONDON, "US", "2079460777", Mention.NATIONAL),
        (LONDON, "GB", "PJSIP/902079460777@gateway,30", Mention.YES),
        (LONDON, "", "14102079460777", Mention.NATIONAL),
        (LONDON, "GB", "PJSIP/020-7946-0777-0000002a", Mention.YES),
        (LONDON, "GB", "SIP/gw1/020 7946 0777", Mention.YES),
        (LONDON, "GB", "+44.20.7946.0777 26/12/2026", Mention.YES),
        (LONDON, "GB", "+44\u00a020\u20117946\u20110777", Mention.YES),
        (LONDON, "GB", r"020\/7946\u20110777", Mention.YES),
        (LONDON, "GB", "callback=020+7946+0777&x=1", Mention.YES),
        (LONDON, "GB", "020%25207946%25200777", Mention.YES),
        (LONDON, "GB", "+1 2079460777, 1-207-946-0777, 001 207 946 0777", Mention.NO),
        (LONDON, "GB", "1798302079460777", Mention.NO),
        ("+49301234567", "DE", "+49 30 1234567-12", Mention.NO),
        ("+49301234567", "DE", "PJSIP/030-1234567-0000a12b", Mention.YES),
        ("+4520261226", "DK", "2026-12-26T19:12:00, 2026-12-26 19:12:00, 20.26.12.26", Mention.NO),
        ("+4520261226", "DK", "20 26 12 26", Mention.YES),
        (LONDON, "GB", "+12079460777", Mention.NO),
        (LONDON, "GB", "+4420794607771", Mention.NO),
        ("+4721234567", "NO", '"start_uepoch": "1798212345671234", "end_uepoch": "1798310021234567"', Mention.NO),
        ("+13125550123", "US", "+4413125550123", Mention.NO),
        ("+35621234567", "MT", "sip:4935621234567@example.com", Mention.NO),
        ("sip:ann@example.com", "", '"from": "<sip:Ann@Example.com:5060>"', Mention.YES),
        ("sip:ann@example.com", "", "sip:joann@example.com sip:ann@example.com.au", Mention.NO),
        ("1001", "GB", "1001", Mention.NO),
    ],
)
def test_mention(party, region, text, expected):
    assert MentionFinder(party, region).find(text.encode()) is expected
    if expected:
        assert MentionFinder(party, region).may_be_in(b"1%b1" % text.encode())


def test_other_reading_with_different_digits_is_not_ruled_out():
    """Argentina drops the mobile prefix 15 from the middle of a number."""
    finder = MentionFinder("+249153123456", "AR")
    assert finder.other_reading == "+5492493123456"
    assert finder.may_be_in(b"+5492493123456")
    assert not finder.may_be_in(b"+5492493123457")


def test_quick_test_takes_the_same_separators_after_every_digit():
    finder = MentionFinder(LONDON)
    for separator in [*(bytes([byte]) for byte in range(256)), b"%20", b"%2520", b"u2011", b"\\u2011"]:
        if not separator.isdigit():
            assert finder.may_be_in(b"2%b079460777" % separator) == finder.may_be_in(b"20%b79460777" % separator)
