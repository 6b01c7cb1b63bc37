"""Tells a user's own record of a call from the carrier's record of the same call, so that figures count it once.

The mark is the member's own claim, and no rule of validity reads it. A record with a partner reference or with energy
is never a user's, so the mark can hide neither a billed call nor its emissions.

Source: docs/spec/protocol.md, "Record identity".
"""

from typing import Final

from ledger.cdr import CallRecord

USER_RECORD_PREFIX: Final = b"user-rec"
"""The first eight bytes of the call commitment of a user's record. The other eight are random."""


def has_user_mark(version: int, call_commitment: bytes, *, has_energy: bool) -> bool:
    """Return whether a record with these fields is a user's."""
    return call_commitment.startswith(USER_RECORD_PREFIX) and version == 1 and not has_energy


def is_user_record(record: CallRecord) -> bool:
    """Return whether a record is a user's."""
    return has_user_mark(record.version, record.call_commitment, has_energy=record.energy is not None)
