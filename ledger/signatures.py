"""Verifies many signatures in one call, and signatures by frequent keys in a third of the usual time.

For keys that sign often, the C module ``ledger._signatures`` has OpenSSL compute tables of multiples of the public key.
All other signatures, or all if the module was not built, are verified by ``ledger.crypto``, with the same result.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import Final

from ledger.crypto import is_valid_signature

try:
    from ledger import _signatures
except ImportError:
    IS_NATIVE = False
else:
    IS_NATIVE = True

DIGEST_BYTES: Final = 32
SIGNATURE_BYTES: Final = 64
SIGNATURES_BEFORE_TABLE: Final = 1_000
"""A table is made for a key after this many signatures. This takes as long as the table saves in 500 signatures."""
TABLES_MAX: Final = 128
"""Tables in memory, of 150 kB each."""
SIGNATURES_PER_REVIEW: Final = 131_072
"""After this many signatures by all keys, the tables of keys that made fewer than TABLE_USES_MIN are deleted."""
TABLE_USES_MIN: Final = 100


type SignatureToVerify = tuple[bytes, bytes, bytes]
"""A public key, a digest, and the signature that is claimed to be by this key over this digest."""


class SignatureVerifier:
    """Verifies signatures, faster for keys that have a table; see ``make_table``."""

    def __init__(self) -> None:
        self._tables: dict[bytes, _signatures.Table] = {}
        self._uses: Counter[bytes] = Counter()
        self._since_census = 0

    def is_valid(self, public_key: bytes, digest: bytes, signature: bytes) -> bool:
        """Return whether ``signature`` is by ``public_key`` over the 32-byte ``digest``."""
        return self.are_valid([(public_key, digest, signature)])[0]

    def are_valid(self, claims: Sequence[SignatureToVerify]) -> list[bool]:
        """Verify many signatures; return for each whether it is valid."""
        self._count(claims)
        tables = [
            self._tables.get(public_key) if len(digest) == DIGEST_BYTES and len(signature) == SIGNATURE_BYTES else None
            for public_key, digest, signature in claims
        ]
        quick = [(table, claim) for table, claim in zip(tables, claims, strict=True) if table is not None]
        if not quick:
            return [is_valid_signature(*claim) for claim in claims]
        found = iter(
            _signatures.are_valid(
                [table for table, _ in quick],
                [digest for _, (_, digest, _) in quick],
                [signature for _, (_, _, signature) in quick],
            )
        )
        return [
            is_valid_signature(*claim) if table is None else next(found)
            for table, claim in zip(tables, claims, strict=True)
        ]

    def _count(self, claims: Sequence[SignatureToVerify]) -> None:
        self._uses.update([public_key for public_key, _, _ in claims])
        self._since_census += len(claims)
        if self._since_census >= SIGNATURES_PER_REVIEW:
            for public_key in [key for key in list(self._tables) if self._uses[key] < TABLE_USES_MIN]:
                # ``make_table`` may add one meanwhile.
                del self._tables[public_key]
            self._uses.clear()
            self._since_census = 0

    def key_for_next_table(self) -> bytes | None:
        """Return a public key that signs often but has no table yet; None if there is none, or no space for a table."""
        if not IS_NATIVE or len(self._tables) >= TABLES_MAX:
            return None
        often = (key for key, uses in self._uses.items() if uses >= SIGNATURES_BEFORE_TABLE and key not in self._tables)
        return next(often, None)

    def make_table(self, public_key: bytes) -> None:
        """Compute a table with which signatures of a public key are verified faster.

        Takes 30 ms, and does not block other threads. Raises ValueError for an invalid key.
        """
        self._tables[public_key] = _signatures.make_table(public_key)
