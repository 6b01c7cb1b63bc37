"""Numbers as proxies write them."""

import pytest

from ledgerd.call_verification.numbers import NO_CALL_ID, call_id_hash_of, digits_of, is_emergency, restore_plus


@pytest.mark.parametrize(
    "text",
    [
        "+442071838750",
        "00442071838750",
        "tel:+44-20-7183-8750",
        "sip:+442071838750@gw.test;user=phone",
        "sip:+442071838750;npdi;rn=+44208@gw.test",
        "<sips:+442071838750@gw.test:5061;transport=tls>;tag=1",
        '"Anna" <sip:+442071838750@gw.test>',
        "+442071838750;ext=12",
    ],
)
def test_an_international_number_is_read_in_any_country(text):
    assert {digits_of(text), digits_of(text, "GB"), digits_of(text, "DE")} == {"442071838750"}


def test_national_number_is_read_only_with_its_region():
    for text in ("020 7183 8750", "sip:02071838750@10.0.0.1", "442071838750", "sip:442071838750@gw;user=phone"):
        assert (digits_of(text, "GB"), digits_of(text)) == ("442071838750", None)


@pytest.mark.parametrize("text", ["", " ", "anonymous", "sip:anonymous@anonymous.invalid", "sip:Anonymous@10.0.0.1"])
def test_a_withheld_number_has_no_digits(text):
    assert digits_of(text) == ""


@pytest.mark.parametrize("text", ["sip:anna@host.test", "112", "urn:service:sos", "10.0.0.1", "+0", "x" * 600])
def test_invalid_number_yields_none(text):
    assert digits_of(text) is None


def test_emergency_numbers_are_known_in_their_country():
    assert is_emergency("urn:service:sos.fire")
    assert is_emergency("<urn:service:SOS>")
    assert is_emergency("sip:999@gw", "GB")
    assert is_emergency("112", "DE")
    assert not is_emergency("999", "DE")
    assert not is_emergency("+442071838750", "GB")
    assert not is_emergency("urn:service:sosialt")


@pytest.mark.parametrize(
    ("came", "meant"),
    [
        (" 442071838750", "+442071838750"),
        ("sip: 442071838750@gw", "sip:+442071838750@gw"),
        ("tel: 442071838750", "tel:+442071838750"),
        ("+442071838750", "+442071838750"),
        ("020 7183 8750", "020 7183 8750"),
        ('"Anna B" <sip: 442071838750@gw>', '"Anna B" <sip:+442071838750@gw>'),
        (" 02071838750", " 02071838750"),
    ],
)
def test_unescaped_plus_is_restored(came, meant):
    assert restore_plus(came) == meant


def test_call_id_hash_is_case_sensitive_and_ignores_outer_whitespace():
    # printf %s a84b4c76e66710@pc33.test | sha256sum
    assert call_id_hash_of("a84b4c76e66710@pc33.test").hex() == "b8a73ed06e8a74c7ab5ff2ad3d5b9dee"
    assert call_id_hash_of("a@b") == call_id_hash_of(" a@b\r") != call_id_hash_of("A@b")
    assert call_id_hash_of("") == NO_CALL_ID
