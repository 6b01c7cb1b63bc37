"""Second, independent implementation of the audit: receipts.

Source: docs/spec/protocol.md, "Receipt", in the order of its steps.
"""

from base64 import b64decode, b64encode
from datetime import UTC, datetime
from typing import Any, NamedTuple

from ledgerd.audit.reference.hashes import is_signature_valid, key_id_of, root_by_path, tagged_hash
from ledgerd.audit.reference.state import SUBMIT, initial_state, parse_json, read_genesis, root_by_siblings
from ledgerd.audit.reference.structs import (
    BODY_ITEM,
    CERTIFICATE,
    CERTIFICATE_PART,
    ENVELOPE,
    FINAL_PROOF,
    HEADER,
    KEY_ENTRY,
    OTHER_KEYS,
    PENDING_SET,
    PRIVATE_FIELD,
    PRODUCER,
    RECEIPT,
    VOTING_ENTRY,
    VOTING_PROOF,
)
from ledgerd.audit.reference.votes import VotingSet, check_voting_proof, put_first_seats, required_voting_sets
from ledgerd.audit.reference.wire import Refused, decode, encode, expect, within

RECEIPT_BYTES_MAX = 16 << 20
PRIVATE_FIELDS = ("caller", "callee", "call_id", "from_tag", "to_tag", "addresses", "raw")


