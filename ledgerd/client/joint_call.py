"""Joint calls: a description of a call with the measurements of both ends, signed with the keys of both numbers.

Source: docs/spec/protocol.md, "Joint calls".
"""

import json
from collections.abc import Mapping
from typing import Annotated, Any, Final, Literal

import msgspec
from msgspec import Meta

from ledgerd.client.call_record import ReleasedBy
from ledgerd.client.encoding import hash_of, is_signature_valid
from ledgerd.client.errors import InvalidReceipt
from ledgerd.client.json_structs import JsonStruct, protocol_values
from ledgerd.client.own_number_keys import NumberCertificate, UserKey, hash_number

Side = Literal["caller", "callee"]
TimeMs = Annotated[int, Meta(ge=0, le=4_102_444_800_000)]
Count = Annotated[int, Meta(ge=0, le=2**63 - 1)]
U32 = Annotated[int, Meta(ge=0, le=0xFFFF_FFFF)]
Digits = Annotated[str, Meta(pattern=r"^(?:[1-9][0-9]{2,14})?\Z")]
"""A number in E.164 without the plus; empty where the caller withholds it."""
Id = Annotated[str, Meta(pattern=r"^[0-9a-f]{32}\Z", extra={"is_hex": True})]
Signature = Annotated[str, Meta(pattern=r"^[0-9a-f]{128}\Z")]
FIELD: Final = "joint_call"
"""The only field of the JSON document in the private field ``raw``."""
RECORDED: Final = ("setup_ms", "answer_ms", "end_ms", "sip_code", "released_by")
"""Fields that must have the same value in a joint call and in the record that contains it."""


class Measured(JsonStruct, frozen=True, kw_only=True):
    """The measurements of one end of a call, by its own clock; None for values that it could not measure."""

    codec: Annotated[str, Meta(pattern=r"^[ -~]{0,32}\Z")]
    """Name of the codec as in SDP, such as opus or PCMA."""
    answer_ms: TimeMs
    end_ms: TimeMs
    packets_sent: Count
    packets_received: Count
    packets_lost: Count
    jitter_us: U32 | None
    rtt_us: U32 | None
    mos_milli: Annotated[int, Meta(ge=1_000, le=5_000)] | None


class JointCall(JsonStruct, frozen=True, kw_only=True):
    """The description of one call that caller and callee agree on and sign."""

    id: Id
    """Random id of the call."""
    caller: Digits
    callee: Digits
    setup_ms: TimeMs
    answer_ms: TimeMs
    """Time of the answer; 0 if the call was not answered."""
    end_ms: TimeMs
    sip_code: Annotated[int, Meta(ge=0, le=699)]
    released_by: ReleasedBy
    caller_measured: Measured | None
    callee_measured: Measured | None


class CallSignature(JsonStruct, frozen=True, kw_only=True):
    """The caller's or callee's signature of a joint call, with the certificate for the signer's phone number."""

    side: Side
    certificate: NumberCertificate
    signature: Signature


class SignedCall(JsonStruct, frozen=True, kw_only=True):
    """The description of a call (a JointCall) with the signatures of caller, callee or both."""

    version: Literal[1] = 1
    call: JointCall
    signatures: Annotated[list[CallSignature], Meta(min_length=1, max_length=2)]


def _digest(call: JointCall, chain_id: bytes) -> bytes:
    return hash_of("jointcall", [chain_id, protocol_values(call)])


def sign_joint_call(
    call: JointCall, side: Side, *, key: UserKey, certificate: NumberCertificate, chain_id: bytes
) -> CallSignature:
    """Sign the description of a call as its caller or callee (``side``), with the key of that end's phone number."""
    signature = key.sign("jointcall", [chain_id, protocol_values(call)])
    return CallSignature(side=side, certificate=certificate, signature=signature)


