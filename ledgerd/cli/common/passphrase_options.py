"""The options that name the files of passphrases, and the checks of a new passphrase."""

from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from ledger.errors import ConfigError
from ledgerd.base.runtime.keys.passphrases import GOVERNANCE, KEYS, choose_passphrase

if TYPE_CHECKING:
    from ledgerd.base.runtime.keys.envelope import Lock

PassphraseFile = Annotated[
    Path | None,
    typer.Option(
        "--passphrase-file",
        metavar="FILE",
        help="File containing the passphrase of the keys. [default: LEDGERD_PASSPHRASE_FILE, else ask]",
    ),
]
GovernancePassphraseFile = Annotated[
    Path | None,
    typer.Option(
        "--governance-passphrase-file",
        metavar="FILE",
        help="File containing the governance key's passphrase. [default: LEDGERD_GOVERNANCE_PASSPHRASE_FILE, else ask]",
    ),
]


def choose_directory_lock(directory: Path) -> Lock:
    """Return a lock with a new passphrase for the keys and secrets of a directory. Raises ConfigError."""
    from ledgerd.base.runtime.keys.envelope import Lock

    hint = "Use --passphrase-file FILE, or run the command in a terminal"
    return Lock.with_new_salt(choose_passphrase(KEYS, str(directory), hint))


def check_locks(directory: Path, lock: Lock, governance: Lock | None, passphrase_file: Path | None) -> None:
    """Raise ConfigError for new passphrases that would not protect a directory or its governance key."""
    if governance is not None and governance.passphrase == lock.passphrase:
        raise ConfigError("a governance key needs a different passphrase from its directory", where=str(directory))
    for file in filter(None, (passphrase_file, GOVERNANCE.file)):
        if file.resolve().is_relative_to(directory.resolve()):
            raise ConfigError(
                "the passphrase file is inside the directory, so every backup would contain it",
                where=str(file),
                hint="Move it elsewhere",
            )
