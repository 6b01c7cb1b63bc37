"""A member finds its own and its partners' records of their shared calls in a block."""

from itertools import islice
from random import Random

from harness.synthetic_records import Traffic, generate_records
from msgspec.structs import replace

from ledger.block import EMPTY_TOTALS, BodyItem, Header, SealedHeader, void_bitmap
from ledger.cdr import CallRecord, LinkedRecord
from ledger.codec import ZERO32, encode
from ledger.crypto import PrivateKey
from ledger.partner_references import ReferencedCall, ReferenceSecret, compute_reference_tokens, make_references
from ledger.record_summary import record_keys
from ledger.transaction import make_transaction, tx_id_of
from ledger.util.time_units import DAY_MS
from ledgerd.audit.chain.raw_blocks import RawBlock
from ledgerd.carrier.billing.legs.partner_records import RecordsToMatchReader, RecordToMatch
from tests.ledger.stream_samples import good_stream
from tests.ledgerd.agent.agent_kit import GENESIS, NOW_MS

DAY = NOW_MS // DAY_MS
KEY = PrivateKey.from_seed(b"records of pairs")
RECORDS = list(islice(generate_records(Traffic(seed=1, start_ms=DAY * DAY_MS + 3_600_000)), 4))
LINKS = {name: ReferenceSecret(name, 1, DAY, None, name.encode().ljust(32)) for name in ("bora", "cima")}


def records_for(sender: str, link: ReferenceSecret) -> list[CallRecord]:
    """Return records as ``sender`` makes them for a partner, the last one without a link."""
    key = link.key_of(DAY)
    names = list(zip(record_keys(sender, RECORDS), [record.setup_ms for record in RECORDS], strict=True))
    calls = [ReferencedCall(record.setup_ms, f"call-{place}", "+442071838750") for place, record in enumerate(RECORDS)]
    links = make_references(key, names, compute_reference_tokens(key, calls))
    fields = [[getattr(record, name) for name in CallRecord.__struct_fields__[1:]] for record in RECORDS]
    linked = [LinkedRecord(2, *values, link) for values, link in zip(fields, links, strict=True)]
    return [*linked[:-1], RECORDS[-1]]


def block_of(*parts: tuple[str, list[CallRecord]]) -> RawBlock:
    """Return a block with a transaction of each sender, the second record of which is void."""
    made = [
        make_transaction(
            [encode(record) for record in records],
            key=KEY,
            member_id=sender,
            chain_id=ZERO32,
            created_ms=1,
            expires_ms=2,
        )
        for sender, records in parts
    ]
    body = [BodyItem(tx_id_of(one.envelope), void_bitmap({1}, len(one.items))) for one in made]
    roots = (ZERO32, EMPTY_TOTALS, ZERO32, ZERO32, ZERO32)
    header = Header(2, ZERO32, 7, 9, ZERO32, bytes(20), ZERO32, len(made), *roots)
    sealed = encode(SealedHeader(header, bytes(64), None))
    return RawBlock(7, None, sealed, encode(body), [encode(one) for one in made])


def found(own: str, links: list[ReferenceSecret], block: RawBlock) -> list[RecordToMatch]:
    """Return what is about a partner."""
    return [one for one in every(own, links, block) if one.partner]


def every(own: str, links: list[ReferenceSecret], block: RawBlock) -> list[RecordToMatch]:
    read = RecordsToMatchReader(own, links, GENESIS).read(block)
    assert (read.height, read.time_ms) == (7, GENESIS.genesis_time_ms + 9 * GENESIS.parameters.slot_ms)
    return read.records


def test_answered_call_with_cause_102_is_marked_as_timed_out() -> None:
    records = records_for("alba", LINKS["bora"])
    answered = next(record for record in RECORDS if record.answer_ms)
    for cause, expected in ((102, True), (16, False)):
        records[0] = replace(records[0], answer_ms=answered.answer_ms, q850_cause=cause)
        (first, *_) = found("alba", [LINKS["bora"]], block_of(("alba", records)))
        assert first.is_timed_out == expected


def test_a_record_is_found_by_the_two_that_it_is_about() -> None:
    with_alba = ReferenceSecret("alba", 1, DAY, None, LINKS["bora"].secret)
    block = block_of(
        ("alba", records_for("alba", LINKS["bora"])),
        ("bora", records_for("bora", with_alba)),
        ("cima", records_for("cima", LINKS["cima"])),
    )
    ours = found("alba", [LINKS["bora"]], block)
    assert [(one.partner, one.is_ours, one.place[-2:]) for one in ours] == [
        ("bora", True, "/0"),
        ("bora", True, "/2"),
        ("bora", False, "/0"),
        ("bora", False, "/2"),
    ]
    assert [one.call_key for one in ours[:2]] == [one.call_key for one in ours[2:]]
    assert [one.number_key for one in ours[:2]] == [one.number_key for one in ours[2:]]
    theirs = found("bora", [with_alba], block)
    assert [(one.partner, one.is_ours) for one in theirs] == [("alba", False)] * 2 + [("alba", True)] * 2
    # Whoever has an agreement with one of them, and another secret, finds nothing of it.
    assert found("cima", [ReferenceSecret("alba", 1, DAY, None, bytes(32))], block) == []


def test_records_without_a_partner_are_skipped_and_counted() -> None:
    session = good_stream(Random(2), DAY * DAY_MS)
    calls = records_for("alba", LINKS["bora"])
    block = block_of(("alba", [session, *calls]), ("alba", [session, session]))
    assert [one.place[-2:] for one in found("alba", list(LINKS.values()), block)] == ["/2", "/3"]
    # The second record of each transaction is void.
    nameless = [one for one in every("alba", list(LINKS.values()), block) if not one.partner]
    assert [(one.is_ours, one.is_stream) for one in nameless] == [(True, True), (True, False), (True, True)]
    assert every("bora", [ReferenceSecret("alba", 1, DAY, None, bytes(32))], block) == []


def test_a_member_knows_which_of_its_partners_a_record_is_for() -> None:
    block = block_of(("alba", records_for("alba", LINKS["cima"])))
    assert [one.partner for one in found("alba", list(LINKS.values()), block)] == ["cima", "cima"]


def test_record_linked_under_an_earlier_agreement_is_still_found() -> None:
    later = ReferenceSecret("bora", 2, DAY, None, bytes(32))
    block = block_of(("alba", records_for("alba", LINKS["bora"])))
    assert [one.agreement for one in found("alba", [LINKS["bora"], later], block)] == [2, 2]