class ProvenFacts(NamedTuple):
    """The facts that a valid receipt proves."""

    receipt: Any
    block_id: bytes
    final_height: int
    set_id: int
    shown: list[Any]
    """The revealed private fields."""

    def sentence(self) -> str:
        """Return the facts as one line of text."""
        receipt = self.receipt
        time = datetime.fromtimestamp(receipt.block_ms // 1000, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
        counts = "void: this call leg was already recorded" if receipt.void else "it counts"
        return (
            f"OK: record {receipt.index} of transaction {receipt.tx_id.hex()} by {receipt.envelope.member_id} is in "
            f"block {receipt.height} ({self.block_id.hex()}) dated {time}, proven final at height "
            f"{self.final_height} by voting set {self.set_id}; {counts}"
        )


def verify_receipt_facts(data: bytes, genesis_json: bytes) -> ProvenFacts:
    """Verify a receipt, and return the facts that it proves.

    Raises Refused, whose ``where`` names the step; Unusable for an invalid genesis.
    """
    genesis = read_genesis(genesis_json)
    chain_id = tagged_hash("genesis", genesis)
    receipt, revealed, other_keys = read_receipt(data)
    expect("chain_id", receipt.chain_id, chain_id)
    part = receipt.envelope
    key = receipt.key
    check_path(
        "item_path", encode(receipt.record), (receipt.index, part.item_count), receipt.item_path, part.items_root
    )
    key_id = key_id_of(key.public_key)
    envelope = ENVELOPE(
        1, chain_id, 1, part.member_id, key_id, part.created_ms, part.expires_ms, part.item_count, part.items_root
    )
    expect("tx_id", receipt.tx_id, tagged_hash("tx", envelope))
    final = unpack("final", receipt.final, FINAL_PROOF)
    header = final.header if receipt.header is None else unpack("header", receipt.header, HEADER)
    check_block(receipt, header, chain_id)
    expect("block_ms", receipt.block_ms, genesis.genesis_time_ms + header.slot * genesis.parameters.slot_ms)
    check_key(receipt, final.header.state_root)
    for number, other in enumerate(other_keys):
        check_key_in_state(f"other_keys[{number}].path", other.path, KEY_ENTRY(*other[:4]), final.header.state_root)
    block_id = tagged_hash("header", header)
    if receipt.header is None:
        expect("history_path", receipt.history_path, "")
    else:
        leaf = receipt.height, final.header.height
        check_path("history_path", block_id, leaf, receipt.history_path, final.header.history_root)
    state = initial_state(genesis)
    put_first_seats(state, chain_id)
    trusted: VotingSet = required_voting_sets(state.entries["voting",])[0]
    for number, packed in enumerate(receipt.set_changes):
        where = f"set_changes[{number}]"
        next_set = check_final_proof(where, unpack(where, packed, FINAL_PROOF), trusted, chain_id)
        if next_set is None:
            raise Refused(f"{where}.pending", "the proof does not show a voting set change")
        trusted = next_set
    check_final_proof("final", final, trusted, chain_id)
    shown = [] if revealed is None else check_revealed(revealed, receipt.record.party_commitment)
    return ProvenFacts(receipt, block_id, final.header.height, trusted[0], shown)


def read_receipt(data: bytes) -> tuple[Any, Any, list[Any]]:
    """Return three parts of a receipt: its required fields, the field ``revealed`` or None, and ``other_keys``."""
    if len(data) > RECEIPT_BYTES_MAX:
        raise Refused("receipt", "too large")
    try:
        document = parse_json(data)
    except ValueError as error:
        raise Refused("receipt", f"invalid JSON: {error}") from None
    revealed = None
    if isinstance(document, dict) and "revealed" in document:
        revealed = document.pop("revealed")
        if revealed is None:
            raise Refused("revealed", "must be an array")
    other_keys: list[Any] = []
    if isinstance(document, dict) and "other_keys" in document:
        with within("other_keys"):
            other_keys = decode(encode(OTHER_KEYS.from_json(document.pop("other_keys"))), OTHER_KEYS)
    try:
        receipt = decode(encode(RECEIPT.from_json(document)), RECEIPT)
    except Refused as error:
        raise error if error.where else Refused("receipt", error.what) from None
    expect("personal_data", receipt.personal_data, int(revealed is not None))
    return receipt, revealed, other_keys


def check_block(receipt: Any, header: Any, chain_id: bytes) -> None:
    """Check that the transaction is in the block, and that the receipt's data on both is right."""
    bitmap = unpack_bytes("void_bitmap", receipt.void_bitmap)
    item = encode(BODY_ITEM(receipt.tx_id, bitmap))
    check_path("tx_path", item, (receipt.tx_index, header.tx_count), receipt.tx_path, header.tx_root)
    if len(bitmap) not in {0, (receipt.envelope.item_count + 7) // 8}:
        raise Refused("void_bitmap", "the length does not match the transaction")
    expect("void", receipt.void, (int.from_bytes(bitmap, "little") >> receipt.index) & 1)
    expect("header.chain_id", header.chain_id, chain_id)
    expect("height", receipt.height, header.height)


def check_key(receipt: Any, state_root: bytes) -> None:
    """Check that the submitter's key is in the chain's state, has the role to submit, and signed the transaction."""
    key = receipt.key
    member_id = receipt.envelope.member_id
    if not key.roles & SUBMIT:
        raise Refused("key.roles", "the key does not have the submit role")
    check_key_in_state("key.path", key.path, KEY_ENTRY(member_id, key.public_key, key.roles, key.standing), state_root)
    if not is_signature_valid(key.public_key, receipt.tx_id, receipt.signature):
        raise Refused("signature", "invalid signature")


def check_key_in_state(place: str, path: str, entry: Any, state_root: bytes) -> None:
    """Check that a key is in the state with the root ``state_root``; ``path``: the hashes that prove it."""
    if root_by_siblings(("key", key_id_of(entry.public_key)), entry, unpack_path(place, path)) != state_root:
        raise Refused(place, "the proof does not match the final block's state root")


def check_final_proof(place: str, proof: Any, trusted: VotingSet, chain_id: bytes) -> VotingSet | None:
    """Check that the voting set ``trusted`` made a block final. Raises Refused.

    Returns the next voting set if a change is pending, else None.
    """
    header = proof.header
    pending = None
    set_id, producers = trusted
    if proof.pending:
        next_producers = [
            PRODUCER(named.member_id, key_id_of(named.public_key), named.public_key) for named in proof.pending[1]
        ]
        pending = PENDING_SET(proof.pending.height, next_producers)
    parts = [CERTIFICATE_PART(set_id + number, *part) for number, part in enumerate(proof.parts)]
    certificate = CERTIFICATE(header.height, tagged_hash("header", header), header.height + 1, proof.t_id, parts)
    voting = VOTING_ENTRY(set_id, producers, pending)
    with within(place):
        return check_voting_proof(VOTING_PROOF(header, voting, proof.siblings, certificate), trusted, chain_id)


def check_revealed(revealed: Any, commitment: bytes) -> list[Any]:
    """Return the revealed private fields, after checking them with the record's commitment."""
    if not isinstance(revealed, list) or not revealed:
        raise Refused("revealed", "must be a non-empty array")
    shown: list[Any] = []
    for number, document in enumerate(revealed):
        with within(f"revealed[{number}]"):
            shown.append(check_revealed_field(document, commitment))
            positions = [PRIVATE_FIELDS.index(field.name) for field in shown]
            if positions != sorted(set(positions)):
                raise Refused("name", "the revealed fields are duplicated or out of order")
    return shown


def check_revealed_field(document: Any, commitment: bytes) -> Any:
    """Check one revealed private field and return it."""
    kind = "value_hex" if isinstance(document, dict) and "value_hex" in document else "value"
    if not isinstance(document, dict):
        raise Refused("", "must be an object")
    for name in sorted(document.keys() ^ {"name", "salt", "path", kind}):
        raise Refused(ascii(name)[1:-1][:100] or "''", "unknown field" if name in document else "missing field")
    fields = {name: document[name] for name in ("name", "salt")}
    try:
        fields["value"] = document[kind].encode().hex() if kind == "value" else document[kind]
    except AttributeError, UnicodeEncodeError:
        raise Refused("value", "invalid string") from None
    try:
        field = decode(encode(PRIVATE_FIELD.from_json(fields)), PRIVATE_FIELD)
    except Refused as error:
        raise Refused(kind, error.what) if error.where == "value" else error from None
    if kind == "value_hex" and field.value.decode("utf-8", "replace").encode() == field.value:
        raise Refused("value_hex", "text must be given in the value field")
    if not isinstance(document["path"], str):
        raise Refused("path", "invalid base64")
    index = PRIVATE_FIELDS.index(field.name)
    path = unpack_path("path", document["path"])
    if len(path) > 3:
        raise Refused("path", "the proof is too long: expected at most 3 hashes")
    if root_by_path(tagged_hash("private", field), index, len(PRIVATE_FIELDS), path) != commitment:
        raise Refused("", "the proof does not match the record's party_commitment")
    return field


# -- base64 --------------------------------------------------------------------------------------------------------


def unpack_bytes(place: str, text: str) -> bytes:
    """Return the bytes that a receipt has as base64. Raises Refused, naming the field ``place``."""
    try:
        data = b64decode(text, validate=True)
    except ValueError:
        data = b""
    if b64encode(data).decode() != text:
        raise Refused(place, "invalid base64 or padding")
    return data


def unpack(place: str, text: str, kind: Any) -> Any:
    """Return the value of type ``kind`` that a receipt has as base64 of MessagePack. Raises Refused."""
    return decode(unpack_bytes(place, text), kind, place)


def unpack_path(place: str, text: str) -> list[bytes]:
    """Return the hashes of a Merkle proof, which a receipt has as one base64 text. Raises Refused."""
    data = unpack_bytes(place, text)
    if len(data) % 32:
        raise Refused(place, "the length must be a multiple of 32 bytes")
    return [data[start : start + 32] for start in range(0, len(data), 32)]


def check_path(place: str, data: bytes, leaf: tuple[int, int], text: str, root: bytes) -> None:
    """Check by the inclusion proof ``text`` that ``data`` is in the Merkle tree with this root.

    leaf: the position of ``data`` in the tree, and the tree's number of leaves.
    """
    path = unpack_path(place, text)
    if leaf[0] >= leaf[1]:
        raise Refused(f"{place}.index", "leaf index out of range")
    found_root = root_by_path(data, *leaf, path)
    if found_root is None:
        raise Refused(place, "the proof has the wrong length")
    expect(f"{place}.root", found_root, root)
