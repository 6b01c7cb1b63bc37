"""Terms have one digest, and only the two carriers or a holder of its key can read a message."""

from pathlib import Path
from typing import Annotated, Any, get_args, get_origin, get_type_hints

import duckdb
import msgspec
import pytest
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from ledger.codec import Wire, decode, encode
from ledger.crypto import hmac_sha256
from ledger.errors import ConfigError, FieldError
from ledger.state.agreements import LETTER_BYTES_MAX, EncryptedMessage
from ledgerd.carrier.billing.formats.account_parts import clean_actor
from ledgerd.carrier.billing.formats.price_lists import (
    ConditionalPriceRow,
    PriceConditions,
    PriceRow,
    conditions_for_terms,
    conditions_from_terms,
    price_list_digest,
    price_rows_for_terms,
)
from ledgerd.carrier.settlement.messages.agreement_terms import Terms, terms_digest
from ledgerd.carrier.settlement.messages.encrypted_messages import (
    MessageContents,
    PriceListPart,
    ReferenceKeyDeletionNotice,
    UnreadableMessage,
    decrypt_message,
    derive_message_key,
    encrypt_message,
    make_message,
    recover_message_key,
    split_price_list,
)
from ledgerd.carrier.settlement.messages.partner_messages import SignedStep
from ledgerd.rating.decks.price_conditions import PriceListConditions
from ledgerd.rating.decks.price_list import load_price_list
from tests.ledger.ledger_samples import CHAIN_ID, values_of
from tests.ledgerd.carrier.settlement.messages.kit import ALBA, BORA, CIMA, OFFERED, SALT

PAIR = ("alba", "bora")


def written(contents: MessageContents = OFFERED) -> EncryptedMessage:
    return make_message(contents, own=ALBA, other=BORA.public_key, chain_id=CHAIN_ID, pair=PAIR, salt=SALT)


def test_only_sender_and_recipient_can_decrypt() -> None:
    letter = written()
    for own in (ALBA, BORA):
        assert (
            decrypt_message(letter.sealed, recover_message_key(letter, own, chain_id=CHAIN_ID, sender="alba"))
            == OFFERED
        )
    for key in (
        recover_message_key(letter, CIMA, chain_id=CHAIN_ID, sender="alba"),
        recover_message_key(letter, BORA, chain_id=CHAIN_ID, sender="cima"),
        recover_message_key(letter, BORA, chain_id=bytes(32), sender="alba"),
        derive_message_key(BORA, ALBA.public_key, CHAIN_ID, PAIR, bytes(32)),
    ):
        with pytest.raises(UnreadableMessage, match="the message was encrypted with a different key"):
            decrypt_message(letter.sealed, key)


def test_omitted_null_fields_stay_compatible_with_earlier_releases() -> None:
    """They know seven things that may be in a letter; one that they do not know they leave unread."""
    key = derive_message_key(ALBA, BORA.public_key, CHAIN_ID, PAIR, SALT)
    for contents, fields in ((OFFERED, 7), (MessageContents(forgotten=ReferenceKeyDeletionNotice(20_000)), 8)):
        sealed = encrypt_message(contents, key, SALT)
        text = AESGCM(hmac_sha256(key, b"seal")).decrypt(bytes(12), sealed[64:], None)
        assert len(msgspec.msgpack.decode(text[4 : 4 + int.from_bytes(text[:4])])) == fields
        assert decrypt_message(sealed, key) == contents


