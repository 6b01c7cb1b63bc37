"""The maker of the vectors of what nodes tell each other of calls; ``make-vectors`` runs it."""

from typing import Any, Final

from msgspec import convert
from msgspec.structs import replace

from ledger.codec import encode
from ledger.crypto import PrivateKey, hash_of
from ledger.readable_json import to_readable
from ledgerd.call_verification.call_keys import CallKeys
from ledgerd.call_verification.message_encryption import derive_key
from ledgerd.call_verification.messages import (
    CallAnnouncement,
    CallArrival,
    CallEnd,
    CallMessage,
    Verdict,
    encode_call_message,
)
from ledgerd.call_verification.registrations import make_certificate
from ledgerd.client.joint_call import CallSignature, JointCall, joint_call_text
from ledgerd.client.json_structs import protocol_values
from p2p.call_messages import Notice
from p2p.messages import encode_message
from p2p.notices import notice_digest
from tests.vector_makers.governance_vectors import CHAIN_ID
from tests.vector_makers.ledger_vectors import GENESIS_MS, NODE_KEYS, SUBMIT_KEY, secret_of

ONE, OTHER = (NODE_KEYS[name] for name in ("alba", "bora"))
SEEDS: Final = {ONE.key_id: b"calls alba", OTHER.key_id: b"calls bora"}
CALL_KEYS: Final = {key_id: PrivateKey.from_seed(seed) for key_id, seed in SEEDS.items()}
CALL: Final = bytes(range(16))


def make_sealed_calls() -> dict[str, Any]:
    nodes = {key.key_id: CallKeys(CHAIN_ID, lambda key=key: CALL_KEYS[key.key_id]) for key in (ONE, OTHER)}  # type: ignore[misc]
    cards = {key.key_id: nodes[key.key_id].renew(key, now_ms=GENESIS_MS) for key in (ONE, OTHER)}
    said: list[tuple[PrivateKey, PrivateKey, CallMessage | None]] = [
        (ONE, OTHER, None),
        (ONE, OTHER, CallAnnouncement(CALL, "442071838750", "4930901820", bytes(16), GENESIS_MS)),
        (OTHER, ONE, CallArrival(CALL, Verdict.ANNOUNCED, GENESIS_MS + 90)),
        (OTHER, ONE, CallEnd(CALL, GENESIS_MS + 5_000, GENESIS_MS + 65_000, 200)),
    ]
    shared = CALL_KEYS[ONE.key_id].exchange(CALL_KEYS[OTHER.key_id].public_key)
    messages = []
    for sender, addressee, message in said:
        content = b"" if message is None else encode_call_message(message)
        sealed = nodes[sender.key_id].encrypt(content, cards[addressee.key_id], now_ms=GENESIS_MS)
        ids = (sender.key_id, addressee.key_id)
        keys = (CALL_KEYS[sender.key_id].public_key, CALL_KEYS[addressee.key_id].public_key)
        messages.append(
            {
                "sender": sender.key_id.hex(),
                "addressee": addressee.key_id.hex(),
                "key": derive_key(shared, CHAIN_ID, ids, keys).hex(),
                "number": sealed.number,
                "sent_ms": GENESIS_MS,
                "content": content.hex(),
                "text": sealed.text.hex(),
                "frame": encode_message(sealed).hex(),
            }
        )
    bare = Notice(ONE.key_id, CALL, GENESIS_MS, GENESIS_MS + 3_600_000, b"published", bytes(64))
    return {
        "about": "What two nodes of a chain tell each other of calls. private: the scalar of a node's key for calls; "
        "public_key: its node key. The first message has no content: a sign of life.",
        "chain_id": CHAIN_ID.hex(),
        "cards": [
            {"private": secret_of(SEEDS[key_id]), "public_key": key.public_key.hex(), "card": encode(card).hex()}
            for (key_id, card), key in zip(cards.items(), (ONE, OTHER), strict=True)
        ],
        "shared": shared.hex(),
        "messages": messages,
        "notice": encode(replace(bare, signature=ONE.sign(notice_digest(CHAIN_ID, bare)))).hex(),
    }


def make_joint_calls() -> dict[str, Any]:
    """Return calls that both ends signed, and signatures that are refused."""
    numbers = {"caller": "442071838750", "callee": "4930901820"}
    keys = {side: PrivateKey.from_seed(f"user {side}".encode()) for side in numbers}
    until_ms = GENESIS_MS + 86_400_000
    certificates = {
        side: make_certificate(CHAIN_ID, digits, keys[side].public_key, key=SUBMIT_KEY, until_ms=until_ms)
        for side, digits in numbers.items()
    }
    measured = {"codec": "opus", "answer_ms": GENESIS_MS + 4_010, "end_ms": GENESIS_MS + 64_020, "packets_sent": 3_000}
    measured |= {"packets_received": 2_990, "packets_lost": 7, "jitter_us": 2_100, "rtt_us": None, "mos_milli": 4_200}
    first = {"id": CALL.hex(), **numbers, "setup_ms": GENESIS_MS, "answer_ms": GENESIS_MS + 4_000}
    first |= {"end_ms": GENESIS_MS + 64_000, "sip_code": 200, "released_by": "callee"}
    first |= {"caller_measured": measured, "callee_measured": None}
    other = first | {"answer_ms": 0, "sip_code": 487, "released_by": "caller", "caller_measured": None}

    def signed(call: dict[str, Any], side: str) -> dict[str, Any]:
        digest = hash_of("jointcall", [CHAIN_ID, protocol_values(convert(call, JointCall))])
        certificate = to_readable(certificates[side])
        return {"side": side, "certificate": certificate, "signature": keys[side].sign(digest).hex()}

    def case(call: dict[str, Any], *sides: str) -> dict[str, Any]:
        value = convert(call, JointCall)
        signatures = [signed(call, side) for side in sides]
        text = joint_call_text(value, convert(signatures, list[CallSignature]))
        return {"call": call, "encoded": encode(protocol_values(value)).hex(), "signatures": signatures, "text": text}

    good, late = (
        signed(first, "caller"),
        make_certificate(CHAIN_ID, numbers["caller"], keys["caller"].public_key, key=SUBMIT_KEY, until_ms=GENESIS_MS),
    )
    refused = {
        "the signature of another call": signed(other, "caller"),
        "the certificate of another number": good | {"certificate": to_readable(certificates["callee"])},
        "the other side's signature": signed(first, "callee") | {"side": "caller"},
        "a certificate that had ended": good | {"certificate": to_readable(late)},
    }
    return {
        "about": "Calls that their two ends signed, on the chain of genesis.json. `encoded` is the JointCall; each of "
        "`signatures` is over H(jointcall, [chain_id, JointCall]) by the key in its certificate, which keys[0] of "
        "crypto.json signed. `text` is the private field raw. None of `refused` is a signature of the first call.",
        "chain_id": CHAIN_ID.hex(),
        "calls": [case(first, "caller", "callee"), case(other, "callee")],
        "refused": [{"why": why, "signature": one} for why, one in refused.items()],
    }


MAKERS = {"sealed_calls.json": make_sealed_calls, "joint_calls.json": make_joint_calls}
