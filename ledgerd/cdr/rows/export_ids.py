"""Marks each row of an export with the file that it is from. No I/O.

Two similar rows of one file are two calls, but two similar rows of two files are usually one.

Source: docs/operate/duplicates.md.
"""

import re
from collections.abc import Sequence
from hashlib import sha256
from typing import Final

from ledgerd.cdr.platforms.mapping.export_rows import DETAILS_FIELD

EXPORT_ID_FIELD: Final = "ledgerd_export"
"""The field of a row's document. It must not be the first one."""
FILE_BITS: Final = 32
"""The lower bits of an export's number are a hash of the file, and the higher ones a hash of its column names."""
IDENTICAL_ROW: Final = "the row repeats an earlier row of its file in every cell. Retry it only if it is a further call"
"""Why an agent without a router does not record it."""
_IDENTICAL: Final = '"is_identical":true'
_LAYOUTS: Final = (1 << 15) - 1
# Letters, so that no search for a telephone number can match them.
_TO_LETTERS: Final = str.maketrans("0123456789", "ghijklmnop")
_TO_DIGITS: Final = str.maketrans("ghijklmnop", "0123456789")
_MEMBER_START: Final = f',"{EXPORT_ID_FIELD}":"'
"""It is found much faster as a text than with a pattern."""
_MEMBER: Final = re.compile(f'{_MEMBER_START}([a-p]{{12}})"')
_MEMBERS: Final = re.compile(rf'{_MEMBER.pattern}(?:,"{DETAILS_FIELD}":\{{(?:"(?:[^"\\]|\\.)*+"|[^"}}])*+\}})?')


def make_export_id(column_names: Sequence[str], file_digest: bytes) -> str:
    """Return the value of ``EXPORT_ID_FIELD`` for the rows of a file."""
    names_digest = sha256("\0".join(column_names).encode("utf-8", "replace")).digest()
    layout = 1 + int.from_bytes(names_digest) % _LAYOUTS
    return f"{layout:04x}{file_digest[: FILE_BITS // 8].hex()}".translate(_TO_LETTERS)


def export_number(raw: str) -> int | None:
    """Return the number of the file that a row is from; None if its document names none."""
    member = _MEMBER.search(raw, start) if (start := raw.find(_MEMBER_START)) >= 0 else None
    return int(member[1].translate(_TO_DIGITS), 16) if member else None


def without_export_id(raw: str) -> str:
    """Return a row's document in the form that is equal in every file that has the row."""
    start = raw.find(_MEMBER_START)
    return raw if start < 0 else raw[:start] + _MEMBERS.sub("", raw[start:])


def is_identical_row(raw: str) -> bool:
    """Return whether a row's document has ``RowDetails.is_identical`` set. A cell's quotes would be escaped."""
    return _IDENTICAL in raw


def as_separate_row(document: bytes) -> bytes:
    """Return an identical row's document once a person has said that it is a call."""
    return document.replace(_IDENTICAL.encode(), b'"is_identical":false')
