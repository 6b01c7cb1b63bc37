"""Decides which keys may sign number certificates, which prove that a customer has a telephone number.

This member signs them only with the submit keys in the option ``certificate_keys``: others may belong to customers.

Source: docs/spec/protocol.md, "Registrations".
"""

from collections.abc import Callable

from ledger.state_entries import KeyEntry


class CertificateSigningKeys:
    """The keys that may sign number certificates.

    Attributes:
        own: ids of this member's keys.
    """

    def __init__(self, member_id: Callable[[], str | None], submit_key: Callable[[bytes], KeyEntry | None]) -> None:
        """member_id: returns this node's member. submit_key: returns a submit key by its id."""
        self.own: frozenset[bytes] = frozenset()
        self._member_id = member_id
        self._submit_key = submit_key

    def find(self, key_id: bytes) -> KeyEntry | None:
        """Return a key that may sign certificates, or None.

        Any submit key of another member is returned, because that member itself checks its certificates.
        """
        entry = self._submit_key(key_id)
        if entry is None or (entry.member_id == self._member_id() and key_id not in self.own):
            return None
        return entry