@settings(suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(st.data())
def test_tampered_message_does_not_decrypt(data: st.DataObject) -> None:
    letter = written()
    at = data.draw(st.integers(32, len(letter.sealed) - 1))
    changed = letter.sealed[:at] + bytes([letter.sealed[at] ^ data.draw(st.integers(1, 255))]) + letter.sealed[at + 1 :]
    with pytest.raises(UnreadableMessage):
        decrypt_message(changed, recover_message_key(letter, BORA, chain_id=CHAIN_ID, sender="alba"))


def test_message_length_reveals_little() -> None:
    key = derive_message_key(ALBA, BORA.public_key, CHAIN_ID, PAIR, SALT)
    rows = [PriceRow(str(44 + n), 0, None, 1, 0, 1, 1, "x") for n in range(3_000)]
    sizes = {
        len(encrypt_message(MessageContents(prices=PriceListPart(bytes(32), 0, rows[:n])), key, SALT))
        for n in range(1, 2_000, 7)
    }
    assert len(sizes) <= 11
    assert max(sizes) <= LETTER_BYTES_MAX
    with pytest.raises(FieldError, match="the message is too large"):
        encrypt_message(MessageContents(prices=PriceListPart(bytes(32), 0, rows * 2)), key, SALT)


def test_long_price_list_is_split_into_several_messages() -> None:
    rows = [PriceRow(str(10_000 + n), 0, None, 420_000, 0, 30, 6, "Destination") for n in range(9_000)]
    parts = [part.prices for part in split_price_list(rows, price_list_digest(rows).digest)]
    assert [row for part in parts for row in part.rows] == rows
    assert [part.first for part in parts] == [sum(len(p.rows) for p in parts[:n]) for n in range(len(parts))]
    assert all(len(written(MessageContents(prices=part)).sealed) <= LETTER_BYTES_MAX for part in parts)


@given(values_of(Terms))
def test_terms_have_one_encoding_and_a_digest_that_their_salt_hides(terms: Terms) -> None:
    assert decode(encode(terms), Terms) == terms
    other = msgspec.structs.replace(terms, salt=bytes(31) + b"\1" if terms.salt == bytes(32) else bytes(32))
    assert terms_digest(other) != terms_digest(terms)


def _texts(kind: Any, seen: set[Any]) -> set[str]:
    """Return the names of the fields of text that a value of ``kind`` may hold."""
    if isinstance(kind, type) and issubclass(kind, Wire):
        if kind in seen:
            return set()
        seen.add(kind)
        hints = get_type_hints(kind, include_extras=True)
        named = {f"{kind.__name__}.{name}" for name, hint in hints.items() if _is_text(hint)}
        return named.union(*(_texts(hint, seen) for hint in hints.values()))
    return set[str]().union(*(_texts(one, seen) for one in get_args(kind) if get_origin(kind) is not None))


def _is_text(hint: Any) -> bool:
    return hint is str or (get_origin(hint) in {Annotated, list} and _is_text(get_args(hint)[0]))


def test_no_field_of_a_letter_has_room_for_a_telephone_number(tmp_path: Path) -> None:
    assert _texts(MessageContents, set()) == {
        *("ProductDeck.product", "ProductRateNotice.product", "ProductRateNotice.actor"),
        *("Terms.currency", "PriceRow.prefix", "PriceRow.destination", "StatementPeriod.currency"),
        *("DisputedCall.destination", "Claim.words", "StepComment.words", "Award.words"),
        *("ConditionalPriceRow.prefix", "ConditionalPriceRow.destination", "PriceConditions.zone"),
        *("ConditionalPriceRow.condition", "PriceConditions.inside"),  # beginnings of numbers, of up to four digits
        *("IsoStatementDetails.zone", "IsoStatementDetails.currencies"),
        *("StatementDetails.zone", "StatementDetails.currencies", "BillingTerms.zone", "BillingTerms.currencies"),
        *("Entry.currency", "Note.currency", "Note.words", "Correction.reason", "SignedStep.overrides"),
        *("Correction.actor", "Note.actor", "NoteAnswer.actor", "SignedStep.actor", "RateNotice.actor"),
        *("OfferStep.actor", "OfferStep.words", "TimeShift.actor", "TimeShift.reason"),
        "StatementPeriod.members",  # which have to be the two: see SettlementClient.correspondence
    }
    step = SignedStep(bytes(32), "send", clean_actor("anna +442071838750"), 0, [])
    assert decode(encode(step), SignedStep).actor == "anna +******838750"
    with pytest.raises(FieldError):
        decode(encode(msgspec.structs.replace(step, actor="+442071838750")), SignedStep)
    row = PriceRow("44", 0, None, 1, 0, 1, 1, "")
    for change in ({"prefix": "442071838750"}, {"destination": "call 02071838750"}, {"destination": "020 718 387 50"}):
        with pytest.raises(FieldError):
            decode(encode(msgspec.structs.replace(row, **change)), PriceRow)
    deck = tmp_path / "deck.csv"
    deck.write_text("prefix,rate,destination\n442071838750,0.01,one person\n")
    with duckdb.connect() as db:
        load_price_list(db, deck, tmp_path)
        with pytest.raises(ConfigError, match="as long as a full telephone number"):
            price_rows_for_terms(db, "deck.csv")
    given = PriceConditions(["44"], "Europe/London", [])
    for change in ({"inside": ["442071838750"]}, {"zone": "Etc/442071838750"}):
        with pytest.raises(FieldError):
            decode(encode(msgspec.structs.replace(given, **change)), PriceConditions)


def test_conditional_prices_survive_conversion_and_encryption(tmp_path: Path) -> None:
    """They are sent, and what they mean does not change with a later release's idea of a region."""
    deck = tmp_path / "deck.csv"
    deck.write_text("prefix,destination,rate EEA,rate non-EEA,minimum charge\n4915,Germany Mobile,0.02,0.25,0.01\n")
    with duckdb.connect() as db:
        found = load_price_list(db, deck, tmp_path)
        rows = price_rows_for_terms(db, "deck.csv", has_conditions=True)
    given = conditions_for_terms(PriceListConditions(found.conditions, found.region, "Europe/Berlin", ("2026-12-25",)))
    assert rows == [
        ConditionalPriceRow("4915", 0, None, rate, 0, 1, 1, "Germany Mobile", rate, 1_000_000, condition)
        for condition, rate in (("inside", 2_000_000), ("outside", 25_000_000))
    ]
    assert ("49" in given.inside, "44" in given.inside, given.holidays) == (True, False, [20_812])
    digest = price_list_digest(rows, given).digest
    (sent,) = split_price_list(rows, digest, given)
    assert decrypt_message(encrypt_message(sent, bytes(32), bytes(32)), bytes(32)) == sent
    assert sent.conditional is not None
    assert conditions_from_terms(given, sent.conditional.rows) == PriceListConditions(
        ("inside", "outside"), "the EEA", "Europe/Berlin", ("2026-12-25",), tuple(given.inside)
    )
    deck.write_text('prefix,destination,rate,origin prefix\n4915,Germany Mobile,0.02,"4915,49151"\n')
    with duckdb.connect() as db:
        load_price_list(db, deck, tmp_path)
        with pytest.raises(ConfigError, match="too many caller prefixes, or one that is too long"):
            price_rows_for_terms(db, "deck.csv", has_conditions=True)


def test_price_list_is_converted_to_rows_without_telephone_numbers(tmp_path: Path) -> None:
    deck = tmp_path / "deck.csv"
    deck.write_text("prefix,rate,destination,increment\n44,0.0042,UK 02071838750,30/6\n1,0.01,USA,60/1\n")
    with duckdb.connect() as db:
        load_price_list(db, deck, tmp_path)
        rows = price_rows_for_terms(db, "deck.csv")
    assert rows == [
        PriceRow("1", 0, None, 1_000_000, 0, 60, 1, "USA"),
        PriceRow("44", 0, None, 420_000, 0, 30, 6, "UK "),
    ]
    assert decode(encode(rows), list[PriceRow]) == rows


@pytest.mark.parametrize(
    ("blocked", "refusal"),
    [
        ("4479,0.02,Blocked\n", "4479 is blocked, and 447 has a rate"),
        ("33,0.02,Blocked\n", ""),
        ("4,0.02,Blocked\n", ""),
    ],
    ids=["part of a priced prefix", "another country", "around a priced prefix"],
)
def test_a_blocked_prefix_never_gets_the_price_of_a_shorter_one(tmp_path: Path, blocked: str, refusal: str) -> None:
    deck = tmp_path / "deck.csv"
    deck.write_text(f"prefix,rate,status\n44,0.01,\n447,0.03,\n{blocked}")
    with duckdb.connect() as db:
        load_price_list(db, deck, tmp_path)
        if refusal:
            with pytest.raises(ConfigError, match=refusal):
                price_rows_for_terms(db, "deck.csv")
        else:
            assert [row.prefix for row in price_rows_for_terms(db, "deck.csv")] == ["44", "447"]
