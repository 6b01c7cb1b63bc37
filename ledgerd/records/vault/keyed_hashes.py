"""Computes keyed hashes, by which a vault finds phone numbers and documents again without storing them in clear text.

Only the member, who has the key, can test whether a hash belongs to a certain phone number.
"""

from typing import Final

from ledger.batch_crypto import hmac_each
from ledger.crypto import hmac_function, hmac_sha256
from ledgerd.records.vault.key_files import derive_key
from ledgerd.records.vault.key_lines import SUBJECT_BYTES

CONTENT_BYTES: Final = 32
CALL_ID_BYTES: Final = 4
_PARTY: Final = b"party/"
_CALL: Final = b"call/"


class KeyedHashes:
    """Computes the keyed hashes by which a member's vaults find documents, callers, callees and Call-IDs.

    They depend only on the member's secret.
    """

    def __init__(self, secret: bytes) -> None:
        """secret: the member's 32 bytes."""
        self._subject_key = derive_key(secret, "subject")
        self._content_key = derive_key(secret, "content")
        self._hash_of_party = hmac_function(self._subject_key, _PARTY)
        self._hash_of_content = hmac_function(self._content_key)

    def content_hash(self, data: bytes) -> bytes:
        """Return the 32-byte keyed hash of a document."""
        return self._hash_of_content(data)

    def content_hashes(self, values: list[bytes]) -> list[bytes]:
        """Return the 32-byte keyed hash of each document."""
        return hmac_each(self._content_key, b"", values, CONTENT_BYTES)

    def party_hashes(self, parties: list[bytes]) -> list[bytes]:
        """Return the 16-byte keyed hash of each caller or callee."""
        return hmac_each(self._subject_key, _PARTY, parties, SUBJECT_BYTES)

    def party_hash(self, party: bytes) -> bytes:
        """Return the 16-byte keyed hash of a caller or callee."""
        return self._hash_of_party(party)[:SUBJECT_BYTES]

    def short_call_id_hashes(self, call_ids: list[bytes]) -> list[bytes]:
        """Return the 4-byte keyed hash of each Call-ID."""
        return hmac_each(self._subject_key, _CALL, call_ids, CALL_ID_BYTES)

    def short_call_id_hash(self, call_id: bytes) -> bytes:
        """Return the 4-byte keyed hash of a Call-ID, which the index by Call-ID contains."""
        return self.short_call_id_hashes([call_id])[0]

    def party_hash_under_hold(self, side: str, record_key: bytes) -> bytes:
        """Return a 16-byte keyed hash that stands for the caller or the callee of one record under a hold.

        Such a record has keys of its own. The key file finds them by this hash, instead of the party's usual one.
        side: ``caller`` or ``callee``.
        """
        return hmac_sha256(self._subject_key, b"own/" + side.encode() + record_key)[:SUBJECT_BYTES]
