"""Splits files and request bodies into documents, in parts, so that large ones need little memory.

Tables are read by rows, JSON by lines if it has one document on each, and any other text as a whole. An invalid row
does not affect others. No I/O except for the given ``read``.
"""

import gzip
import io
import zlib
from collections.abc import Callable, Iterator, Sequence
from itertools import chain
from typing import Any, Final, NamedTuple

from ledger.errors import EncodingError
from ledgerd.base.tables.encodings import Encoding, detect_encoding
from ledgerd.cdr.captures.capture_file import READ_BYTES as CAPTURE_READ_BYTES
from ledgerd.cdr.captures.capture_file import is_capture
from ledgerd.cdr.files.file_summary import FileSummary
from ledgerd.cdr.platforms.base import (
    BODY_BYTES_MAX,
    Adapter,
    DocumentKind,
    FoundDocument,
    NonCallRow,
    TextReader,
)
from ledgerd.cdr.platforms.json_documents import JsonDocumentReader
from ledgerd.cdr.platforms.json_text import has_object_per_line
from ledgerd.cdr.platforms.kamailio.system_log import SystemLogReader, is_system_log
from ledgerd.cdr.platforms.masked_errors import mask_values
from ledgerd.cdr.platforms.table_header import open_table

PIECE_DOCUMENTS: Final = 100
"""The most documents in a chunk of a text that is read as a whole."""
READ_BYTES: Final = 32 * 1024
"""The number of bytes read at a time: a hundred rows or two, which take a few milliseconds."""
BEGIN_BYTES: Final = 256 * 1024
"""The number of bytes at the beginning of a text from which its format is detected."""
WHOLE_BYTES_MAX: Final = 64 * 1024 * 1024
"""Maximum size of a text that cannot be read line by line, such as a JSON array."""

Read = Callable[[int], bytes]
"""Returns the next bytes, up to the given number; empty at the end."""


class TextFormat(NamedTuple):
    """The detected format of a text that can be read in parts."""

    reader: TextReader
    encoding: Encoding
    start: int
    """The number of bytes before the first row."""
    line: int = 1
    """The line number of the first row."""
    head: bytes = b""
    """The text that has to precede any of the rows so that they can be read on their own, such as column names."""
    is_head_whole: bool = True
    """False if the text ends within the column names or other lines that precede the first row."""


class DocumentChunk(NamedTuple):
    """Some of the documents in a text."""

    found: list[FoundDocument]
    left_out: list[NonCallRow]
    body: bytes
    """The body of a post with only these documents."""
    notes: Sequence[str] = ()
    """Sentences about the whole text. The last chunk of a capture has a summary, and then what is missing from it."""
    summary: FileSummary | None = None
    """In the last chunk of an export."""


def detect_format(adapter: Adapter, begin: bytes) -> TextFormat | None:
    """Return the format of a text by its first bytes; None if it can only be read as a whole.

    Raises EncodingError for a table of another platform, and for data that is not text.
    """
    encoding = detect_encoding(begin)
    reader = adapter.text_reader()
    if reader is not None:
        return TextFormat(reader, encoding, encoding.mark_bytes)
    text, _ = encoding.to_utf8(begin[encoding.mark_bytes :])
    if adapter.table is not None:
        try:
            found = open_table(adapter.table, text)
        except EncodingError as error:
            raise mask_values(error) from None
        start = encoding.mark_bytes + encoding.encoded_size(text[: found.start])
        return TextFormat(found.sheet, encoding, start, found.line, found.head, found.is_head_whole)
    if adapter.kind is DocumentKind.KAMAILIO_ACC and is_system_log(text):
        return TextFormat(SystemLogReader(adapter), encoding, encoding.mark_bytes)
    return _json_lines(adapter, encoding) if adapter.has_json and has_object_per_line(text) else None


def _json_lines(adapter: Adapter, encoding: Encoding) -> TextFormat:
    return TextFormat(JsonDocumentReader(adapter), encoding, encoding.mark_bytes)


def check_supports_growing_files(adapter: Adapter) -> None:
    """Raise EncodingError if an adapter cannot read files to which the platform appends row by row."""
    if adapter.table is None and not adapter.has_json:
        raise EncodingError(
            "this platform's files cannot be followed while they are being written", where="source", actual=adapter.name
        )


