"""Deletes the rows that the agent has stored from a proxy's spool, by overwriting them with white space.

The proxy appends without a lock, and OpenSIPS keeps the file open. Truncating, renaming or rewriting the file could
therefore lose a CDR. Overwriting cannot, and leaves every offset valid.

Source: docs/operate/privacy.md, "Erase personal data".
"""

import errno
import os
import secrets
from collections.abc import Callable
from typing import Final

from ledger.storage.durable_files import write_all
from ledgerd.agent.sources.rotations.rotated_files import OpenFile

_PIECE_BYTES: Final = 1024 * 1024
_MARK_BYTES: Final = 64
_NOT_WRITABLE: Final = frozenset({errno.EACCES, errno.EPERM, errno.EROFS})


def blank_rows(file: OpenFile, start: int, end: int, is_kept: Callable[[bytes], bool] | None) -> None:
    """Overwrite a range of whole rows, durably, unless the file is read-only or compressed. Raises OSError.

    is_kept: whether a row has to stay, because it was skipped.
    """
    if file.is_packed or start >= end:
        return
    try:
        fd = file.reopen_for_writing()
    except OSError as error:
        if error.errno in _NOT_WRITABLE:
            return
        raise
    try:
        offset = start
        while offset < end and (rows := file.read(offset, min(_PIECE_BYTES, end - offset))):
            rows = rows[: rows.rfind(b"\n") + 1] or rows
            if rows.strip():
                blank = b"\n".join(
                    row if is_kept is not None and row.strip() and is_kept(row) else b" " * len(row)
                    for row in rows.split(b"\n")
                )
                is_new_beginning = not offset and blank != rows and not blank[:_MARK_BYTES].strip()
                write_all(fd, _with_mark(blank) if is_new_beginning else blank, offset)
            offset += len(rows)
        os.fdatasync(fd)
    finally:
        os.close(fd)


def _with_mark(blank: bytes) -> bytes:
    """Mix in tabs at random, because a file is told from its rotations by its beginning."""
    mark = bytes(secrets.choice(b" \t") if byte == ord(" ") else byte for byte in blank[:_MARK_BYTES])
    return mark + blank[_MARK_BYTES:]
