"""Registrations signed by the carrier, or by the user with a number certificate."""

import pytest
from msgspec.structs import replace

from ledger.codec import encode
from ledger.errors import BadSignature, FieldError
from ledgerd.call_verification.registrations import (
    AHEAD_MS,
    LIFE_MS_MAX,
    KeptRegistration,
    UserLocation,
    make_certificate,
    number_hash,
)
from tests.ledgerd.call_verification.kit import (
    ADDRESS,
    CARRIER,
    CERTIFICATE,
    CHAIN,
    NOW_MS,
    NUMBER,
    OWN,
    USER,
    Book,
    registration,
)


@pytest.fixture
def book() -> Book:
    return Book()


def test_carrier_registration_locates_the_user_until_it_expires(book):
    assert book.add(registration())
    assert book.find() == UserLocation(ADDRESS, "alfa", NOW_MS + LIFE_MS_MAX, False)
    assert book.find("442071838751") is None
    assert book.find(now_ms=NOW_MS + LIFE_MS_MAX) is None
    assert not book.add(registration(), NOW_MS + LIFE_MS_MAX)
    assert len(book.known) == 0


def test_registration_by_one_carrier_does_not_cover_anothers_number(book):
    """Any member can sign a certificate for any number."""
    theirs = KeptRegistration(registration("sip:thief.example", from_ms=NOW_MS + 1), "bravo", "bravo", NOW_MS + 1)
    assert book.add(OWN)
    assert book.known.add(theirs, now_ms=NOW_MS + 1)
    assert book.find().address == ADDRESS
    assert book.known.find(NUMBER, "bravo", now_ms=NOW_MS).address == "sip:thief.example"


def test_latest_user_signed_registration_wins(book):
    assert book.known.verified_carrier(OWN, "alfa", now_ms=NOW_MS) == "alfa"
    assert book.add(OWN)
    assert book.find() == UserLocation(ADDRESS, "alfa", NOW_MS + LIFE_MS_MAX, True)
    assert book.known.user_key(NUMBER, "alfa", "alfa", now_ms=NOW_MS) == USER.public_key
    later = registration("sip:home.example", from_ms=NOW_MS + 1000, certificate=CERTIFICATE, key=USER)
    assert book.add(later, NOW_MS + 1000, "bravo")
    assert book.known.user_key(NUMBER, "alfa", "alfa", now_ms=NOW_MS) is None
    # What was said before does not come back, whoever repeats it.
    assert not book.add(OWN, NOW_MS + 2000)
    assert (book.find().address, book.find().member_id) == ("sip:home.example", "bravo")


def test_future_dated_registration_does_not_block_a_later_one(book):
    assert book.add(registration(from_ms=NOW_MS + AHEAD_MS - 1))
    later = registration("sip:home.example", from_ms=NOW_MS + 1)
    assert book.add(later, NOW_MS + 1)
    assert book.find().address == "sip:home.example"


def test_registration_is_accepted_after_the_local_clock_is_set_back(book):
    day_ms = 86_400_000
    assert book.add(registration(from_ms=NOW_MS + day_ms), NOW_MS + day_ms)
    assert book.add(registration("sip:home.example"))
    assert book.find().address == "sip:home.example"


def test_registration_signed_for_one_member_cannot_be_used_by_another(book):
    for_bravo = registration(certificate=CERTIFICATE, key=USER, member_id="bravo")
    for_nobody = registration(certificate=CERTIFICATE, key=USER)
    assert book.known.verified_carrier(for_bravo, "bravo", now_ms=NOW_MS) == "alfa"
    # As older programs sign it: for the number's carrier.
    assert book.known.verified_carrier(for_nobody, "alfa", now_ms=NOW_MS) == "alfa"
    for member_id, one in (("mallory", for_bravo), ("alfa", for_bravo), ("bravo", for_nobody)):
        with pytest.raises(BadSignature, match="not signed by the user's key"):
            book.known.verified_carrier(one, member_id, now_ms=NOW_MS)


def test_registration_is_invalid_once_the_carrier_key_is_removed(book):
    book.add(OWN)
    book.keys.clear()
    assert book.find() is None


OTHER = make_certificate(CHAIN, "442071838751", USER.public_key, key=CARRIER, until_ms=NOW_MS + 86_400_000)
ENDED = make_certificate(CHAIN, NUMBER, USER.public_key, key=CARRIER, until_ms=NOW_MS)
SELF_MADE = make_certificate(CHAIN, NUMBER, USER.public_key, key=USER, until_ms=NOW_MS + 1000)


@pytest.mark.parametrize(
    ("wrong", "error", "where"),
    [
        (registration(), FieldError, "card"),
        (registration(key=USER), FieldError, "card"),
        (registration(certificate=CERTIFICATE, key=CARRIER), BadSignature, "signature"),
        (replace(OWN, place=bytes(40)), BadSignature, "signature"),
        (replace(OWN, signature=None), BadSignature, "signature"),
        (registration(certificate=OTHER, key=USER), FieldError, "card.number"),
        (registration(certificate=ENDED, key=USER), FieldError, "card.until_ms"),
        (registration(certificate=SELF_MADE, key=USER), BadSignature, "card.signature"),
        (
            registration(certificate=replace(CERTIFICATE, until_ms=CERTIFICATE.until_ms + 1), key=USER),
            BadSignature,
            "card.signature",
        ),
        (registration(from_ms=NOW_MS - LIFE_MS_MAX), FieldError, "until_ms"),
        (registration(life_ms=LIFE_MS_MAX + 1), FieldError, "until_ms"),
        (registration(from_ms=NOW_MS + AHEAD_MS + 1, life_ms=1000), FieldError, "from_ms"),
    ],
)
def test_error_names_the_fault(book, wrong, error, where):
    with pytest.raises(error) as caught:
        book.known.verified_carrier(wrong, "alfa", now_ms=NOW_MS)
    assert caught.value.where == where


@pytest.mark.parametrize("address", ["", "sip:" + "a" * 200, "sip:änna@example", "sip:anna@a\r\nRoute: <sip:b>"])
def test_an_address_fits_into_a_sip_message(address):
    with pytest.raises(FieldError):
        registration(address)


def test_neither_number_nor_address_can_be_read_without_the_number():
    data = encode(OWN)
    assert NUMBER.encode() not in data
    assert b"phone.example" not in data
    assert number_hash(CHAIN, NUMBER) != number_hash(b"\1" * 32, NUMBER)