def detect_growing_format(adapter: Adapter, begin: bytes) -> TextFormat:
    """Return the format of a file that grows row by row. Raises EncodingError like ``detect_format``."""
    if (opened := detect_format(adapter, begin)) is not None:
        return opened
    encoding = detect_encoding(begin)
    # Any program may have written the first lines of a new log.
    if adapter.kind is DocumentKind.KAMAILIO_ACC and begin[encoding.mark_bytes :].lstrip()[:1] not in {b"", b"{", b"["}:
        return TextFormat(SystemLogReader(adapter), encoding, encoding.mark_bytes)
    return _json_lines(adapter, encoding)


def read_documents(adapter: Adapter, read: Read) -> Iterator[DocumentChunk]:
    """Yield the documents of the text that ``read`` returns, in chunks.

    Raises EncodingError for another platform's text, or for one that is too long to be read as a whole; also the errors
    of ``read``.
    """
    begin = read_up_to(read, BEGIN_BYTES)
    if is_capture(begin):
        yield from _read_capture(adapter, begin, read)
        return
    opened = detect_format(adapter, begin) if begin.strip() else None
    yield from _read_whole(adapter, begin, read) if opened is None else _read_by_rows(opened, begin, read)


def _read_capture(adapter: Adapter, begin: bytes, read: Read) -> Iterator[DocumentChunk]:
    """Yield the CDRs of the calls in a packet capture. Their line is their number, in the order in which they ended."""
    # Imported here, because dpkt takes a tenth of a second to load.
    from ledgerd.cdr.captures.captured_calls import CaptureReader

    if adapter.kind is not DocumentKind.HEP:
        raise EncodingError("the file is a packet capture", where="file", hint="Use the pcap source to read it")
    pieces = chain([begin], iter(lambda: read(CAPTURE_READ_BYTES), b""))
    capture = CaptureReader(lambda _size: next(pieces, b""))
    count = 0
    try:
        for cdrs in capture.cdrs():
            # An empty chunk gives the caller a turn during a long stretch without calls.
            for first in range(0, len(cdrs) or 1, PIECE_DOCUMENTS):
                some = cdrs[first : first + PIECE_DOCUMENTS]
                found = [FoundDocument(cdr, None, number) for number, cdr in enumerate(some, count + 1)]
                count += len(some)
                yield DocumentChunk(found, [], b"[%b]" % b",".join(some))
    except EncodingError as error:
        if not count:
            raise
        yield DocumentChunk([FoundDocument(b"{}", error, count + 1)], [], b"{}")
    yield DocumentChunk([], [], b"", capture.notes())


def _read_by_rows(opened: TextFormat, begin: bytes, read: Read) -> Iterator[DocumentChunk]:
    text = data = b""
    line = opened.line
    chunks = _chunks(begin[opened.start :], read)
    coming = next(chunks, b"")
    is_end = is_cut = False
    while not is_end:
        # The last line may have no line end.
        data = data + coming
        coming = next(chunks, b"")
        is_end = not coming
        more, used = opened.encoding.to_utf8(data)
        text = text + more
        data = data[used:]
        if is_cut:
            # This is the rest of a line that is longer than any document. Its beginning was already refused.
            _, line_end, text = text.partition(b"\n")
            is_cut = not line_end
        taken = opened.reader.read_part(text, line, is_end=is_end)
        if taken.found or taken.left_out:
            yield DocumentChunk(taken.found, taken.left_out, taken.body or opened.head + text[: taken.size])
        is_cut = is_cut or (taken.size > 0 and text[taken.size - 1 : taken.size] != b"\n")
        text = text[taken.size :]
        line = line + taken.lines


def _chunks(begin: bytes, read: Read) -> Iterator[bytes]:
    yield from (begin[at : at + READ_BYTES] for at in range(0, len(begin), READ_BYTES))
    while chunk := read(READ_BYTES):
        yield chunk


