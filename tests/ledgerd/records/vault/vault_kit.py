"""Entries for a vault."""

from ledger.commitment import PrivatePart, make_private_part
from ledgerd.records.vault.vault import Vault, VaultEntry

SECRET = bytes(range(32))
NOVEMBER_MS = 1_795_231_128_494  # 2026-11-21
DECEMBER_MS = NOVEMBER_MS + 30 * 86_400_000
CALLER, CALLEE, CALL_ID = "+442071838750", "sip:anna.example@host.test", "call-4711@host.test"


def private_part(caller: str = CALLER) -> PrivatePart:
    """Return a private part with numbers that a test can look for."""
    return make_private_part(
        {"caller": caller, "callee": CALLEE, "call_id": CALL_ID}, [bytes([i]) * 32 for i in range(7)]
    )


def entry(
    vault: Vault, number: int, *, caller: str = CALLER, setup_ms: int = NOVEMBER_MS, text: bytes = b"x"
) -> VaultEntry:
    """Return an entry whose record key is ``number``."""
    return VaultEntry(number.to_bytes(16), setup_ms, vault.content_hash(text), private_part(caller))


def key(number: int) -> bytes:
    """Return the record key of ``entry``."""
    return number.to_bytes(16)


def forget(vault: Vault, party: str) -> None:
    """Shred a subject."""
    vault.erasure.erase_party(party, reason="asked to", now_ms=DECEMBER_MS)
