"""Archive files: written, read back, proven against the genesis alone; and every way in which they may lie."""

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from ledger.block import BodyItem, SealedHeader
from ledger.codec import decode, encode
from ledger.errors import InvalidProof, StoreDamaged, StoreVersion
from ledger.genesis import Genesis
from ledger.state.decision import Decision
from ledger.state_entries import RuleEffect, WrittenRule
from ledger.storage.leveldb import LevelStore
from ledger.storage.store import MemoryStore, Store
from ledger.transaction import Kind, Transaction
from ledgerd.audit.archive import archive_file
from ledgerd.audit.archive.archive_file import ArchivedBlock, archive_name, count_complete_files, span_of_file
from ledgerd.audit.archive.verify import verify_archive
from tests.ledgerd.audit.archive.archive_kit import HEIGHTS, Pieces, archive_of, opened
from tests.ledgerd.audit.chains import (
    SUBMIT_KEYS,
    Cluster,
    govern,
    make_amendment,
    make_genesis,
    make_payload,
    make_raw,
)
from tests.ledgerd.audit.tamper import Parts


@pytest.fixture(scope="module")
def store(data_dir: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Store]:
    import shutil

    copy = tmp_path_factory.mktemp("copy") / "data"
    shutil.copytree(data_dir, copy)
    found = LevelStore(copy)
    yield found
    found.close()


@pytest.fixture(scope="module")
def second(store: Store, genesis: Genesis) -> bytes:
    """Blocks 4 to 7."""
    return archive_of(store, genesis, 1)


def refused(data: bytes, genesis: Genesis) -> str:
    with pytest.raises(InvalidProof) as caught:
        verify_archive(opened(data), genesis)
    return caught.value.where


def test_archive_files_are_aligned_to_multiples_of_1024_blocks() -> None:
    chain_id = bytes(32)
    assert [count_complete_files(height) for height in (0, 1_023, 1_024, 2_047, 2_048)] == [0, 0, 1, 1, 2]
    assert archive_name(span_of_file(chain_id, 0)) == "000000000001-000000001023.archive"
    assert archive_name(span_of_file(chain_id, 2)) == "000000002048-000000003071.archive"


@pytest.mark.parametrize("number", [0, 1, 2])
def test_archive_file_verifies_with_only_the_genesis(
    store: Store, genesis: Genesis, original: Parts, number: int
) -> None:
    data = archive_of(store, genesis, number)
    report = verify_archive(opened(data), genesis)
    blocks = original.blocks[max(0, number * HEIGHTS - 1) : (number + 1) * HEIGHTS - 1]
    headers = [decode(block.sealed, SealedHeader).header for block in blocks]
    assert (report.first_height, report.last_height) == (headers[0].height, headers[-1].height)
    assert report.transactions == sum(header.tx_count for header in headers)
    assert report.records == sum(header.totals.records + header.totals.void for header in headers)
    assert report.void == sum(header.totals.void for header in headers)
    assert (report.final_height, report.set_id, report.unjudged) == (14, 0, 0)
    assert report.sentence().startswith(f"OK: blocks {headers[0].height} to {headers[-1].height}, ")
    assert report.to_json()["ok"] is True
    found = list(opened(data).blocks())
    assert [(block.sealed, block.body, block.transactions) for block in found] == [
        (block.sealed, block.body, block.transactions) for block in blocks
    ]


def test_void_records_are_counted_apart(store: Store, genesis: Genesis) -> None:
    """The chain has some, or the tests of totals would say little."""
    assert verify_archive(opened(archive_of(store, genesis, 0)), genesis).void > 0


