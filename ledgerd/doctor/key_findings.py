"""Reports which keys and secrets are stored unencrypted.

Source: docs/operate/keys.md, "Check the protection".
"""

from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Final

from ledger.errors import LedgerError
from ledgerd.base.runtime.count_format import format_count
from ledgerd.base.runtime.keys.directory_protection import find_keys
from ledgerd.base.runtime.keys.passphrases import KEYS, PASSPHRASE_REQUIRED, without_prompts
from ledgerd.base.runtime.keys.protected_files import find_marker, try_to_unlock
from ledgerd.doctor.findings import DoctorFinding, bad, good

NAMES_SHOWN_MAX: Final = 12


def examine_keys(directory: Path) -> Iterator[DoctorFinding]:
    """Yield which keys of a directory are plain. Plain keys are the default, so that is not a fault."""
    try:
        inventory = find_keys(directory)
    except OSError as error:
        yield good("keys", str(directory), f"not checked: cannot read {error.filename}: {error.strerror}")
        return
    files = [*inventory.files, *inventory.governance, *inventory.outside]
    plain = [str(file.path).removeprefix(f"{directory}/") for file in files if file.is_plain]
    if not files:
        yield good("keys", str(directory), "no keys or secrets were found")
        return
    if not plain:
        yield good("keys", str(directory), f"{format_count(len(files), 'file')} with keys and secrets, all encrypted")
        return
    more = f" and {len(plain) - NAMES_SHOWN_MAX} more" if len(plain) > NAMES_SHOWN_MAX else ""
    names = ", ".join(plain[:NAMES_SHOWN_MAX]) + more
    yield good("keys", str(directory), f"not encrypted (see ledgerctl passphrase): {names}")


def examine_protected(directory: Path, examine: Callable[[], Iterable[DoctorFinding]]) -> list[DoctorFinding]:
    """Return the findings of ``examine`` about a directory's files, as far as its passphrase is known."""
    findings = list(examine_keys(directory))
    try:
        if not try_to_unlock(directory):
            what = f"without the passphrase, encrypted files are not checked for damage (set {KEYS.variable})"
            findings.append(good("keys", str(directory), what))
    except LedgerError as error:
        return [*findings, bad("keys", str(error.where or find_marker(directory)), error.what, error.hint)]
    # The governance key's passphrase is not worth asking for.
    with without_prompts():
        return findings + [finding for finding in examine() if PASSPHRASE_REQUIRED not in finding.what]
