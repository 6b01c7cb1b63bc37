"""Calls of one person on a development node, and their receipts, for the tests of the call history."""

import time
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from cryptography.hazmat.primitives.asymmetric import ec
from msgspec.structs import replace

from ledger.cdr import CallRecord, Leg, ReleasedBy, Service
from ledger.codec import encode
from ledger.commitment import PRIVATE_FIELDS, PrivatePart, make_private_part, party_commitment
from ledger.crypto import PrivateKey
from ledger.genesis import chain_id_of
from ledger.readable_json import to_readable
from ledger.transaction import make_transaction, tx_id_of
from ledgerd.audit.receipts.revealed_fields import RevealedField, add_revealed_fields
from ledgerd.call_verification.registrations import make_certificate
from ledgerd.client.joint_call import JointCall, Measured, Side, joint_call_text, sign_joint_call
from ledgerd.client.own_number_keys import NumberCertificate, UserKey
from tests.browser.kit import HOUR_MS, MEMBER, DevNode
from tests.kits.waiting import wait_until
from tests.ledger.field_proofs import prove_field

OWN: Final = "+442071838750"


@dataclass(frozen=True)
class Call:
    """A call of ``OWN``, as the test wants it."""

    other: str
    is_outgoing: bool = False
    talk_ms: int = 185_000
    own: str = OWN
    signers: tuple[Side, ...] = ()
    """The ends that signed a joint record of the call."""
    impostor: Side | None = None
    """The end whose number no carrier certified."""


def make_receipts(node: DevNode, calls: Sequence[Call]) -> list[str]:
    """Record calls, one a minute up to an hour ago; return a receipt of each, with its private fields shown."""
    now_ms = time.time_ns() // 1_000_000
    setups_ms = [now_ms - HOUR_MS + number * 60_000 for number in range(len(calls))]
    parts = [_private_part(call, setup_ms, node) for call, setup_ms in zip(calls, setups_ms, strict=True)]
    records = [_record(call, part, at_ms) for call, part, at_ms in zip(calls, parts, setups_ms, strict=True)]
    transaction = make_transaction(
        [encode(record) for record in records],
        key=node.key("submit"),
        member_id=MEMBER,
        chain_id=chain_id_of(node.genesis()),
        created_ms=now_ms,
        expires_ms=now_ms + HOUR_MS,
    )
    node.client.submit_transaction(encode(transaction))
    tx_id = tx_id_of(transaction.envelope).hex()
    wait_until("final", lambda: node.state_of(tx_id) == "final")
    return [
        add_revealed_fields(
            node.client.get_bytes(f"/v1/records/{tx_id}/{index}/receipt"),
            [RevealedField(field, prove_field(part, field.name)) for field in part.fields if field.value],
        ).decode()
        for index, part in enumerate(parts)
    ]


def _private_part(call: Call, setup_ms: int, node: DevNode) -> PrivatePart:
    caller, callee = (call.own, call.other) if call.is_outgoing else (call.other, call.own)
    values = {"caller": caller, "callee": callee, "call_id": f"{setup_ms:032x}"}
    if call.signers:
        values["raw"] = _joint_record(call, caller[1:], callee[1:], setup_ms, node)
    return make_private_part(values, [number.to_bytes(32) for number in range(len(PRIVATE_FIELDS))])


def _joint_record(call: Call, caller: str, callee: str, setup_ms: int, node: DevNode) -> str:
    """Return what the ends of a call signed, with certificates that the node's member made."""
    answer_ms, end_ms = _times_of(call, setup_ms)
    measured = Measured(
        codec="opus",
        answer_ms=answer_ms,
        end_ms=end_ms,
        packets_sent=9_000,
        packets_received=8_990,
        packets_lost=10,
        jitter_us=1_500,
        rtt_us=24_000,
        mos_milli=None,
    )
    joint = JointCall(
        id="5f" * 16,
        caller=caller,
        callee=callee,
        setup_ms=setup_ms,
        answer_ms=answer_ms,
        end_ms=end_ms,
        sip_code=200,
        released_by="caller",
        caller_measured=measured,
        callee_measured=replace(measured, packets_lost=77),
    )
    chain_id = chain_id_of(node.genesis())
    signatures = []
    for side in call.signers:
        user, digits = UserKey(ec.generate_private_key(ec.SECP256R1())), caller if side == "caller" else callee
        key = PrivateKey.generate() if side == call.impostor else node.key("submit")
        made = make_certificate(chain_id, digits, user.public_key, key=key, until_ms=end_ms + HOUR_MS)
        certificate = NumberCertificate(**to_readable(made))
        signatures.append(sign_joint_call(joint, side, key=user, certificate=certificate, chain_id=chain_id))
    return joint_call_text(joint, signatures)


def _times_of(call: Call, setup_ms: int) -> tuple[int, int]:
    """Return when a call was answered and when it ended."""
    answer_ms = setup_ms + 4_000 if call.talk_ms else 0
    return answer_ms, (answer_ms or setup_ms + 20_000) + call.talk_ms


def _record(call: Call, part: PrivatePart, setup_ms: int) -> CallRecord:
    return CallRecord(
        1,
        Service.WEBRTC,
        Leg.ORIGINATING if call.is_outgoing else Leg.TERMINATING,
        party_commitment(part),
        party_commitment(part)[:16],
        setup_ms,
        *_times_of(call, setup_ms),
        200 if call.talk_ms else 487,
        16,
        ReleasedBy.CALLER,
        *(0, 0, 0, 0, 0),
        quality=None,
        levels=None,
        energy=None,
    )
