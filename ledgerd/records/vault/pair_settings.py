"""A member's trunks, and what it knows of the other members' pair keys and trunks. The vault stores them encrypted."""

from typing import Final, NamedTuple

import msgspec

from ledgerd.records.partners.pair_linker import PairLinker, PairTrunk
from ledgerd.records.vault.vault import Vault

OPEN_END_MS: Final = (1 << 48) - 1
_TABLE: Final = "pair_settings"


class Period(NamedTuple):
    """A time in which a member marks its calls with another: it has a trunk, and the other's pair key."""

    since_ms: int
    until_ms: int = OPEN_END_MS


class PairSettings(msgspec.Struct, frozen=True):
    """All that pair links are made and read with, apart from the member's secret."""

    trunks: dict[str, PairTrunk] = {}
    """By name."""
    public_keys: dict[str, list[bytes]] = {}
    """Of each other member, the latest last. A member has several only if its secret has changed."""
    our_periods: dict[str, list[Period]] = {}
    their_periods: dict[str, list[Period]] = {}
    """Both by the other member, the latest last."""

    def make_linker(self, member_id: str, member_secret: bytes, chain_id: bytes) -> PairLinker | None:
        """Return what gives records their links; None without a trunk. Raises ConfigError."""
        if not self.trunks:
            return None
        latest = {member: keys[-1] for member, keys in self.public_keys.items()}
        return PairLinker(self.trunks, latest, member_id=member_id, member_secret=member_secret, chain_id=chain_id)


def seal_pair_settings(vault: Vault, settings: PairSettings, *, step_bytes: int = 1) -> bytes:
    """Encrypt the settings for the member's own nodes and agents, padded to a multiple of ``step_bytes``."""
    text = msgspec.json.encode(settings)
    return vault.encrypt_with_member_secret(text + b" " * (-len(text) % step_bytes), _TABLE.encode())


def open_pair_settings(vault: Vault, sealed: bytes) -> PairSettings:
    """Return the settings in a result of ``seal_pair_settings``. Raises StoreDamaged if they are another member's."""
    return msgspec.json.decode(vault.decrypt_with_member_secret(sealed, _TABLE.encode()), type=PairSettings)


def read_pair_settings(vault: Vault, chain_id: bytes) -> PairSettings:
    """Return the stored settings for a chain. Raises StoreError."""
    sealed = _read_sealed(vault).get(chain_id)
    return PairSettings() if sealed is None else open_pair_settings(vault, sealed)


def has_marked_calls(vault: Vault) -> bool:
    """Return whether the member has ever given its records links that a partner can read. Raises StoreError."""
    return any(open_pair_settings(vault, sealed).our_periods for sealed in _read_sealed(vault).values())


def _read_sealed(vault: Vault) -> dict[bytes, bytes]:
    with vault.read_connection() as db:
        if db.execute("SELECT 1 FROM sqlite_master WHERE name = ?", (_TABLE,)).fetchone() is None:
            return {}
        return dict(db.execute("SELECT chain_id, settings FROM pair_settings"))


def write_pair_settings(vault: Vault, chain_id: bytes, settings: PairSettings) -> None:
    """Store the settings for a chain. Raises StoreError."""
    sealed = seal_pair_settings(vault, settings)
    with vault.transaction() as db:
        db.execute("CREATE TABLE IF NOT EXISTS pair_settings (chain_id BLOB PRIMARY KEY, settings BLOB NOT NULL)")
        db.execute("INSERT OR REPLACE INTO pair_settings VALUES (?, ?)", (chain_id, sealed))
