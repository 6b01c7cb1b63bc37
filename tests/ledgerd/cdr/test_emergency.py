"""Calls for help, by name and by number, and how their documents are recognised."""

import pytest

from ledgerd.cdr.emergency import (
    documents_with,
    emergency_numbers,
    emergency_search_texts,
    is_emergency_call,
)


@pytest.mark.parametrize(
    ("callee", "region", "expected"),
    [
        ("sip:112@alpha.example", "GB", True),
        ("sip:999@alpha.example;user=phone", "GB", True),
        ("SIP:999@alpha.example", "GB", True),
        ("sips:999@alpha.example", "GB", True),
        ('"Help" <sip:999@alpha.example>;tag=1', "GB", True),
        ("999", "GB", True),
        ("tel:999;phone-context=+44", "GB", True),
        ("sip:17@alpha.example", "FR", True),
        # In another country it is somebody's extension.
        ("sip:17@alpha.example", "GB", False),
        ("sip:999@alpha.example", "DE", False),
        ("sip:999@alpha.example", "", False),
        ("sip:9990@alpha.example", "GB", False),
        ("sip:+44999@alpha.example", "GB", False),
        ("sip:+442071838750@alpha.example", "GB", False),
        ("+442071838999", "GB", False),
        ("sip:anna@alpha.example", "GB", False),
        ("", "GB", False),
    ],
)
def test_emergency_numbers_depend_on_the_region(callee, region, expected):
    assert is_emergency_call(callee, "", region) is expected


def test_region_has_its_national_emergency_numbers():
    assert {"112", "999"} <= emergency_numbers("GB")
    assert {"110", "112"} <= emergency_numbers("DE")
    assert emergency_numbers("") == frozenset()


def test_search_texts_match_emergency_calls_in_platform_formats():
    texts = emergency_search_texts("GB")
    for document in (
        b'{"ruri":"urn:service:sos.fire"}',
        b'{"to":"sip:999@a.test"}',
        b'{"dst":"112"}',
        b"1,999,ANSWERED",
    ):
        assert documents_with(texts, [document]) == [document]
    assert not documents_with(texts, [b'{"to":"sip:+442071838750@a.test","start_time":"999.112"}'])


def test_emergency_calls_are_found() -> None:
    documents = [
        b'{"to":"sip:999@gw.test"}',
        b'{"to":"sip:+4499900@gw.test"}',
        b'"urn:service:sos.fire"',
        b",112,",
        b"",
    ]
    assert documents_with(emergency_search_texts("GB"), documents) == [documents[0], *documents[2:4]]


@pytest.mark.parametrize(
    ("callee", "request_uri", "expected"),
    [
        ("sip:999@a.test", "sip:+442079460999@a.test", True),
        ("urn:service:sos", "sip:psap@a.test", True),
        ("Help <urn:service:sos.fire>", "", True),
        ("sip:999@a.test", "sip:+33199001234@a.test", False),
        ("urn:service:sos", "sip:0033199001234@a.test", False),
        ('"<urn:service:sos" <sip:+442079460101@a.test>', "", False),
        ("sips:+442079460101@a.test;x=<999", "", False),
    ],
)
def test_callers_text_does_not_make_an_emergency_call(callee, request_uri, expected):
    assert is_emergency_call(callee, request_uri, "GB") is expected
