"""Stores the private keys for messages and agreements, encrypted with the member secret.

The private key of an agreement is deleted as soon as the partner-reference keys are derived from it.

Source: docs/operate/settlement-service.md, "Keys".
"""

import secrets
from pathlib import Path
from typing import Final

import msgspec
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from ledger.crypto import PrivateKey
from ledger.errors import ConfigError, StoreDamaged
from ledger.partner_references import ReferenceSecret, first_secret
from ledger.state.agreements import pair_of
from ledger.state_entries import AgreementEntry
from ledgerd.carrier.billing.link_keys import NONCE_BYTES, LinkKeys
from ledgerd.records.vault.key_files import derive_key
from ledgerd.records.vault.reference_secrets import (
    read_reference_secrets,
    replace_private_file,
    write_reference_secrets,
)

FILE_BYTES_MAX: Final = 16 << 20


class _PendingAgreementKey(msgspec.Struct, array_like=True, frozen=True):
    """The private key of an agreement that is not signed by both sides yet."""

    member_id: str
    """The partner."""
    pem: bytes


class _StoredKeys(msgspec.Struct, array_like=True, frozen=True):
    """The content of the file ``keys``."""

    mailboxes: list[bytes]
    """This member's private keys for encrypted messages, in PEM, the latest last. Earlier ones still decrypt old
    messages.
    """
    pending: list[_PendingAgreementKey]


class KeyStore(LinkKeys):
    """Stores private keys in a folder: for messages in the file ``keys``, for partner references in ``links``.

    Each change is immediately written to the disk, and keys are read for each use: commands change them while the
    service runs.
    """

    def __init__(self, folder: Path, member_secret: bytes) -> None:
        """Read the keys. Raises ConfigError for the wrong secret, StoreDamaged for a damaged file."""
        super().__init__(folder, member_secret)
        self._path = folder / "keys"
        self._cipher = AESGCM(derive_key(member_secret, "settlement"))
        self._read()

    @property
    def mailboxes(self) -> list[PrivateKey]:
        """Return this member's private keys for encrypted messages, the latest one last."""
        return [PrivateKey.from_pem(pem, where=str(self._path)) for pem in self._read().mailboxes]

    def create_mailbox_key(self) -> PrivateKey:
        """Create and store the private key that decrypts later messages from other members."""
        key = PrivateKey.generate()
        with self.changing:
            stored = self._read()
            self._write(_StoredKeys([*stored.mailboxes, key.to_pem()], stored.pending))
        return key

    def create_agreement_key(self, member_id: str) -> PrivateKey:
        """Create and store a private key for an agreement with a member."""
        key = PrivateKey.generate()
        with self.changing:
            stored = self._read()
            self._write(_StoredKeys(stored.mailboxes, [*stored.pending, _PendingAgreementKey(member_id, key.to_pem())]))
        return key

    def has_pending_key(self, member_id: str) -> bool:
        """Return whether we have made an offer to a member since our last agreement with it."""
        return any(key.member_id == member_id for key in self._read().pending)

    def has_agreement_key(self, entry: AgreementEntry) -> bool:
        """Return whether the private key from which an agreement's partner-reference keys are derived is stored."""
        keys = (PrivateKey.from_pem(key.pem, where=str(self._path)) for key in self._read().pending)
        return any(key.public_key in entry.public_keys for key in keys)

    def update_reference_keys(self, own: str, other: str, entry: AgreementEntry, chain_id: bytes) -> bool:
        """Update the partner-reference keys from an agreement on the chain; return whether they changed.

        own, other: the two members. The keys are derived from our private key for the agreement, which is then deleted.
        """
        with self.changing:
            pair = pair_of(own, other)
            mine = entry.public_keys[pair.index(own)]
            theirs = entry.public_keys[pair.index(other)]
            pending = [key.pem for key in self._read().pending if key.member_id == other]
            keys = [PrivateKey.from_pem(pem, where=str(self._path)) for pem in pending]
            key = next((key for key in keys if key.public_key == mine), None)
            links = read_reference_secrets(self.links, self._secret)
            if key is not None:
                shared = first_secret(key.exchange(theirs), chain_id, pair, entry.number)
                links = [link for link in links if (link.member_id, link.number) != (other, entry.number)]
                links.append(ReferenceSecret(other, entry.number, entry.first_day, entry.last_day, shared))
            taken = [
                msgspec.structs.replace(link, last_day=entry.last_day)
                if (link.member_id, link.number) == (other, entry.number)
                else link
                for link in links
            ]
            if key is None and taken == links:
                return False
            write_reference_secrets(self.links, self._secret, taken)
            if key is not None:
                # Delete the private key last: after a crash before this, the other keys can be derived again.
                stored = self._read()
                self._write(_StoredKeys(stored.mailboxes, [one for one in stored.pending if one.member_id != other]))
            return True

    def _read(self) -> _StoredKeys:
        try:
            with self._path.open("rb") as file:
                data = file.read(FILE_BYTES_MAX)
        except FileNotFoundError:
            return _StoredKeys([], [])
        except OSError as error:
            raise ConfigError(f"cannot read the key file: {error.strerror}", where=str(self._path)) from None
        try:
            return msgspec.msgpack.decode(
                self._cipher.decrypt(data[:NONCE_BYTES], data[NONCE_BYTES:], None), type=_StoredKeys
            )
        except InvalidTag:
            hint = "Use the secret that the file was created with, or restore the file from a backup"
            raise ConfigError(
                "the key file cannot be decrypted with this member secret", where=str(self._path), hint=hint
            ) from None
        except (msgspec.DecodeError, ValueError) as error:
            raise StoreDamaged(f"invalid key file: {error}", where=str(self._path)) from None

    def _write(self, keys: _StoredKeys) -> None:
        nonce = secrets.token_bytes(NONCE_BYTES)
        replace_private_file(self._path, nonce + self._cipher.encrypt(nonce, msgspec.msgpack.encode(keys), None))
