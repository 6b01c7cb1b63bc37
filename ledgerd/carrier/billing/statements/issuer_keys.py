"""Proves the key that signs an account's statements, from the genesis that the partner has pinned.

A receipt would show the chain's totals. Instead, a key that is already proven endorses the next one.

Source: docs/spec/statement-file.md, "Signature".
"""

from collections.abc import Iterable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec

from ledger.codec import decode
from ledger.crypto import PrivateKey
from ledger.errors import ConfigError, LedgerError
from ledger.genesis import Genesis, chain_id_of
from ledger.storage.durable_files import is_present
from ledgerd.audit.statements.files import Endorsement, endorsed_digest
from ledgerd.audit.statements.signature import founding_keys
from ledgerd.base.runtime.keyfile import read_key
from ledgerd.base.runtime.keys.protected_files import is_encrypted_file
from ledgerd.carrier.billing.journal.own_journal import OwnJournal
from ledgerd.carrier.billing.member_client import MemberClient
from ledgerd.carrier.installation.directory import ChainKeys
from ledgerd.remote.exported_chain import open_export

FIRST_GENESIS_FILE: Final = "first-genesis"
"""In the journal of an account that began on another chain."""
_KEY_PREFIX: Final = "key-"


def read_first_genesis(journal: OwnJournal) -> Genesis | None:
    """Return the genesis of the chain on which an account began; None if it is still there. Raises StoreError."""
    has_moved = is_present(journal.path / FIRST_GENESIS_FILE)
    return decode(journal.read_file(FIRST_GENESIS_FILE), Genesis) if has_moved else None


def issuer_chain_id(journal: OwnJournal | None, present: bytes) -> bytes:
    """Return the chain ID by which the partner knows us. Raises StoreError."""
    genesis = None if journal is None else read_first_genesis(journal)
    return present if genesis is None else chain_id_of(genesis)


def endorse(
    journal: OwnJournal, genesis: Genesis, issuer: str, signers: Sequence[PrivateKey], public_keys: Iterable[bytes]
) -> None:
    """Store a proof of each key that has none, if one of the signers is proven itself. Raises StoreError."""
    for public_key in public_keys:
        if read_endorsements(journal, genesis, issuer, public_key) is not None:
            continue
        for signer in signers:
            if (earlier := read_endorsements(journal, genesis, issuer, signer.public_key)) is not None:
                signature = signer.sign(endorsed_digest(chain_id_of(genesis), public_key))
                endorsements = [*earlier, Endorsement(signer.public_key.hex(), signature.hex())]
                with journal.changing():
                    journal.write_file(_KEY_PREFIX + public_key.hex(), msgspec.json.encode(endorsements))
                break


def read_endorsements(journal: OwnJournal, genesis: Genesis, issuer: str, key: bytes) -> list[Endorsement] | None:
    """Return what leads from the genesis to a public key; None if the key is not proven. Raises StoreError."""
    if key in founding_keys(genesis, issuer):
        return []
    name = _KEY_PREFIX + key.hex()
    is_endorsed = is_present(journal.path / name)
    return msgspec.json.decode(journal.read_file(name), type=list[Endorsement]) if is_endorsed else None


class IssuerKeys:
    """The keys on this machine. Methods raise LedgerError."""

    def __init__(self, client: MemberClient, govern_key: Path | None) -> None:
        self._client = client
        self._govern_key = govern_key
        self._genesis: Genesis | None = None
        self._endorsed: dict[Path, list[bytes]] = {}
        """For each account, the keys that were active when it was last checked."""

    def genesis_of(self, journal: OwnJournal) -> Genesis:
        """Return the genesis in an account's statements."""
        if self._genesis is None:
            signer = self._client.signer
            with open_export(signer.clients[0], 1 + signer.get("/v1/head")["final"]["height"]) as source:
                self._genesis = decode(source.genesis() or b"", Genesis)
        return read_first_genesis(journal) or self._genesis

    def endorse_active_keys(self, journals: Sequence[OwnJournal]) -> None:
        """Endorse all our keys, so that a standby or a successor can sign once this machine's keys are gone."""
        if not journals:
            return
        issuer = self._client.member_id
        keys = self._client.signer.get(f"/v1/keys?member_id={issuer}")["keys"]
        active = [bytes.fromhex(key["public_key"]) for key in keys if key["standing"] == "active"]
        for journal in journals:
            if self._endorsed.get(journal.path) != active:
                endorse(journal, self.genesis_of(journal), issuer, self._read_signers(), active)
                self._endorsed[journal.path] = active

    def prove_submit_key(self, journal: OwnJournal) -> list[Endorsement]:
        """Return the endorsements for a statement's manifest."""
        self.endorse_active_keys([journal])
        key = self._client.submit_signer.key.public_key
        endorsements = read_endorsements(journal, self.genesis_of(journal), self._client.member_id, key)
        if endorsements is None:
            what = "cannot prove the signing key, because none of the earlier keys is on this machine"
            raise ConfigError(what, hint="Put the governance key in the carrier's directory, and retry")
        return endorsements

    def _read_signers(self) -> list[PrivateKey]:
        signers = [self._client.submit_signer.key]
        # The node may run elsewhere, and the governance key may be offline or have a passphrase.
        with suppress(LedgerError):
            signers.append(ChainKeys.read(self._client.folder.parent).node)
        if self._govern_key is not None and not is_encrypted_file(self._govern_key):
            with suppress(LedgerError):
                signers.append(read_key(self._govern_key, is_dev=False))
        return signers
