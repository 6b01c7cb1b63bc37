"""Receipts: each proves one record offline, with only the genesis file.

Hashes lead from the record to its transaction, its block and a later final block. The voting sets, followed from
genesis on, show that a quorum made that block final. The submitter's signature is checked with the member's key in the
final block's state. The producer's signature is not needed: the quorum would not have voted without it.

Source: docs/spec/protocol.md, "Receipt".
"""

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any

from msgspec import UNSET, structs

from consensus.rows import read_block, read_final_id
from ledger import merkle
from ledger.block import Block, is_void
from ledger.cdr import CallRecord, read_record
from ledger.codec import decode, encode
from ledger.commitment import PrivateField
from ledger.errors import StoreDamaged, StoreError
from ledger.genesis import Genesis, chain_id_of
from ledger.readable_json import to_readable
from ledger.state.transition import block_time_ms
from ledger.state_entries import KeyEntry, KeyStatus
from ledger.storage.store import KeySpace, Store
from ledger.transaction import Kind, Transaction
from ledgerd.audit.proofs.final_block import FinalBlock, ProofReader
from ledgerd.audit.proofs.voting_sets import genesis_voting_set
from ledgerd.audit.receipts.receipt_file import (
    VERSION,
    convert_receipt_errors,
    pack,
    pack_bytes,
    pack_final_proof,
    pack_path,
    read_member_and_record,
)
from ledgerd.audit.receipts.revealed_fields import RevealedField, private_field_of, revealed_to_json
from ledgerd.client.genesis import Genesis as TrustedGenesis
from ledgerd.client.genesis import Producer
from ledgerd.client.receipt import check_receipt
from ledgerd.client.receipt_file import EnvelopePart, KeyPart, read_file, write_file


