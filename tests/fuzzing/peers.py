"""Fuzz targets for peer input: frames, their encrypted payloads, blocks and transactions."""

import json
from collections.abc import Sequence
from functools import cache, partial
from pathlib import Path
from random import Random
from typing import Any, Final, cast

from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from consensus.snapshot import SnapshotReceiver
from consensus.snapshot_reader import FinalBlock, Part, read_final_block, read_part
from ledger.block import BodyItems, Certificate, SealedHeader
from ledger.codec import decode, encode
from ledger.errors import BadSignature, EncodingError, FieldError, InvalidProof, LedgerError, PeerError
from ledger.genesis import Genesis
from ledger.rules.ruleset import RuleSet
from ledger.rules.written_rule_compiler import parse_rule
from ledger.state.protocol_versions import payload_type
from ledger.state.validation import check_transaction
from ledger.storage.store import MemoryStore
from ledger.transaction import Kind, Transaction
from ledgerd.audit.reference import structs, wire
from ledgerd.call_verification.message_encryption import NONCE_BYTES, MessageDecryptor, UndecryptableError
from ledgerd.call_verification.messages import decode_call_message, encode_call_message
from ledgerd.call_verification.registrations import Registration
from ledgerd.call_verification.service.direct_connections import DirectConnection, DirectConnections
from ledgerd.carrier.settlement.messages import encrypted_messages as letters
from ledgerd.governance.rule_translation import translate_rule
from ledgerd.governance.rule_words import rule_consequences, rule_text
from p2p.call_messages import Sealed
from p2p.handshake import Side
from p2p.messages import TYPE_BYTES, Row, SnapshotPart, decode_message, encode_message
from tests.fuzzing.target import Target
from tests.ledger.ledger_samples import CHAIN_ID, GENESIS, STATE
from tests.ledger.record_samples import good_record
from tests.ledger.rules.kit import IN_PYTHON, RULES, sign_items
from tests.ledgerd.call_verification.kit import MESSAGES, NOW_MS, OWN, Book, registration
from tests.ledgerd.carrier.settlement.messages.kit import OFFERED, SALT
from tests.p2p.kit import side
from tests.p2p.message_vectors import example_block, example_messages
from tests.p2p.snapshot_kit import GENESIS as SNAPSHOT_GENESIS
from tests.p2p.snapshot_kit import governed_rows, store_of

KEY: Final = bytes(32)
VECTORS: Final = Path(__file__).parents[1] / "vectors"
GOVERNING: Final = ("governance", "agreements", "numbers", "disputes", "erasures", "decisions")


def frames() -> list[bytes]:
    """Return a frame of each kind."""
    return [encode_message(message) for message in example_messages()]


def check_frame(data: bytes) -> None:
    """Read a frame of a peer that has proven who it is."""
    assert encode_message(decode_message(data)) == data


def check_handshake(data: bytes) -> None:
    """Read the first frame of somebody who has proven nothing yet, and a second one."""
    handshake = side(Side.ACCEPTOR)
    handshake.receive(data)
    handshake.receive(data)


def hellos() -> list[bytes]:
    """Return what a handshake begins with."""
    return [side(Side.DIALLER).start(), *frames()[:4]]


def check_call_message(data: bytes) -> None:
    """Read a message about a call, as it is once it was decrypted."""
    assert encode_call_message(decode_call_message(data)) == data


class Silence:
    """The transport of a connection on which nothing is sent."""

    def __init__(self) -> None:
        self.is_ended = False

    def get_write_buffer_size(self) -> int:
        return 0

    def write(self, _data: bytes) -> None:
        """Send nothing."""

    def abort(self) -> None:
        self.is_ended = True


def received(*parts: bytes) -> tuple[list[Sealed], bool]:
    """Return the messages that another node's process for calls sent in some parts, and whether it was sent away."""
    found: list[Sealed] = []
    lines = DirectConnections(lambda _peer: None, lambda _message: KEY, lambda _peer, message: found.append(message))
    lines.peer_up(KEY, "192.0.2.1")
    line, transport = DirectConnection(lines, KEY), Silence()
    line.transport = cast("Any", transport)
    for part in parts:
        line.data_received(part)
    return found, transport.is_ended