def test_one_block_is_read_without_the_others(
    store: Store, genesis: Genesis, original: Parts, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(archive_file, "CHUNK_BYTES", 1)
    data = archive_of(store, genesis, 1)
    for height in (7, 4, 5):
        assert opened(data).block(height).sealed == original.blocks[height - 1].sealed
    with pytest.raises(IndexError):
        opened(data).block(8)
    assert verify_archive(opened(data), genesis).last_height == 7


def test_a_chain_whose_voters_changed_is_followed_from_its_genesis() -> None:
    genesis = make_genesis(members=("alfa", "bravo", "charlie", "delta", "echo"), seats=4)
    cluster = Cluster(genesis, [MemoryStore() for _ in range(5)])
    govern(cluster)
    store = cluster.peers[0].store
    report = verify_archive(opened(archive_of(store, genesis, 1, heights=16)), genesis)
    assert (report.first_height, report.last_height, report.set_id) == (16, 31, 4)
    pieces = Pieces.of(archive_of(store, genesis, 1, heights=16))
    shorter = replace(pieces, proof=msgspec.structs.replace(pieces.proof, set_changes=pieces.proof.set_changes[:-1]))
    assert refused(shorter.to_file(), genesis) == "final.voting"


def test_a_chain_that_changed_its_rules_is_archived_all_the_same() -> None:
    """Records made under rules decided on later are said to be unjudged; all else of them is verified."""
    genesis = make_genesis(name="decided", epoch_slots=4)
    cluster = Cluster(genesis)
    names = [member.member_id for member in genesis.members]
    written = [WrittenRule("odd", RuleEffect.FLAG, "sip_code % 2 == 1")]
    decision = Decision(1, 2, None, None, 1, 9, written)
    for slot in range(20):
        cluster.submit(make_raw(genesis, range(slot * 5, slot * 5 + 4), now_ms=cluster.now_ms))
        if slot == 2:
            amendment = make_amendment(genesis, decision, names)
            cluster.submit(make_payload(genesis, Kind.AMEND, amendment, now_ms=cluster.now_ms, member="alfa"))
        cluster.step()
    store, versions, unjudged = cluster.peers[0].store, set(), 0
    for number in range(4):
        data = archive_of(store, genesis, number)
        versions |= {decode(block.sealed, SealedHeader).header.version for block in opened(data).blocks()}
        verify_archive(opened(data), genesis, is_quick=True)
        unjudged += verify_archive(opened(data), genesis).unjudged
    assert versions == {1, 2}
    assert unjudged > 20


def test_file_of_another_chain_is_detected(second: bytes) -> None:
    with pytest.raises(InvalidProof, match="belong to different chains"):
        verify_archive(opened(second), make_genesis(name="other"))


@pytest.mark.parametrize("share", [0.02, 0.5, 0.9, 0.999])
def test_truncated_file_is_detected(second: bytes, genesis: Genesis, share: float) -> None:
    with pytest.raises(StoreDamaged, match="unexpected end of archive"):
        verify_archive(opened(second[: int(len(second) * share)]), genesis)


@given(st.data())
def test_a_changed_byte_is_found(second: bytes, genesis: Genesis, data: st.DataObject) -> None:
    at = data.draw(st.integers(0, len(second) - 1))
    bit = 1 << data.draw(st.integers(0, 7))
    changed = second[:at] + bytes([second[at] ^ bit]) + second[at + 1 :]
    with pytest.raises((StoreDamaged, StoreVersion, InvalidProof)):
        verify_archive(opened(changed), genesis)
    with pytest.raises((StoreDamaged, StoreVersion)):
        list(opened(changed).verify_checksums())


def test_other_file_types_and_versions_are_detected(second: bytes) -> None:
    with pytest.raises(StoreDamaged, match="invalid archive"):
        opened(b"ledgerd export\n\x00\x01")
    with pytest.raises(StoreVersion, match="unsupported archive format version"):
        opened(second[:16] + b"\x00\x02" + second[18:])


def test_trailing_bytes_are_detected(second: bytes, genesis: Genesis) -> None:
    with pytest.raises(StoreDamaged):
        verify_archive(opened(second + b"\x00"), genesis)


class TestForgeries:
    """Files with right checksums that say something that was not so."""

    @pytest.fixture
    def pieces(self, second: bytes) -> Pieces:
        return Pieces.of(second)

    def test_altered_record_is_detected(self, pieces: Pieces, genesis: Genesis) -> None:
        def change(block: ArchivedBlock) -> ArchivedBlock:
            first = decode(block.transactions[0], Transaction)
            items = [first.items[0][:-1] + b"\x01", *first.items[1:]]
            raws = [encode(msgspec.structs.replace(first, items=items)), *block.transactions[1:]]
            return msgspec.structs.replace(block, transactions=raws)

        found = refused(pieces.with_block(1, change).to_file(), genesis)
        assert found == "height 5, field transactions[0].envelope.items_root"

    def test_forged_transaction_signature_is_detected(self, pieces: Pieces, genesis: Genesis) -> None:
        def change(block: ArchivedBlock) -> ArchivedBlock:
            first = decode(block.transactions[0], Transaction)
            forged = msgspec.structs.replace(first, signature=SUBMIT_KEYS["bravo"].sign(bytes(32)))
            return msgspec.structs.replace(block, transactions=[encode(forged), *block.transactions[1:]])

        assert refused(pieces.with_block(0, change).to_file(), genesis) == "height 4, field transactions[0].signature"

    def test_omitted_transaction_is_detected(self, pieces: Pieces, genesis: Genesis) -> None:
        found = pieces.with_block(2, lambda block: msgspec.structs.replace(block, transactions=[]))
        assert refused(found.to_file(), genesis) == "height 6, field transactions"

    def test_forged_void_bitmap_is_detected(self, pieces: Pieces, genesis: Genesis) -> None:
        def change(block: ArchivedBlock) -> ArchivedBlock:
            items = decode(block.body, list[BodyItem])
            return msgspec.structs.replace(block, body=encode([BodyItem(items[0].tx_id, b"\x7f"), *items[1:]]))

        assert refused(pieces.with_block(0, change).to_file(), genesis) == "height 4, field tx_root"

    def test_validly_signed_block_outside_the_final_chain_is_detected(self, pieces: Pieces, genesis: Genesis) -> None:
        """Sealed rightly, and never final: the history of the final block does not have it."""
        from ledger.block import block_id_of
        from tests.ledgerd.audit.chains import NODE_KEYS

        def change(block: ArchivedBlock) -> ArchivedBlock:
            sealed = decode(block.sealed, SealedHeader)
            header = msgspec.structs.replace(sealed.header, slot=sealed.header.slot + 1)
            key = next(key for key in NODE_KEYS.values() if key.key_id == header.producer_key_id)
            forged = SealedHeader(header, key.sign(block_id_of(header)), sealed.certificate)
            return msgspec.structs.replace(block, sealed=encode(forged))

        assert refused(pieces.with_block(3, change).to_file(), genesis) == "path"
        assert refused(pieces.with_block(0, change).to_file(), genesis) == "height 5, field parent_id"

    def test_forged_key_entry_is_detected(self, pieces: Pieces, genesis: Genesis) -> None:
        key = pieces.proof.keys[0]
        entry = msgspec.structs.replace(key.entry, member_id="delta")
        keys = [msgspec.structs.replace(key, entry=entry), *pieces.proof.keys[1:]]
        forged = replace(pieces, proof=msgspec.structs.replace(pieces.proof, keys=keys))
        assert refused(forged.to_file(), genesis).startswith("keys[0]")

    def test_omitted_key_is_detected(self, pieces: Pieces, genesis: Genesis) -> None:
        forged = replace(pieces, proof=msgspec.structs.replace(pieces.proof, keys=[]))
        assert refused(forged.to_file(), genesis) == "height 4, field signature"

    def test_incomplete_block_span_is_detected(self, pieces: Pieces, genesis: Genesis) -> None:
        span = msgspec.structs.replace(pieces.span, last_height=6)
        forged = replace(pieces, span=span, blocks=pieces.blocks[:3])
        assert refused(forged.to_file(), genesis) == "span"

    def test_span_with_the_wrong_heights_is_detected(self, pieces: Pieces, genesis: Genesis) -> None:
        span = msgspec.structs.replace(pieces.span, first_height=8, last_height=11)
        assert refused(replace(pieces, span=span).to_file(), genesis) == "height 8, field height"


def test_quick_check_detects_swapped_transactions(second: bytes, genesis: Genesis) -> None:
    report = verify_archive(opened(second), genesis, is_quick=True)
    assert report.records == verify_archive(opened(second), genesis).records
    pieces = Pieces.of(second)
    swapped = pieces.with_block(
        0, lambda block: msgspec.structs.replace(block, transactions=pieces.blocks[1].transactions)
    )
    with pytest.raises(InvalidProof):
        verify_archive(opened(swapped.to_file()), genesis, is_quick=True)
