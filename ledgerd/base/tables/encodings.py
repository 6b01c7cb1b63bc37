"""Detects and decodes the encoding of text files: byte order marks, UTF-16, Windows-1252, old Mac line ends.

The result is UTF-8 with line feeds. Invalid bytes are kept until ``decode_lenient`` reads the value that contains them.
"""

import codecs
import re
from typing import Final, NamedTuple

from ledger.errors import EncodingError
from ledgerd.base.tables.code_pages import find_encodings

BYTE_ORDER_MARK: Final = b"\xef\xbb\xbf"
ENCODINGS: Final = (
    "utf-8", "latin-1", *(f"cp{page}" for page in range(1250, 1259)), "koi8-r", "gb18030", "big5", "shift_jis",
    "euc-kr", "iso-8859-2", "cp437", "cp850", "cp852", "cp866", "mac-roman",
)  # fmt: skip
"""Encodings that a mapping may name: those in which spreadsheets save CSV in each country, and those of DOS.

Many old PBXs use the latter."""
SAMPLE_BYTES: Final = 1024
"""How much of a text without a byte order mark is examined for UTF-16, in which European letters alternate with zeros.
"""

_MARKS: Final = ((BYTE_ORDER_MARK, "utf-8"), (b"\xff\xfe", "utf-16-le"), (b"\xfe\xff", "utf-16-be"))
_OTHER_FORMATS: Final = (
    (
        b"PK\x03\x04",
        "an Excel workbook or another zip archive",
        "Save the sheet as CSV, or extract the file from the archive",
    ),
    (b"\xd0\xcf\x11\xe0", "a legacy Excel workbook", "Save the sheet as CSV"),
    (b"\x1f\x8b", "compressed with gzip", "Decompress it: gunzip -c FILE"),
    (b"BZh", "compressed with bzip2", "Decompress it: bunzip2 -c FILE"),
    (b"\xfd7zXZ", "compressed with xz", "Decompress it: xz -dc FILE"),
    (b"\x28\xb5\x2f\xfd", "compressed with zstd", "Decompress it: zstd -dc FILE"),
    (b"%PDF", "a PDF", "Export the calls as CSV or JSON"),
    (b"SQLite format 3", "an SQLite database", "Export its call table as CSV"),
)
"""First bytes of files that are not text, with the name of the format and a hint."""
_HTML_PAGE: Final = re.compile(rb"\s*(?:<!doctype html|<html|<table|<head|<body)", re.IGNORECASE)
_WORKBOOK: Final = re.compile(rb"\s*<\?xml[^>]*>\s*(?:<\?mso[^>]*>\s*)?<(?:\w+:)?Workbook\b")
_LONE_ZERO: Final = re.compile(rb"(?<!\0)\0(?!\0)")
_WINDOWS: Final = bytes(range(256)).decode("cp1252", "replace")
"""The character for each byte in Windows-1252; U+FFFD for the five bytes without a meaning."""


class Encoding(NamedTuple):
    """The encoding of a text file."""

    name: str
    mark_bytes: int = 0
    """Length of the byte order mark."""
    has_returns: bool = False
    """Lines end with a carriage return only, as on old Macs."""

    def to_utf8(self, data: bytes) -> tuple[bytes, int]:
        """Decode a part of the file to UTF-8; also return how many bytes were complete characters."""
        used = len(data)
        if self.name != "utf-8":
            decode = codecs.utf_16_le_decode if self.name == "utf-16-le" else codecs.utf_16_be_decode
            text, used = decode(data, "replace", False)
            data = text.encode()
        return (data.replace(b"\r", b"\n") if self.has_returns else data), used

    def encoded_size(self, text: bytes) -> int:
        """Return how many bytes ``text``, which is UTF-8, has in the file's own encoding."""
        return len(text) if self.name == "utf-8" else len(text.decode().encode(self.name))


def detect_encoding(begin: bytes) -> Encoding:
    """Return the encoding of a file by its first bytes. Raises EncodingError, with a hint, if it is not text."""
    for magic, what, hint in _OTHER_FORMATS:
        if begin.startswith(magic):
            raise EncodingError(f"the file is {what}", where="line 1", expected="text", hint=hint)
    if _WORKBOOK.match(begin):
        raise EncodingError(
            "the file is an Excel workbook in XML format", where="line 1", expected="text", hint="Save it as CSV"
        )
    name, mark_bytes = next(((name, len(mark)) for mark, name in _MARKS if begin.startswith(mark)), ("", 0))
    encoding = Encoding(name or _unicode_form(begin), mark_bytes)
    text, _ = encoding.to_utf8(begin[mark_bytes:])
    if _HTML_PAGE.match(text):
        hint = "It may be an error page, or an HTML table saved as .xls. Check it in a browser, or save it as CSV"
        raise EncodingError("the file is a web page", where="line 1", expected="call records", hint=hint)
    return encoding._replace(has_returns=b"\r" in text and b"\n" not in text)


def _unicode_form(begin: bytes) -> str:
    """Return the encoding of a text without a byte order mark. Only UTF-16 has zeros throughout."""
    sample = begin[: min(SAMPLE_BYTES, len(begin)) // 2 * 2]
    # A crash may leave a block of zeros in any file.
    if 8 * len(_LONE_ZERO.findall(sample)) <= len(sample) // 2:
        return "utf-8"
    found = find_encodings(sample, ("utf_16_le", "utf_16_be"))
    # The wrong byte order turns digits and separators into Chinese characters, which may look plausible too.
    best = max(found, key=lambda name: sum(map(str.isascii, sample.decode(name))), default="utf-8")
    return best.replace("_", "-")


def decode_file(body: bytes) -> bytes:
    """Return the text of a whole file without its byte order mark. Raises EncodingError if it is no text."""
    encoding = detect_encoding(body)
    return encoding.to_utf8(body[encoding.mark_bytes :])[0]


def decode_lenient(data: bytes, encoding: str = "utf-8") -> str:
    """Decode text as UTF-8, else in ``encoding``, else as Windows-1252 or Latin-1; never fails."""
    try:
        return data.decode()
    except UnicodeDecodeError:
        if encoding == "utf-8":
            return data.decode("utf-8", _WINDOWS_ERRORS)
    try:
        return data.decode(encoding)
    except UnicodeDecodeError:
        return data.decode("latin-1")


def _decode_as_windows(error: UnicodeError) -> tuple[str, int]:
    """Codec error handler that decodes invalid UTF-8 bytes as Windows-1252."""
    assert isinstance(error, UnicodeDecodeError)
    odd = error.object[error.start : error.end]
    return "".join(_WINDOWS[byte] if _WINDOWS[byte] != "\ufffd" else chr(byte) for byte in odd), error.end


_WINDOWS_ERRORS: Final = "ledgerd.windows"
codecs.register_error(_WINDOWS_ERRORS, _decode_as_windows)
