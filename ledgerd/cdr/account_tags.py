"""Marks the records on the carrier's chain with the account that they belong to.

Only the carrier reads that chain, so its partner references need not hide which records share a partner.

Source: docs/operate/carrier-chain.md, "What is stored".
"""

from __future__ import annotations

from functools import lru_cache
from hashlib import sha256
from typing import Final

ACCOUNT_TAG_BYTES: Final = 5
"""How much of a partner reference's tag is replaced. The rest still shows which of the account's keys made it."""


@lru_cache(maxsize=4_096)
def account_tag(partner: str) -> bytes:
    """Return the bytes with which the partner references of an account begin."""
    return sha256(b"ledgerd/account/" + partner.encode()).digest()[:ACCOUNT_TAG_BYTES]


def commitment_in_account(call_commitment: bytes, partner: str) -> bytes:
    """Return a call's identity within one account, so that each side has its own record whenever it is delivered.

    partner: empty on any other chain.
    """
    return sha256(call_commitment + partner.encode()).digest()[: len(call_commitment)] if partner else call_commitment