def _read_whole(adapter: Adapter, data: bytes, read: Read) -> Iterator[DocumentChunk]:
    """Yield the documents of a text that is a single document or an array."""
    data = read_up_to(read, WHOLE_BYTES_MAX + 1, data)
    if len(data) > WHOLE_BYTES_MAX:
        expected = f"at most {WHOLE_BYTES_MAX} bytes, or one record per line"
        raise EncodingError("the file is too large to read as a single document", where="file", expected=expected)
    encoding = detect_encoding(data)
    text, _ = encoding.to_utf8(data[encoding.mark_bytes :])
    if adapter.has_json and text.lstrip()[:1] in {b"{", b"["}:
        for part in JsonDocumentReader(adapter).read_in_parts(text, PIECE_DOCUMENTS):
            yield DocumentChunk(part.found, part.left_out, part.body)
    elif text.strip():
        reasons = [(document, adapter.skip_reason(document)) for document in adapter.split(text)[0]]
        found = [FoundDocument(document, None, 1) for document, why in reasons if not why]
        yield DocumentChunk(found, [NonCallRow(1, why) for _, why in reasons if why], text)


def read_up_to(read: Read, size: int, begin: bytes = b"") -> bytes:
    """Add to ``begin`` until there are ``size`` bytes or the end is reached: a pipe may return less at a time."""
    # With short reads and this buffer, whose value is no copy, a long text is in memory only once.
    parts = io.BytesIO()
    parts.write(begin)
    while (missing := size - parts.tell()) > 0 and (data := read(min(missing, BEGIN_BYTES))):
        parts.write(data)
    return parts.getvalue()


GZIP_MAGIC: Final = b"\x1f\x8b"
"""The first bytes of every gzip file."""
FILE_BYTES_MAX: Final = 4 * 1024**3
"""Maximum size of a decompressed file, which is read in parts."""


class _ReaderFile(io.RawIOBase):
    """A file object around a ``read`` function."""

    def __init__(self, read: Read) -> None:
        self._read = read

    def readable(self) -> bool:
        """Return True: ``io`` asks whether the file can be read."""
        return True

    def readinto(self, buffer: Any, /) -> int:
        """Fill ``buffer`` with as many bytes as are available."""
        data = read_up_to(self._read, len(buffer))
        buffer[: len(data)] = data
        return len(data)


def gunzip_reader(read: Read, bytes_max: int = FILE_BYTES_MAX) -> Read:
    """Return a function that reads the text behind ``read``, decompressed if it is gzip.

    It raises EncodingError if compressed data is damaged or longer than ``bytes_max``, and the errors of ``read``.
    """
    source = io.BufferedReader(_ReaderFile(read))
    packed: gzip.GzipFile | None = None
    is_begun = False
    left = bytes_max

    def give(size: int) -> bytes:
        nonlocal packed, is_begun, left
        if not is_begun:
            packed = gzip.GzipFile(fileobj=source) if source.peek(2).startswith(GZIP_MAGIC) else None
            is_begun = True
        if packed is None:
            return source.read(size)
        try:
            data = packed.read(size)
        except gzip.BadGzipFile, EOFError, zlib.error:
            hint = "Get a fresh copy and resubmit the whole file: no call is counted twice"
            raise EncodingError("the gzip data is damaged or truncated", where="file", hint=hint) from None
        left -= len(data)
        if left < 0:
            hint = "Decompress it with gunzip and submit it, in parts if necessary: no call is counted twice"
            expected = f"at most {bytes_max:,} bytes"
            raise EncodingError("the data is too large when decompressed", where="file", expected=expected, hint=hint)
        return data

    return give


def gunzip_body(body: bytes) -> bytes:
    """Return the body of a post or message, decompressed if it is gzip. Raises EncodingError if damaged or too long."""
    if not body.startswith(GZIP_MAGIC):
        return body
    return read_up_to(gunzip_reader(io.BytesIO(body).read, BODY_BYTES_MAX), BODY_BYTES_MAX + 1)


def read_beginning(read: Read) -> tuple[bytes, Read]:
    """Read the first bytes of a file; return them, and a function that reads the whole file."""
    begin = bytearray()
    while len(begin) < BEGIN_BYTES and (more := read(BEGIN_BYTES - len(begin))):
        begin += more
    stream = io.BytesIO(bytes(begin))
    return bytes(begin), lambda size: stream.read(size) or read(size)
