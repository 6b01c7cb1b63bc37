"""Marks the records on the carrier's chain with the account that they belong to.

Only the carrier reads that chain, so its partner references need not hide which records share a partner.

Source: docs/operate/settlement-service.md, "What is stored".
"""

from collections.abc import Sequence
from functools import lru_cache
from hashlib import sha256
from typing import Final

from ledger.batch_crypto import sha256_each
from ledger.cdr import CALL_COMMITMENT_BYTES

ACCOUNT_TAG_BYTES: Final = 5
"""How much of a partner reference's tag is replaced. The rest still shows which of the account's keys made it."""


@lru_cache(maxsize=4_096)
def account_tag(partner: str) -> bytes:
    """Return the bytes with which the partner references of an account begin."""
    return sha256(b"ledgerd/account/" + partner.encode()).digest()[:ACCOUNT_TAG_BYTES]


def commitments_in_accounts(call_commitments: Sequence[bytes], partners: Sequence[str]) -> list[bytes]:
    """Return each call's identity within one account, so that each side has its own record whenever it is delivered.

    A call without a partner keeps its identity.
    """
    pairs = list(zip(call_commitments, partners, strict=True))
    hashes = sha256_each(b"", [commitment + partner.encode() for commitment, partner in pairs], CALL_COMMITMENT_BYTES)
    return [own if partner else commitment for own, (commitment, partner) in zip(hashes, pairs, strict=True)]


def commitment_in_account(call_commitment: bytes, partner: str) -> bytes:
    """Return the result of ``commitments_in_accounts`` for one call."""
    return commitments_in_accounts([call_commitment], [partner])[0]
