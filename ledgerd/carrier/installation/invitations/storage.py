"""What both sides of an invitation keep on disk. Each step replaces one file, so that any step can be repeated."""

from itertools import chain, count
from pathlib import Path

import msgspec

from ledger.crypto import PrivateKey
from ledger.errors import ConfigError
from ledger.storage.durable_files import disk_errors, is_present, replace_file
from ledgerd.base.runtime.file_owner import keep_owner
from ledgerd.base.runtime.keyfile import read_key, read_private_file, stored_secret
from ledgerd.carrier.installation.chain_list import find_lost_chains
from ledgerd.carrier.installation.directory import Carrier, Chain, ChainKeys, ChainSettings
from ledgerd.carrier.installation.invitations.messages import REPLY_BYTES_MAX, Offer


class PendingKeys(msgspec.Struct, frozen=True):
    """The private keys for a chain that does not exist yet."""

    node: bytes
    submit: bytes
    secret: bytes

    @classmethod
    def generate(cls) -> PendingKeys:
        """Return new random keys."""
        keys = ChainKeys.generate()
        return cls(keys.node.to_pem(), keys.submit.to_pem(), keys.secret)

    def load(self) -> ChainKeys:
        """Return the keys. Raises ConfigError."""
        node, submit = (PrivateKey.from_pem(pem, where="invitation") for pem in (self.node, self.submit))
        return ChainKeys(node, submit, self.secret)


def read_state[S: msgspec.Struct](file: Path, kind: type[S]) -> S:
    """Read the file of an invitation. Raises ConfigError."""
    try:
        return msgspec.json.decode(read_private_file(file, "invitation", bytes_max=3 * REPLY_BYTES_MAX), type=kind)
    except msgspec.DecodeError as error:
        hint = "Delete the file and start again with a new invitation"
        raise ConfigError(f"the invitation is damaged: {error}", where=str(file), hint=hint) from None


def write_state(file: Path, state: msgspec.Struct) -> None:
    """Replace the file of an invitation; the caller holds the lock of its directory. Raises StoreError."""
    # The service reads it while the command waits.
    with disk_errors(file), keep_owner(file.parent):
        replace_file(file, stored_secret(file, msgspec.json.encode(state)))


def private_chain_with(carrier: Carrier, partner: str) -> Chain | None:
    """Return the open private chain with a partner; None if there is none. Raises ConfigError."""
    for candidate in carrier.chains():
        is_private = not candidate.is_closed and not candidate.read_settings().shared
        if is_private and any(member.member_id == partner for member in candidate.read_genesis().members):
            return candidate
    return None


def _has_key(existing: Chain, key: PrivateKey) -> bool:
    """Return whether a chain has a node key. One whose key is missing or damaged belongs to another invitation."""
    try:
        return read_key(existing.node_key, is_dev=True).key_id == key.key_id
    except ConfigError:
        return False


def install_chain(carrier: Carrier, offer: Offer, keys: ChainKeys) -> Chain:
    """Create the chain of a confirmed offer, or return it if an interrupted attempt has created it already.

    A private chain is named after the partner. If the name is taken, as by a closed or lost chain, it gets a number.
    """
    base = offer.others(carrier.name)[0] if offer.kind == "private" else offer.genesis.name
    settings = ChainSettings(
        shared=offer.kind != "private", peers=offer.peers_of(carrier.name), await_admission=offer.kind == "admit"
    )
    lost = find_lost_chains(carrier.path)
    names = (name for name in chain([base], (f"{base}-{number}" for number in count(2))) if name not in lost)
    while is_present((existing := Chain(carrier, next(names))).path):
        if _has_key(existing, keys.node):
            return existing
    return carrier.add_chain(existing.name, offer.genesis, keys, settings)
