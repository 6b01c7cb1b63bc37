"""What a maker makes: records whose commitment is to the very bytes that the vault keeps."""

from pathlib import Path

import pytest

from ledger.cdr import CallRecord, record_key_of
from ledger.codec import decode
from ledger.commitment import PRIVATE_FIELDS, party_commitment
from ledger.errors import FieldError
from ledgerd.agent.building.build_results import BuiltRecord, PostponedDocument, RejectedDocument
from ledgerd.agent.building.call_assembly import JoinTimeouts
from ledgerd.agent.building.record_builder import ChainRules, RecordBuilder
from ledgerd.agent.spool.frames import Frame
from ledgerd.cdr.platforms.base import DocumentKind
from ledgerd.cdr.platforms.registry import Adapters
from ledgerd.records.builder import CarrierProfile, build_record, encoded_private_fields, fresh_salts, private_fields
from ledgerd.records.vault.vault import Vault
from tests.ledgerd.agent.agent_kit import GENESIS, MEMBER, NOW_MS, RULES, SECRET, cdr

MAKER = RecordBuilder(
    adapters=Adapters().by_kind,
    profile=CarrierProfile(SECRET),
    chain=ChainRules(RULES, GENESIS.parameters),
    member_id=MEMBER,
    times=JoinTimeouts(),
)


def frames(*documents: bytes) -> list[Frame]:
    return [Frame(number, NOW_MS, int(DocumentKind.KAMAILIO), document) for number, document in enumerate(documents, 1)]


def test_stored_private_part_matches_the_record_commitment(tmp_path: Path) -> None:
    made = MAKER.build_all(frames(cdr(1), cdr(2, to="sip:anna@host.test", src_ip="192.0.2.1")), NOW_MS)
    vault = Vault(tmp_path, SECRET)
    try:
        vault.store([one.entry for one in made if isinstance(one, BuiltRecord)])
        for one in made:
            assert isinstance(one, BuiltRecord)
            record, part = decode(one.data, CallRecord), vault.private_part(one.entry.record_key)
            assert part is not None
            assert party_commitment(part) == record.party_commitment
            assert record_key_of(MEMBER, record) == one.entry.record_key
        assert len(vault.records_of("sip:anna@host.test")) == 1
        assert len(vault.records_of("+442071838750")) == 2
    finally:
        vault.close()


def test_bad_call_affects_no_other_and_has_its_own_error() -> None:
    documents = [cdr(number) for number in range(300)]
    documents[7] = cdr(7, end_ms=NOW_MS - 10 * 86_400_000)
    documents[260] = cdr(260, end_ms=NOW_MS + 30_000)
    documents[270] = cdr(270, start_time="x")
    made = MAKER.build_all(frames(*documents), NOW_MS)
    others = {index: one for index, one in enumerate(made) if not isinstance(one, BuiltRecord) or one.refusal}
    assert {index: type(one) for index, one in others.items()} == {
        7: BuiltRecord,
        260: PostponedDocument,
        270: RejectedDocument,
    }
    assert "record window" in others[7].refusal
    alone = MAKER.build_all(frames(documents[8]), NOW_MS)[0]
    assert isinstance(alone, BuiltRecord)
    assert isinstance(made[8], BuiltRecord)
    assert alone.entry.record_key == made[8].entry.record_key


def test_private_field_encoding_keeps_raw_bytes_and_rejects_long_values() -> None:
    call = MAKER.parse(frames(cdr(1))[0])
    assert not isinstance(call, RejectedDocument)
    call.to_tag = "J\udcf6rg"
    built = build_record(call, CarrierProfile(SECRET), fresh_salts())
    assert encoded_private_fields(call, "") == [field.value for field in built.private.fields]
    assert list(private_fields(call)) == list(PRIVATE_FIELDS)
    call.to_tag = "x" * 70_000
    with pytest.raises(FieldError, match="to_tag"):
        encoded_private_fields(call, "")
