"""Runs ``ledgerctl vault`` commands in this process."""

from pathlib import Path

from typer.testing import CliRunner, Result

from ledger.commitment import make_private_part
from ledgerd.cli.ledgerctl import app
from ledgerd.records.vault.vault import RecordPosition, Vault, VaultEntry

SECRET = bytes(range(32))
NOVEMBER_MS = 1_795_231_128_494
ANNA, BEN = "+442071838750", "sip:ben@host.test"


def key(number: int) -> bytes:
    """Return a record key."""
    return number.to_bytes(16)


PARTS = {
    number: make_private_part(
        {"caller": caller, "callee": BEN, "call_id": f"call-{number}"}, [bytes([number, i]) * 16 for i in range(7)]
    )
    for number, caller in ((1, ANNA), (2, ANNA), (3, "+12025550123"))
}


class Commands:
    """Runs commands on one vault."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder / "vault"
        self._secret = folder / "secret"
        self._secret.write_text(SECRET.hex() + "\n")
        with_records = Vault(self.folder, SECRET)
        with_records.store([VaultEntry(key(number), NOVEMBER_MS, b"c" * 32, part) for number, part in PARTS.items()])
        with_records.store([], [RecordPosition(key(1), b"t" * 32, 1)])
        with_records.close()

    def run(self, *arguments: str, stdin: str = "") -> Result:
        """Run one command."""
        place = ("--vault", str(self.folder), "--member-secret", str(self._secret))
        return CliRunner().invoke(app, ["vault", *arguments, *place], input=stdin)

    def said(self, *arguments: str, stdin: str = "") -> str:
        """Run one command that does what it is told; return what it printed."""
        result = self.run(*arguments, stdin=stdin)
        assert result.exception is None
        return result.stdout

    def refused(self, *arguments: str) -> BaseException:
        """Run one that does not; return why."""
        result = self.run(*arguments)
        assert result.exception is not None
        return result.exception


def bytes_in(folder: Path, *, but: str = "") -> bytes:
    """Return every byte below a folder, without the files of a name."""
    paths = [path for path in sorted(folder.rglob("*")) if path.is_file() and not (but and path.match(but))]
    return b"".join(path.read_bytes() for path in paths)