@dataclass(frozen=True, slots=True)
class ReceiptFacts:
    """The facts that a valid receipt proves.

    Attributes:
        void: the record is a duplicate, because its call and leg were recorded before.
        block_ms: time of the record's block.
        final_height: height of the same or a later block that a quorum made final, and with it all blocks before.
        set_id: number of the voting set that made that block final.
        revealed: the private fields that the receipt shows.
        keys: the key that signed the record's transaction, and further keys that the receipt proves.
    """

    chain_id: bytes
    record: CallRecord
    member_id: str
    tx_id: bytes
    index: int
    void: bool
    height: int
    block_id: bytes
    block_ms: int
    final_height: int
    set_id: int
    revealed: tuple[PrivateField, ...] = ()
    keys: tuple[KeyEntry, ...] = ()

    def sentence(self) -> str:
        """Return the verdict as one line."""
        counts = "void: this call leg was already recorded" if self.void else "it counts"
        time = datetime.fromtimestamp(self.block_ms // 1000, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
        return (
            f"OK: record {self.index} of transaction {self.tx_id.hex()} by {self.member_id} is in block {self.height} "
            f"({self.block_id.hex()}) dated {time}, proven final at height {self.final_height} by "
            f"voting set {self.set_id}; {counts}"
        )

    def call(self) -> str:
        """Return the facts of the call that matter for a bill as one line."""
        record = self.record
        setup = datetime.fromtimestamp(record.setup_ms // 1000, UTC).strftime("%Y-%m-%d %H:%M:%S")
        # Some chains have records of calls that end before their answer.
        talk_ms = max(0, record.end_ms - record.answer_ms) if record.answer_ms else 0
        talk = f"duration {talk_ms // 1000}.{talk_ms % 1000:03} s" if record.answer_ms else "not answered"
        return (
            f"the call: {record.leg.name.lower()} leg, set up {setup}.{record.setup_ms % 1000:03} UTC, {talk}, "
            f"SIP {record.sip_code}"
        )

    def to_json(self) -> dict[str, Any]:
        """Return the verdict as JSON; private fields are in hex, because they may not be text."""
        return {name: to_readable(getattr(self, name)) for name in self.__slots__}


def make_receipt(
    store: Store,
    genesis: Genesis,
    tx_id: bytes,
    index: int,
    *,
    reader: ProofReader | None = None,
    revealed: Sequence[RevealedField] = (),
    key_ids: Sequence[bytes] = (),
) -> bytes:
    """Return the receipt of record ``index`` of a final transaction.

    reader: for this store; if it is reused, the chain's history is read only once. revealed: private fields to show.
    key_ids: further keys to prove; those that the chain does not have are left out.
    Raises StoreError if the transaction is not final here or has no such record.
    """
    reader = reader or ProofReader(store, genesis)
    block, position = _find_transaction(store, tx_id)
    view = reader.final_block()
    raw = store.body(tx_id)
    if raw is None or view is None:
        raise StoreDamaged("the transaction is missing", where=tx_id.hex())
    transaction = decode(raw, Transaction)
    _check_has_record(transaction, tx_id, index)
    fields = receipt_fields(
        reader=reader, view=view, genesis=genesis, block=block, position=position, transaction=transaction, index=index
    )
    other_keys = [key for key_id in key_ids if (key := _proven_key(view, key_id)) is not None]
    if other_keys:
        fields["other_keys"] = other_keys
    return write_file(fields, [revealed_to_json(field) for field in revealed])


def receipt_fields(
    reader: ProofReader,
    view: FinalBlock,
    genesis: Genesis,
    block: Block,
    position: int,
    transaction: Transaction,
    index: int,
) -> dict[str, Any]:
    """Return the fields of the receipt of record ``index`` of a transaction, in the order of the file.

    position: of the transaction in ``block``.
    """
    header = block.sealed.header
    item = block.body[position]
    envelope = transaction.envelope
    final = view.voting_proof()
    is_final_block = header == view.header
    key = _proven_key(view, envelope.key_id)
    if key is None:
        raise StoreDamaged("the submitter's key is missing", where=envelope.key_id.hex())
    del key["member_id"]
    return {
        "version": VERSION,
        "personal_data": 0,
        "chain_id": chain_id_of(genesis).hex(),
        "tx_id": item.tx_id.hex(),
        "index": index,
        "void": int(is_void(item.void_bitmap, index)),
        "height": header.height,
        "block_ms": block_time_ms(genesis, header.slot),
        "record": to_readable(read_record(transaction.items[index])),
        "envelope": {name: to_readable(getattr(envelope, name)) for name in EnvelopePart.__struct_fields__},
        "signature": transaction.signature.hex(),
        "key": key,
        "item_path": _inclusion_path(transaction.items, index),
        "tx_index": position,
        "tx_path": _inclusion_path([encode(body_item) for body_item in block.body], position),
        "void_bitmap": pack_bytes(item.void_bitmap),
        "header": None if is_final_block else pack(header),
        "history_path": pack_path([] if is_final_block else reader.history.path(header.height, view.header.height)),
        "set_changes": [pack_final_proof(change) for change in reader.set_changes(count=final.voting.set_id)],
        "final": pack_final_proof(final),
    }


def _check_has_record(transaction: Transaction, tx_id: bytes, index: int) -> None:
    kind = transaction.envelope.kind
    if kind is not Kind.RECORDS:
        raise StoreError("a governance transaction has no records", where=tx_id.hex(), actual=kind.name)
    if not 0 <= index < len(transaction.items):
        raise StoreError(
            "the transaction has no such record",
            where=tx_id.hex(),
            expected=f"0 to {len(transaction.items) - 1}",
            actual=index,
        )


def _proven_key(view: FinalBlock, key_id: bytes) -> dict[str, Any] | None:
    """Return a key with the proof that the final block's state contains it; None if it does not."""
    entry = view.entry(KeyEntry, "key", key_id)
    return None if entry is None else {**to_readable(entry), "path": pack_path(view.siblings("key", key_id))}


def _inclusion_path(items: Sequence[bytes], index: int) -> str:
    return pack_path(merkle.inclusion_proof([merkle.leaf_hash(item) for item in items], index))


def _find_transaction(store: Store, tx_id: bytes) -> tuple[Block, int]:
    """Return the final block with a transaction, and the transaction's position in it."""
    row = store.get(KeySpace.LOCATION.value + tx_id)
    if row is None:
        raise StoreError("the transaction is not final on this node", where=tx_id.hex(), hint="Retry in a few seconds")
    block = _read_block_at(store, int.from_bytes(row))
    for position, item in enumerate(block.body):
        if item.tx_id == tx_id:
            return block, position
    raise StoreDamaged(
        "the transaction index refers to a block that does not contain the transaction", where=tx_id.hex()
    )


def _read_block_at(store: Store, height: int) -> Block:
    block_id = read_final_id(store, height)
    block = None if block_id is None else read_block(store, block_id)
    if block is None:
        raise StoreDamaged("a final block is missing", where=f"height {height}")
    return block


def verify_receipt(data: bytes, genesis: Genesis) -> ReceiptFacts:
    """Verify a receipt; return the facts that it proves. Raises InvalidProof, whose ``where`` names the failed step."""
    producers = [Producer(*structs.astuple(producer)) for producer in genesis_voting_set(genesis).producers]
    trusted = TrustedGenesis(
        chain_id_of(genesis), genesis.genesis_time_ms, genesis.parameters.slot_ms, tuple(producers)
    )
    member_id, record = read_member_and_record(data)
    with convert_receipt_errors():
        proven = check_receipt(data, trusted)
        file, revealed = read_file(data)
    further_keys = () if file.other_keys is UNSET else file.other_keys
    return ReceiptFacts(
        chain_id=trusted.chain_id,
        record=record,
        member_id=member_id,
        tx_id=bytes.fromhex(file.tx_id),
        index=file.index,
        void=bool(file.void),
        height=file.height,
        block_id=bytes.fromhex(proven.block_id),
        block_ms=file.block_ms,
        final_height=proven.final_height,
        set_id=proven.set_id,
        revealed=tuple(map(private_field_of, revealed or ())),
        keys=(_key_entry(member_id, file.key), *(_key_entry(key.member_id, key) for key in further_keys)),
    )


def _key_entry(member_id: str, key: KeyPart) -> KeyEntry:
    return KeyEntry(member_id, bytes.fromhex(key.public_key), key.roles, KeyStatus[key.standing.upper()])
