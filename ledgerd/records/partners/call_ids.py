"""The ID that all legs of a call have in common, on whichever chains they are.

It is derived and not drawn at random, so a side that is recorded weeks later, moves to another partner or is rebuilt
gets the same one. It reveals no more than the call's commitment, which is on the chain.

Source: docs/adr/0061.
"""

from collections.abc import Sequence
from typing import Final

from ledger.batch_crypto import hmac_each

ID_BYTES: Final = 8
SECRET_PURPOSE: Final = "call-ids"  # noqa: S105 - a label
"""Derives the secret for these IDs from the carrier's."""


def derive_call_ids(secret: bytes, calls: Sequence[tuple[bytes, int]]) -> list[int | None]:
    """Return the ID of each call, given by its Call-ID and setup time; None without a secret or a Call-ID."""
    if not secret:
        return [None] * len(calls)
    digests = hmac_each(secret, b"", [setup_ms.to_bytes(8) + call_id for call_id, setup_ms in calls], ID_BYTES)
    return [
        int.from_bytes(digest) >> 1 if call_id else None for digest, (call_id, _) in zip(digests, calls, strict=True)
    ]
