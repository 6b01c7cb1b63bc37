"""Writes receipts: readable JSON, with base64 for the parts that only programs read.

A receipt omits whatever can be computed from its other fields. ``ledgerd.client.receipt_file`` reads it.

Source: docs/spec/protocol.md, "Receipt".
"""

from base64 import b64encode
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Final

from consensus.voting_set_proof import VotingProof
from ledger.cdr import CallRecord, record_type_of_json
from ledger.codec import encode
from ledger.errors import FieldError, InvalidProof
from ledger.readable_json import from_readable
from ledgerd.client.errors import InvalidReceipt
from ledgerd.client.receipt_file import parse_json, read_file

VERSION: Final = 3
OTHER_KEYS_MAX: Final = 4


def pack_final_proof(proof: VotingProof) -> str:
    """Encode the proof that a block is final, as base64.

    The current voting set is left out, because it follows from the earlier proofs in the receipt.
    """
    voting = proof.voting
    certificate = proof.certificate
    pending = voting.pending and [
        voting.pending.height,
        [[producer.member_id, producer.public_key] for producer in voting.pending.producers],
    ]
    parts = [[part.signers, part.signatures] for part in certificate.parts]
    return pack([proof.header, pending, proof.siblings, certificate.t_id, parts])


@contextmanager
def convert_receipt_errors() -> Iterator[None]:
    """Convert the client's InvalidReceipt errors to InvalidProof."""
    try:
        yield
    except InvalidReceipt as error:
        raise InvalidProof(error.what, where=error.where, expected=error.expected, actual=error.actual) from None


def pack(value: Any) -> str:
    """Return a value as base64 of its canonical MessagePack."""
    return pack_bytes(encode(value))


def pack_path(hashes: Sequence[bytes]) -> str:
    """Return hashes as one base64 text."""
    return pack_bytes(b"".join(hashes))


def pack_bytes(data: bytes) -> str:
    """Return ``data`` as base64."""
    return b64encode(data).decode()


def read_member_and_record(data: bytes) -> tuple[str, CallRecord]:
    """Return the record in a receipt and the id of the member that made it, without verifying the receipt.

    Raises InvalidProof, naming the invalid field.
    """
    with convert_receipt_errors():
        document = parse_json(data)
        found = document.get("record") if isinstance(document, dict) else None
        record = _convert_record(found) if isinstance(found, dict) else None
        file, _ = read_file(data)
    assert record is not None
    return file.envelope.member_id, record


def _convert_record(document: dict[str, Any]) -> CallRecord:
    try:
        return from_readable(document, record_type_of_json(document))
    except FieldError as error:
        raise InvalidProof(error.what, where=f"record.{error.where}", expected=error.expected) from None