def check_call_line(data: bytes) -> None:
    """Read such messages at once, and cut in two."""
    assert received(data) == received(data[: len(data) // 2], data[len(data) // 2 :])


def call_lines() -> list[bytes]:
    """Return two messages, each behind its length."""
    frame = next(frame for frame in frames() if frame[0] == TYPE_BYTES[Sealed])
    return [2 * (len(frame).to_bytes(DirectConnection.length_bytes) + frame)]


def check_sealed_call(data: bytes) -> None:
    """Open a message that its sender padded in another way than is agreed."""
    cipher, number = AESGCM(KEY), len(data)
    MessageDecryptor(KEY).decrypt(number, cipher.encrypt(number.to_bytes(NONCE_BYTES), data, None), now_ms=0)


def check_letter(data: bytes) -> None:
    """Open a letter in which its sender has written anything."""
    cipher = AESGCM(letters._cipher_key(KEY))
    letters.decrypt_message(SALT + letters._key_hash(KEY) + cipher.encrypt(letters._NONCE, data, None), KEY)


def letter_texts() -> list[bytes]:
    """Return what is in a letter, with its length and without padding."""
    text = encode(OFFERED)
    return [len(text).to_bytes(letters.LENGTH_BYTES) + text]


def check_registration(data: bytes) -> None:
    """Take in where a user says to be, and look it up."""
    one, book = decode(data, Registration), Book()
    book.known.verified_carrier(one, "alfa", now_ms=NOW_MS)
    book.add(one)
    book.find()


def outcome(raw: bytes, rules: RuleSet) -> Any:
    """Return what a transaction comes to, or what is said against it."""
    try:
        return check_transaction(raw, chain_id=CHAIN_ID, key_of=STATE.keys.get, rules=rules)
    except LedgerError as error:
        return type(error), error.where, error.sentence()


def check_both_ways(data: bytes) -> None:
    """Check a transaction compiled and uncompiled: two nodes of one chain must agree."""
    assert outcome(data, RULES) == outcome(data, IN_PYTHON)


def transactions() -> list[bytes]:
    """Return transactions of one record and of several."""
    records = [encode(good_record(Random(seed))) for seed in range(12)]
    return [encode(sign_items(records[:1])), encode(sign_items(records))]


def check_record(item: bytes) -> None:
    """Check a transaction with a record that its sender signed, whatever it is."""
    if item:
        check_both_ways(encode(sign_items([item])))


def payloads() -> list[bytes]:
    """Return what members change by transactions, each behind the number of its kind."""
    steps = [step for name in GOVERNING for step in json.loads((VECTORS / f"{name}.json").read_text())["steps"]]
    return [bytes([Kind[step["kind"].upper()]]) + bytes.fromhex(step["item"]) for step in steps]


def check_payload(data: bytes) -> None:
    """Read such a change with both implementations."""
    if data and data[0] in structs.PAYLOADS:
        check_both_readers(payload_type(Kind(data[0])), structs.PAYLOADS[data[0]], data[1:])


def written_rules() -> list[bytes]:
    """Return rules as members write them."""
    texts = [rule["text"] for rule in json.loads((VECTORS / "written_rules.json").read_text())["rules"]]
    texts += ["answered and duration > 10s and (not has(mos) or mos < 3.6)", "2% < loss or energy >= 0.5 Wh"]
    return [text.encode() for text in texts]


def check_rule(data: bytes) -> None:
    """Read a rule that a member wrote, and say in words what it means."""
    text = translate_rule(data.decode("utf-8", "replace"))
    rule_text(parse_rule(text))
    rule_consequences(text, "flag")
    assert translate_rule(text) == text


def check_both_readers(kind: Any, other: wire.FieldType, data: bytes) -> None:
    """Read a struct with both implementations of the protocol: they must take the same."""
    try:
        value = encode(decode(data, kind))
    except EncodingError:
        value = None
    try:
        same = wire.encode(wire.decode(data, other))
    except wire.Refused:
        same = None
    assert value == same


@cache
def snapshot() -> tuple[FinalBlock, list[Part]]:
    """Return the snapshot of a chain, and its parts in the order in which they are asked for."""
    store = store_of(governed_rows(30))
    final = read_final_block(store)
    assert final is not None
    draft, parts = draft_of(final), []
    while draft.wanted is not None:
        parts.append(read_part(store, final.sealed.header, *draft.wanted, 1 << 20))
        draft.receive(parts[-1])
        draft.write()
    return final, parts


def draft_of(final: FinalBlock) -> SnapshotReceiver:
    """Return what a node begins with that joins a chain."""
    store = MemoryStore()
    return SnapshotReceiver(
        SNAPSHOT_GENESIS, store, final.proof, final.sealed, final.body, check_version=lambda *_: None
    )


def snapshot_parts() -> list[bytes]:
    """Return each part as it is sent, behind its number."""
    return [
        bytes([number]) + encode(SnapshotPart([Row(*row) for row in part.rows], part.left, int(part.is_last)))
        for number, part in enumerate(snapshot()[1])
    ]


def check_snapshot(data: bytes) -> None:
    """Take in the parts of a snapshot up to one that a peer made up."""
    final, parts = snapshot()
    if data and data[0] < len(parts):
        message = decode(data[1:], SnapshotPart)
        draft = draft_of(final)
        made_up = Part([(row.key, row.value) for row in message.rows], message.left, bool(message.is_last))
        for part in (*parts[: data[0]], made_up):
            draft.receive(part)
            draft.write()


BLOCK: Final = example_block()
STRUCTS: Final[dict[str, tuple[Any, wire.FieldType, Sequence[object]]]] = {
    "genesis": (Genesis, structs.GENESIS, [GENESIS]),
    "header": (SealedHeader, structs.SEALED_HEADER, [BLOCK.sealed]),
    "body": (BodyItems, structs.BODY, [BLOCK.body]),
    "certificate": (Certificate, structs.CERTIFICATE, [BLOCK.sealed.certificate]),
    "transaction": (Transaction, structs.TRANSACTION, [sign_items([encode(good_record(Random(1)))])]),
}

TARGETS: Final = (
    Target("frame", frames, check_frame, (EncodingError,)),
    Target("handshake", hellos, check_handshake, (PeerError,)),
    Target("call-message", lambda: list(map(encode_call_message, MESSAGES)), check_call_message, (EncodingError,)),
    Target("call-line", call_lines, check_call_line),
    Target("sealed-call", lambda: [bytes(8) + b"\0\1\7", bytes(128)], check_sealed_call, (UndecryptableError,)),
    Target("letter", letter_texts, check_letter, (letters.UnreadableMessage,)),
    Target(
        "registration",
        lambda: [encode(OWN), encode(registration())],
        check_registration,
        (EncodingError, BadSignature),
    ),
    Target("signed-transaction", transactions, check_both_ways),
    Target("record", lambda: [encode(good_record(Random(seed))) for seed in range(12)], check_record),
    Target("payload", payloads, check_payload),
    Target("snapshot", snapshot_parts, check_snapshot, (EncodingError, InvalidProof)),
    Target("written-rule", written_rules, check_rule, (FieldError,)),
    *(
        Target(f"struct-{name}", partial(list, map(encode, samples)), partial(check_both_readers, kind, other))
        for name, (kind, other, samples) in STRUCTS.items()
    ),
)
