"""Verifies receipts with only the genesis file.

Source: docs/spec/protocol.md, "Receipt", in the order of its steps.
"""

import os
from dataclasses import dataclass, field
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Final, NamedTuple

from ledgerd.client.call_record import CallRecord
from ledgerd.client.encoding import encode, hash_of, is_signature_valid, key_id_of, root_by_path, state_root
from ledgerd.client.errors import InvalidReceipt
from ledgerd.client.genesis import Genesis, Producer, Source, read_genesis, read_source
from ledgerd.client.json_structs import protocol_values
from ledgerd.client.receipt_file import (
    FinalProof,
    Header,
    KeyPart,
    ReceiptFile,
    SignedPart,
    check_revealed,
    read_file,
    unpack,
    unpack_bytes,
    unpack_path,
)

SUBMIT: Final = 2
"""The role of keys that may sign transactions with records."""
RECORDS: Final = 1
"""The kind of transactions that contain records."""


@dataclass(frozen=True, slots=True)
class Receipt:
    """A verified proof that a record is in a final block.

    Attributes:
        counts: False if the record is a duplicate, i.e. its carrier had already recorded the same call and leg.
        height, block_id, block_ms: The height, ID and time of the block that contains the record.
        final_height: The height of the block whose finality the receipt proves: the record's block or a later one.
        set_id: The number of the voting set that finalised that block, starting at 0.
        revealed: The private fields that the receipt discloses, by name. Non-text values are bytes.
        data: The contents of the receipt file.
    """

    record: CallRecord
    member_id: str
    tx_id: str
    index: int
    counts: bool
    height: int
    block_id: str
    block_ms: int
    final_height: int
    set_id: int
    revealed: dict[str, str | bytes]
    data: bytes = field(repr=False)

    def save(self, path: str | os.PathLike[str]) -> None:
        """Write the receipt to a file, which only its owner can read if it reveals private fields.

        To verify the file, run ``ledger-verify receipt FILE --genesis GENESIS``.
        """
        if self.revealed:
            Path(path).touch(0o600)
            # An existing file would keep its mode.
            Path(path).chmod(0o600)
        Path(path).write_bytes(self.data)

    def __str__(self) -> str:
        time = datetime.fromtimestamp(self.block_ms // 1000, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
        counts = "it counts" if self.counts else "void: this call leg was already recorded"
        return (
            f"record {self.index} of transaction {self.tx_id} by {self.member_id} is in block {self.height} "
            f"dated {time}, proven final at height {self.final_height}; {counts}"
        )


class _VotingSet(NamedTuple):
    set_id: int
    producers: tuple[Producer, ...]


def check_receipt(receipt: Source, genesis: Source | Genesis) -> Receipt:
    """Verify a receipt without contacting a node.

    Args:
        receipt: The receipt file, as a path or its contents.
        genesis: The chain's genesis file, as a path or its contents.

    Returns:
        The verified receipt.

    Raises:
        InvalidReceipt: Verification failed; ``where`` names the step.
        WrongArgument: A file is unreadable.
    """
    data = read_source(receipt, "receipt")
    trusted = genesis if isinstance(genesis, Genesis) else read_genesis(genesis)
    file, revealed = read_file(data)
    if file.chain_id != trusted.chain_id.hex():
        what = "the receipt and the genesis file belong to different chains"
        raise InvalidReceipt(what, where="chain_id", expected=trusted.chain_id, actual=file.chain_id)
    _check_transaction(file, trusted.chain_id)
    final = unpack(file.final, FinalProof, "final")
    header = final.header if file.header is None else unpack(file.header, Header, "header")
    _check_block(file, header, trusted)
    _check_key(file, final.header.state_root)
    block_id = hash_of("header", header)
    if file.header is None:
        _check_equal("history_path", file.history_path, "")
    else:
        leaf = file.height, final.header.height
        _check_path("history_path", block_id, leaf, file.history_path, final.header.history_root)
    voters = _check_final(file, final, trusted)
    return Receipt(
        record=file.record,
        member_id=file.envelope.member_id,
        tx_id=file.tx_id,
        index=file.index,
        counts=not file.void,
        height=file.height,
        block_id=block_id.hex(),
        block_ms=file.block_ms,
        final_height=final.header.height,
        set_id=voters.set_id,
        revealed={} if revealed is None else check_revealed(revealed, bytes.fromhex(file.record.party_commitment)),
        data=data,
    )


def _check_transaction(file: ReceiptFile, chain_id: bytes) -> None:
    """Check that the receipt's record is part of its transaction."""
    part = file.envelope
    items_root = bytes.fromhex(part.items_root)
    _check_path(
        "item_path", encode(protocol_values(file.record)), (file.index, part.item_count), file.item_path, items_root
    )
    key_id = key_id_of(bytes.fromhex(file.key.public_key))
    signed = [
        1,
        chain_id,
        RECORDS,
        part.member_id,
        key_id,
        part.created_ms,
        part.expires_ms,
        part.item_count,
        items_root,
    ]
    _check_equal("tx_id", file.tx_id, hash_of("tx", signed).hex())


def _check_block(file: ReceiptFile, header: Header, genesis: Genesis) -> None:
    """Check that the transaction is in the block, and that the receipt's fields agree with both."""
    bitmap = unpack_bytes(file.void_bitmap, "void_bitmap")
    item = encode([bytes.fromhex(file.tx_id), bitmap])
    _check_path("tx_path", item, (file.tx_index, header.tx_count), file.tx_path, header.tx_root)
    if len(bitmap) not in {0, (file.envelope.item_count + 7) // 8}:
        raise InvalidReceipt("the length does not match the transaction", where="void_bitmap")
    _check_equal("void", file.void, (int.from_bytes(bitmap, "little") >> file.index) & 1)
    _check_equal("header.chain_id", header.chain_id, genesis.chain_id)
    _check_equal("height", file.height, header.height)
    _check_equal("block_ms", file.block_ms, genesis.genesis_time_ms + header.slot * genesis.slot_ms)


def _check_key(file: ReceiptFile, root: bytes) -> None:
    """Check that the submitter's key is in the chain's state, has the role to submit, and signed the transaction."""
    key = file.key
    public_key = bytes.fromhex(file.key.public_key)
    if not key.roles & SUBMIT:
        raise InvalidReceipt("the key does not have the submit role", where="key.roles", actual=key.roles)
    _check_entry(key, file.envelope.member_id, root, "key.path")
    for number, other in enumerate(file.other_keys or ()):
        _check_entry(other, other.member_id, root, f"other_keys[{number}].path")
    if not is_signature_valid(public_key, bytes.fromhex(file.tx_id), bytes.fromhex(file.signature)):
        raise InvalidReceipt("invalid submitter signature", where="signature")


def _check_entry(key: KeyPart, member_id: str, root: bytes, where: str) -> None:
    """Check that a key in the receipt belongs to the member, by its proof under the chain's state root."""
    public_key, roles, standing, *_ = protocol_values(key)
    entry = [member_id, public_key, roles, standing]
    if state_root(["key", key_id_of(public_key)], entry, unpack_path(key.path, where)) != root:
        raise InvalidReceipt("the proof does not match the final block's state root", where=where)


def _check_final(file: ReceiptFile, final: FinalProof, genesis: Genesis) -> _VotingSet:
    """Verify that the block in ``final`` is final; return the voting set whose votes show it.

    The proofs of all changes since genesis show that this voting set was entitled to vote.
    """
    voting_set = _VotingSet(0, genesis.producers)
    for number, packed in enumerate(file.set_changes):
        where = f"set_changes[{number}]"
        next_set = _check_final_proof(unpack(packed, FinalProof, where), voting_set, genesis.chain_id, where)
        if next_set is None:
            raise InvalidReceipt("the proof does not show a voting set change", where=f"{where}.pending")
        voting_set = next_set
    _check_final_proof(final, voting_set, genesis.chain_id, "final")
    return voting_set


def _check_final_proof(proof: FinalProof, voting_set: _VotingSet, chain_id: bytes, where: str) -> _VotingSet | None:
    """Check that ``voting_set`` made a block final; return the next voting set if a change is pending."""
    header = proof.header
    pending = None
    next_set = None
    _check_equal(f"{where}.header.chain_id", header.chain_id, chain_id)
    if proof.pending is not None:
        next_set = _VotingSet(
            voting_set.set_id + 1,
            tuple(
                Producer(key.member_id, key_id_of(key.public_key), key.public_key) for key in proof.pending.producers
            ),
        )
        pending = [proof.pending.height, next_set.producers]
    if state_root(["voting"], [*voting_set, pending], proof.siblings) != header.state_root:
        raise InvalidReceipt("the voting set does not match this block's state", where=f"{where}.siblings")
    link = [chain_id, header.height, hash_of("header", header), header.height + 1, proof.t_id]
    signing = [voting_set] if next_set is None else [voting_set, next_set]
    if len(proof.parts) != len(signing):
        raise InvalidReceipt("signed by the wrong voting sets", where=f"{where}.certificate.parts")
    for part, signing_set in zip(proof.parts, signing, strict=True):
        _check_quorum(part, signing_set.producers, hash_of("vote", link), f"{where}.certificate.parts")
    return next_set


def _check_quorum(part: SignedPart, producers: tuple[Producer, ...], digest: bytes, where: str) -> None:
    """Check that exactly a quorum of ``producers`` has signed ``digest``: the smallest number above two thirds."""
    bits = int.from_bytes(part.signers, "little")
    count = len(producers)
    signers = [producer for rank, producer in enumerate(producers) if (bits >> rank) & 1]
    if len(part.signers) != (count + 7) // 8 or bits >> count:
        raise InvalidReceipt("the bitmap does not match the voting set", where=f"{where}.signers")
    if len(signers) != 2 * count // 3 + 1 or len(part.signatures) != len(signers):
        raise InvalidReceipt("must have exactly a quorum of signers, each with a signature", where=f"{where}.signers")
    for producer, signature in zip(signers, part.signatures, strict=True):
        if not is_signature_valid(producer.public_key, digest, signature):
            raise InvalidReceipt(f"invalid signature for {producer.member_id}", where=f"{where}.signatures")


def _check_path(where: str, data: bytes, leaf: tuple[int, int], text: str, root: bytes) -> None:
    """Check by the inclusion proof ``text`` that ``data`` is in the Merkle tree with this root.

    leaf: the position of ``data`` in the tree, and the tree's number of leaves.
    """
    path = unpack_path(text, where)
    if leaf[0] >= leaf[1]:
        raise InvalidReceipt("leaf index out of range", where=f"{where}.index")
    actual = root_by_path(data, *leaf, path)
    if actual is None:
        raise InvalidReceipt("the proof has the wrong length", where=where)
    _check_equal(f"{where}.root", actual, root)


def _check_equal(where: str, actual: Any, expected: Any) -> None:
    if actual != expected:
        raise InvalidReceipt(
            "the value is inconsistent with the rest of the receipt", where=where, expected=expected, actual=actual
        )