def check_signature(call: JointCall, signed: CallSignature, *, chain_id: bytes) -> None:
    """Raise InvalidReceipt unless the signature is valid, and its certificate is for the signer's phone number.

    Whether a carrier issued that certificate is checked by ``check_certificate``.
    """
    certificate = signed.certificate
    number = call.caller if signed.side == "caller" else call.callee
    if certificate.number != hash_number(chain_id, number).hex():
        raise InvalidReceipt(f"the certificate is not for the {signed.side}'s number", where="certificate")
    if certificate.until_ms < call.end_ms:
        raise InvalidReceipt("the certificate expired before the call", where="certificate")
    digest = _digest(call, chain_id)
    if not is_signature_valid(bytes.fromhex(certificate.public_key), digest, bytes.fromhex(signed.signature)):
        raise InvalidReceipt(f"the {signed.side}'s signature is missing or does not match", where="signature")


def check_certificate(certificate: NumberCertificate, public_key: bytes, *, chain_id: bytes) -> None:
    """Raise InvalidReceipt unless a number certificate was signed with the carrier's key ``public_key``."""
    signed = [chain_id, *protocol_values(certificate)[:-1]]
    if not is_signature_valid(public_key, hash_of("usercard", signed), bytes.fromhex(certificate.signature)):
        raise InvalidReceipt("the certificate was not signed with the carrier's key", where="certificate.signature")


def check_joint_call(
    signed: SignedCall,
    record: Mapping[str, Any],
    numbers: Mapping[str, str],
    *,
    chain_id: bytes,
    keys: Mapping[str, tuple[str, bytes]],
) -> dict[Side, str]:
    """Check a signed call and compare it with its record; return who signed, and which carrier certified the number.

    The keys of the result are ``caller`` and ``callee``. The carrier is empty if ``keys`` lacks the key with which the
    number certificate was signed; the certificate's signature is then not checked.

    record: the fields of the record that contains the call. numbers: the numbers of ``caller`` and ``callee``, if the
    receipt reveals them. Both are compared with the signed call, which may have been copied from another record.
    keys: carrier and public key by key id. Raises InvalidReceipt if a signature is invalid or anything differs.
    """
    if record["service"] != "webrtc":
        # Carriers check the numbers of such records only.
        what = "the record is not from a browser call"
        raise InvalidReceipt(what, where=f"{FIELD}.call", expected="service webrtc", actual=record["service"])
    call = msgspec.to_builtins(signed.call)
    for name in RECORDED:
        if call[name] != record[name]:
            what = "the record does not match the call details that both parties signed"
            raise InvalidReceipt(what, where=f"{FIELD}.call.{name}", expected=record[name], actual=call[name])
    for name, text in numbers.items():
        if call[name] != text.removeprefix("+"):
            what = "the number differs from the one that both parties signed"
            raise InvalidReceipt(what, where=f"{FIELD}.call.{name}", expected=text, actual=call[name])
    carriers: dict[Side, str] = {}
    for signature in signed.signatures:
        check_signature(signed.call, signature, chain_id=chain_id)
        carriers[signature.side], public_key = keys.get(signature.certificate.key_id, ("", b""))
        if public_key:
            check_certificate(signature.certificate, public_key, chain_id=chain_id)
    return carriers


def joint_call_text(call: JointCall, signatures: list[CallSignature]) -> str:
    """Return a joint call and its signatures as JSON, for the private field ``raw`` of a record."""
    return msgspec.json.encode({FIELD: SignedCall(call=call, signatures=signatures)}).decode()


def read_joint_call(raw: str | bytes) -> SignedCall | None:
    """Return the signed call in a record's private field ``raw``, None if the field contains something else.

    Raises InvalidReceipt, naming the invalid field.
    """
    try:
        document: Any = json.loads(raw)
    except ValueError, RecursionError:
        return None
    if not isinstance(document, dict) or document.keys() != {FIELD}:
        return None
    try:
        signed = msgspec.convert(document[FIELD], SignedCall)
    except msgspec.ValidationError as error:
        what, _, path = str(error).partition(" - at `$")
        raise InvalidReceipt(what[:1].lower() + what[1:], where=f"{FIELD}{path.strip('`')}") from None
    if len({signature.side for signature in signed.signatures}) < len(signed.signatures):
        raise InvalidReceipt("the same party signed twice", where=f"{FIELD}.signatures")
    return signed
