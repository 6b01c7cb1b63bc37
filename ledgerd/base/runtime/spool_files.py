"""Reads and writes the small files of an agent's spool: lock, format version, id, and the position reached so far."""

import contextlib
import secrets
import zlib
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from ledger.errors import StoreDamaged, StoreVersion
from ledger.storage import data_directory
from ledger.storage.durable_files import is_present, replace_file, sync_directory

ID_BYTES: Final = 16
COPIES_SUFFIX: Final = "-copies"
"""Of the directory beside a router's spool that has copies of some of its tables."""
ROUTER_COPIES: Final = f"agent{COPIES_SUFFIX}"
"""Its name in a carrier's directory."""
FORMAT_LINE: Final = "ledger-agent spool 1\n"
RESTORING: Final = ".restoring"
"""Name of a file that marks an incomplete restore in a spool directory."""


class SpoolPosition(NamedTuple):
    """The position of a CDR in an agent's spool, its queue of CDRs on the disk."""

    segment: int
    """Number in the name of the segment."""
    offset: int
    """Bytes from the beginning of the segment."""
    sequence: int
    """Sequence number of the CDR at this position, or of the next one if the spool ends here."""


class _Cursor(msgspec.Struct, forbid_unknown_fields=True):
    """The contents of the file ``cursor``, which has the position before which all CDRs are processed."""

    segment: int
    offset: int
    sequence: int
    check: int
    """CRC-32 of the three numbers in decimal, separated by spaces."""


def lock_spool(directory: Path) -> int:
    """Lock the spool for this process, and return the file descriptor that holds the lock.

    Raises StoreLocked naming the process that has locked it, OSError.
    """
    return data_directory.lock(
        directory, "spool", "Stop the other agent first, or use a separate spool directory for this one"
    )


def check_or_write_format(directory: Path) -> None:
    """Check the format version of a spool, or write that of a new one. Raises StoreVersion, StoreDamaged, OSError."""
    path = directory / "FORMAT"
    if not is_present(path):
        if is_present(directory / RESTORING):
            hint = "Run ledgerctl restore again"
            raise StoreDamaged("the restore from a backup did not finish", where=str(directory), hint=hint)
        if any(directory.glob("*.seg")):
            raise StoreDamaged(
                "the spool's format marker is missing",
                where=str(path),
                hint=f"Add this line to the file: {FORMAT_LINE}",
            )
        replace_file(path, FORMAT_LINE.encode())
        sync_directory(directory.parent)
        return
    text = path.read_bytes()[:100].decode("ascii", "replace")
    if text != FORMAT_LINE:
        raise StoreVersion(
            "unsupported spool format",
            where=str(path),
            expected=FORMAT_LINE.strip(),
            actual=text.strip(),
            hint=("Drain the spool with the release that wrote it, then start this release with a new spool directory"),
        )


def read_cursor(directory: Path) -> SpoolPosition | None:
    """Return the saved position before which all CDRs are processed. Raises OSError.

    Returns None if the file is missing or damaged.
    """
    try:
        cursor = msgspec.json.decode((directory / "cursor").read_bytes(), type=_Cursor)
    except FileNotFoundError, msgspec.DecodeError, UnicodeDecodeError:
        return None
    position = SpoolPosition(cursor.segment, cursor.offset, cursor.sequence)
    return position if cursor.check == _cursor_checksum(position) and min(position) >= 0 else None


def write_cursor(directory: Path, position: SpoolPosition) -> None:
    """Save the position before which all CDRs are processed, and sync the file. Raises OSError."""
    replace_file(directory / "cursor", msgspec.json.encode(_Cursor(*position, _cursor_checksum(position))) + b"\n")


def _cursor_checksum(position: SpoolPosition) -> int:
    return zlib.crc32(b"%d %d %d" % position)


def spool_id(directory: Path) -> bytes:
    """Return the random 16-byte id of the spool, which is created with the first call. Raises OSError."""
    path = directory / "id"
    with contextlib.suppress(FileNotFoundError, ValueError):
        found = bytes.fromhex(path.read_text("ascii"))
        if len(found) == ID_BYTES:
            return found
    made = secrets.token_bytes(ID_BYTES)
    replace_file(path, made.hex().encode())
    return made
