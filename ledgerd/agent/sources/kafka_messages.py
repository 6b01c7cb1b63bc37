"""Parses the CDRs in Kafka messages. A message has the same formats as an HTTP request to the agent, or a file.

The error for an unreadable document names topic, partition and offset. Other documents are not affected.

Source: docs/connect/kafka.md, "Messages".
"""

import io
from collections.abc import Iterator
from typing import Final

from ledger.errors import ConfigError, EncodingError, LedgerError
from ledgerd.agent.sources.spooler import (
    PLAIN_BYTES_MAX,
    check_post_without_cdrs,
    describe_fault,
    validate_document,
)
from ledgerd.base.tables.encodings import decode_file
from ledgerd.cdr.files.document_reader import gunzip_body, read_documents
from ledgerd.cdr.invalid_record_limit import (
    check_line_count,
    check_skipped_rows,
    has_too_many_invalid,
    too_many_invalid_error,
)
from ledgerd.cdr.platforms.base import Adapter, FoundDocument

SCHEMA_BYTES: Final = 5
"""Length of the prefix that serializers with a schema registry write: a zero byte, and a schema id of 4 bytes."""
NO_JSON: Final = "Avro or Protobuf with a schema registry prefix is not supported"
BLANKS: Final = b" \t\r\n\0"
"""The characters that may surround the only line of a message. In UTF-16, there are zeros between them."""


class MessageReader:
    """Reads the messages of one topic."""

    def __init__(self, adapter: Adapter, columns: str = "", *, where: str = "columns") -> None:
        """columns: the column names, for messages that contain rows of a table without them. Raises ConfigError."""
        self._adapter = adapter
        self._is_plain = adapter.is_plain
        table = adapter.table
        if columns and (table is None or not table.has_names):
            raise ConfigError(
                "this option does not apply to this source",
                where=where,
                hint="Remove it, or use a source whose files have a header row",
            )
        self._head = f"{columns.strip()}\n".encode() if columns else b""

    def read(self, value: bytes | None, place: str) -> Iterator[FoundDocument]:
        """Yield the documents of a message, each validated; an empty message has none.

        place: topic, partition and offset of the message, with which the fault of an unreadable document begins.
        """
        if not value or value.isspace():
            return
        message = value
        try:
            value = gunzip_body(value)
            check_line_count(value)
        except EncodingError as error:
            yield FoundDocument(message, _add_place(error, place))
            return
        if value[:2] == b"\0\0":
            if value[SCHEMA_BYTES : SCHEMA_BYTES + 1] not in {b"{", b"["}:
                yield FoundDocument(value, EncodingError(NO_JSON, where=place, expected="JSON or CSV"))
                return
            value = value[SCHEMA_BYTES:]
        good = self._read_plain(value) if self._is_plain else None
        if good is not None:
            yield from good
            return
        try:
            yield from self._read_text(value, place)
        except EncodingError as error:
            # The message, or the rest of it, does not have the platform's format. A large one is kept compressed.
            yield FoundDocument(message if len(value) > PLAIN_BYTES_MAX else value, _add_place(error, place))
        except Exception as error:  # noqa: BLE001 - a fault of this program must not stop all that comes after it
            yield FoundDocument(value, EncodingError(f"internal error: {type(error).__name__}", where=place))

    def _read_text(self, value: bytes, place: str) -> Iterator[FoundDocument]:
        """Yield the documents of a message in any format. Raises EncodingError."""
        text = self._head + decode_file(value) if self._head else value
        has_lines = not {*b"\r\n"}.isdisjoint(value.strip(BLANKS))
        valid = invalid = skipped = 0
        for piece in read_documents(self._adapter, io.BytesIO(text).read):
            skipped += len(piece.left_out)
            check_skipped_rows(calls=valid + invalid, skipped=skipped)
            for found in piece.found:
                if has_too_many_invalid(valid=valid, invalid=invalid):
                    raise too_many_invalid_error(EncodingError, valid=valid, invalid=invalid)
                one = validate_document(self._adapter, found)
                valid = valid + (one.fault is None)
                invalid = invalid + (one.fault is not None)
                # The column names that were added before the message do not count as a line of it.
                line = one.line - bool(self._head) if has_lines else 0
                yield one if one.fault is None else one._replace(fault=_add_place(one.fault, place, line))
        if not valid + invalid + skipped:
            check_post_without_cdrs(text)

    def _read_plain(self, value: bytes) -> list[FoundDocument] | None:
        """Return the documents of a message in the usual format; None if one of them needs the full parser."""
        if len(value) > PLAIN_BYTES_MAX:
            return None
        try:
            if not value.isascii():
                value.decode()
            documents, _ = self._adapter.split(value)
            found = [validate_document(self._adapter, FoundDocument(document)) for document in documents]
        except EncodingError, UnicodeDecodeError:
            return None
        return None if any(one.fault is not None for one in found) else found


def _add_place(fault: LedgerError, place: str, line: int = 0) -> LedgerError:
    """Return a fault with topic, partition and offset of its message."""
    return EncodingError(describe_fault(fault, line), where=place)
