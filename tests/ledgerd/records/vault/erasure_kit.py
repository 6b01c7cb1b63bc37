"""A vault with the calls of three people."""

from pathlib import Path

from ledger.commitment import PRIVATE_FIELDS, PrivatePart, check_field, make_private_part, party_commitment
from ledgerd.records.vault.vault import Vault, VaultEntry

SECRET = bytes(range(32))
NOVEMBER_MS = 1_795_231_128_494  # 2026-11-21
DAY_MS = 86_400_000
DECEMBER_MS = NOVEMBER_MS + 30 * DAY_MS
NOW_MS = DECEMBER_MS + 90 * DAY_MS
ANNA, BEN, CLEO = "+442071838750", "sip:ben@host.test", "+12025550123"


def key(number: int) -> bytes:
    """Return the record key of a number."""
    return number.to_bytes(16)


def part_of(number: int, caller: str, callee: str) -> PrivatePart:
    """Return the private part of a record, no two with the same salts."""
    values = {"caller": caller, "callee": callee, "call_id": f"call-{number}", "raw": f"{caller} -> {callee}"}
    return make_private_part(values, [bytes([number, i]) * 16 for i in range(7)])


class Keeper:
    """A vault and what was put into it."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.vault = Vault(folder, SECRET)
        self.parts: dict[int, PrivatePart] = {}

    def put(self, number: int, caller: str = ANNA, callee: str = BEN, setup_ms: int = NOVEMBER_MS) -> None:
        """Keep one record."""
        part = self.parts[number] = part_of(number, caller, callee)
        self.vault.store([VaultEntry(key(number), setup_ms, self.vault.content_hash(b"x"), part)])

    def reopen(self) -> None:
        """Close and open."""
        self.vault.close()
        self.vault = Vault(self.folder, SECRET)

    def shown(self, number: int) -> set[str]:
        """Return which fields are there, each checked against the commitment and its proof."""
        view = self.vault.private_view(key(number))
        assert view is not None
        part = self.parts[number]
        for name, field in view.fields.items():
            assert field == part.fields[PRIVATE_FIELDS.index(name)]
            proven, path = view.prove(name)
            check_field(proven, path, party_commitment(part))
        assert set(view.erased) == set(PRIVATE_FIELDS) - set(view.fields)
        return set(view.fields)

    def all_shown(self) -> list[set[str]]:
        """Return the same of every record."""
        return [self.shown(number) for number in self.parts]

    def on_disk(self) -> bytes:
        """Return every byte of the vault's files."""
        self.vault.close()
        return b"".join(path.read_bytes() for path in sorted(self.folder.iterdir()))
