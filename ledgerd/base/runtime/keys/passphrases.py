"""Gets passphrases from a file, a systemd credential or the terminal. No argument or variable ever contains one.

Source: docs/operate/keys.md, "Give programs the passphrase".
"""

import codecs
import getpass
import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, NamedTuple

from ledger.errors import ConfigError, config_errors

LINE_BYTES_MAX: Final = 1023
"""``openssl`` reads no more of a passphrase."""
PASSPHRASE_REQUIRED: Final = "a passphrase is required"  # noqa: S105 - a message


class PassphraseError(ConfigError):
    """The passphrase of an encrypted file is wrong or missing."""


class PassphraseRequired(PassphraseError):
    """No passphrase was given for an encrypted file."""


class PinRefused(ConfigError):
    """A hardware token has refused its PIN, or would lock itself after one more wrong one."""


@dataclass
class _Process:
    """What this process knows.

    Attributes:
        known: passphrases that were typed, or with which a long-running program has started.
        piped: by path, the lines that were read from pipes, which give them only once.
    """

    known: list[bytes] = field(default_factory=list, repr=False)
    piped: dict[Path, bytes] = field(default_factory=dict, repr=False)
    may_prompt: bool = True


_process: Final = _Process()


class Source(NamedTuple):
    """Where one kind of passphrase is configured.

    Attributes:
        variable: the environment variable that names its file.
        credential: its name as a systemd credential.
    """

    variable: str
    credential: str

    @property
    def file(self) -> Path | None:
        """The file that has the passphrase; None if none is configured."""
        named = os.environ.get(self.variable)
        return Path(named) if named else credential_file(self.credential)

    def read(self) -> bytes | None:
        """Return the passphrase; None if none is configured. Raises ConfigError."""
        file = self.file
        return None if file is None else read_line(file, "passphrase")

    def use_file(self, file: Path | None) -> None:
        """Apply an option that names the file, also for the processes that this one starts."""
        if file is not None:
            os.environ[self.variable] = str(file.absolute())


KEYS: Final = Source("LEDGERD_PASSPHRASE_FILE", "ledgerd.passphrase")
GOVERNANCE: Final = Source("LEDGERD_GOVERNANCE_PASSPHRASE_FILE", "ledgerd.governance-passphrase")


def credential_file(name: str) -> Path | None:
    """Return the file of a systemd credential; None if this process has none of that name."""
    directory = os.environ.get("CREDENTIALS_DIRECTORY")
    return Path(directory, name) if directory and Path(directory, name).exists() else None


def read_line(file: Path, description: str) -> bytes:
    """Return the first line of a file, without its end or a byte order mark. Raises PassphraseError."""
    if file in _process.piped:
        return _process.piped[file]
    try:
        with config_errors(f"cannot read the {description}", str(file)), file.open("rb") as stream:
            data = stream.readline(2 * LINE_BYTES_MAX)
    except ConfigError as error:
        raise PassphraseError.from_error(error) from None
    line = data.removeprefix(codecs.BOM_UTF8).removesuffix(b"\n").removesuffix(b"\r")
    if not 0 < len(line) <= LINE_BYTES_MAX or b"\0" in line:
        expected = f"a first line of 1 to {LINE_BYTES_MAX} bytes in UTF-8"
        raise PassphraseError(f"invalid {description}", where=str(file), expected=expected)
    if not file.is_file():
        _process.piped[file] = line
    return line


def can_prompt() -> bool:
    """Return whether a person can be asked."""
    return _process.may_prompt and sys.stdin is not None and sys.stdin.isatty()


def prompt(question: str) -> bytes:
    """Return what a person types at the terminal, without showing it; empty if there is no one to ask."""
    if not can_prompt():
        return b""
    try:
        return os.fsencode(getpass.getpass(question))
    except EOFError:
        return b""


def choose_passphrase(source: Source | None, subject: str, hint: str) -> bytes:
    """Return a new passphrase: that of ``source``, or else one that is typed twice. Raises PassphraseError.

    subject: what it will protect. hint: how to give it without a terminal.
    """
    passphrase = None if source is None else source.read()
    if passphrase is not None:
        return passphrase
    passphrase = prompt(f"New passphrase for {subject}: ")
    if not passphrase:
        raise PassphraseError("a new passphrase is required", where=subject, hint=hint)
    if len(passphrase) > LINE_BYTES_MAX:
        raise PassphraseError("the passphrase is too long", where=subject, expected=f"at most {LINE_BYTES_MAX} bytes")
    if prompt("Repeat it: ") != passphrase:
        raise PassphraseError("the two passphrases differ", where=subject)
    return passphrase


def known_passphrases() -> list[bytes]:
    """Return the passphrases that this process has remembered."""
    return list(_process.known)


def remember(*passphrases: bytes) -> None:
    """Try these passphrases on every encrypted file from now on."""
    _process.known += [passphrase for passphrase in passphrases if passphrase not in _process.known]


def stop_prompting() -> None:
    """Never ask at the terminal again: a running service must not wait for a person."""
    _process.may_prompt = False


@contextmanager
def without_prompts() -> Iterator[None]:
    """Do not ask at the terminal while the context is open."""
    may_prompt = _process.may_prompt
    _process.may_prompt = False
    try:
        yield
    finally:
        _process.may_prompt = may_prompt
