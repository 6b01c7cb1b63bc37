"""Reads from LevelDB's manifest which log has the latest writes.

LevelDB opens a directory without that log as if those writes had never been made. It creates a log before the manifest
names it, and deletes one only after the manifest names a later one, so no crash leaves the named log missing.

The file CURRENT names the manifest. That has the format of a log, and each of its writes is a list of tagged fields.
Source: LevelDB, doc/impl.md and db/version_edit.cc.
"""

from io import BytesIO
from pathlib import Path
from typing import Final

from ledger.storage.durable_files import is_regular_file
from ledger.storage.leveldb_log_repair import whole_writes

_COMPARATOR_TAG: Final = 1
_LOG_NUMBER_TAG: Final = 2


def find_missing_log(db: Path) -> Path | None:
    """Return the log that the manifest names, if the directory lacks it. Raises OSError."""
    manifest = db / Path((db / "CURRENT").read_bytes().decode("ascii", "replace").strip().replace("\0", "")).name
    numbers = [number for edit in whole_writes(manifest.read_bytes()) if (number := _log_number(edit))]
    if not numbers:
        # The database was created, but never opened.
        return None
    log = db / f"{numbers[-1]:06d}.log"
    return None if is_regular_file(log) else log


def _log_number(edit: bytes) -> int:
    """Return the number of the log that a write of the manifest names; 0 if none. Only a comparator precedes it."""
    fields = BytesIO(edit)
    tag = _read_varint(fields)
    if tag == _COMPARATOR_TAG:
        fields.read(min(_read_varint(fields), len(edit)))
        tag = _read_varint(fields)
    return _read_varint(fields) if tag == _LOG_NUMBER_TAG else 0


def _read_varint(fields: BytesIO) -> int:
    value = 0
    for shift in range(0, 64, 7):
        octet = int.from_bytes(fields.read(1))
        value |= (octet & 0x7F) << shift
        if octet < 0x80:
            break
    return value
