"""The Adapter, which reads the documents of a platform, and functions that many adapters share.

An adapter has no I/O: it converts bytes to a ``Source``, or raises an error that names the field. Unknown fields are
kept in ``raw`` and otherwise ignored.
"""

from collections.abc import Callable, Mapping
from enum import IntEnum
from functools import cache
from typing import Any, Final, NamedTuple, Protocol

import msgspec

from ledger.errors import EncodingError, FieldError, LedgerError
from ledgerd.base.tables.csv_rows import ROW_BYTES_MAX
from ledgerd.cdr.platforms.masked_errors import mask_values
from ledgerd.cdr.platforms.parsed_calls import Source
from ledgerd.cdr.platforms.table_format import TableFormat

JSON: Final = "application/json"
ANY_TYPES: Final = frozenset({"", "text/plain", "application/octet-stream", "application/x-www-form-urlencoded"})
"""Generic Content-Types, which do not identify a format; the last one is curl's default."""
JSON_TYPES: Final = frozenset({
    "application/json", "text/json", "application/x-ndjson", "application/ndjson", "application/jsonl",
    "application/x-jsonlines", "application/jsonlines", "application/json-seq",
})  # fmt: skip
TABLE_TYPES: Final = frozenset({
    "text/csv", "application/csv", "application/x-csv", "text/x-csv", "text/comma-separated-values",
    "text/x-comma-separated-values", "text/tab-separated-values", "application/vnd.ms-excel",
})  # fmt: skip
"""Content-Types of CSV files. Browsers on machines with Excel send the last one."""

BODY_BYTES_MAX: Final = 64 * 1024 * 1024
"""Maximum size of one post: enough for the 200,000 rows that a usual PBX exports for a day."""

DOCUMENTS_PER_BODY_MAX: Final = 1000
"""The most documents that ``Adapter.split`` returns. A longer post is read in parts."""

DOCUMENT_BYTES_MAX: Final = ROW_BYTES_MAX
"""Maximum size of a document: adapters accept 64 KiB of text, which is six times as long with JSON escapes."""

TIME_MS_MAX: Final = 4_102_444_800_000
"""The beginning of 2100, in milliseconds since 1970. Later times are invalid."""
COUNTER_MAX: Final = 2**63 - 1
U32_MAX: Final = 2**32 - 1

_PLAIN: Final = msgspec.json.Decoder()
_SECONDS_DIGITS_MAX: Final = 10
_FRACTION_DIGITS_MAX: Final = 9


class DocumentKind(IntEnum):
    """The type of a document, which determines its adapter. The spool stores it as a byte; numbers are never reused."""

    KAMAILIO = 1
    """One ``acc_json`` CDR: a JSON object."""
    KAMAILIO_ACC = 2
    """One ``acc_json`` line of a single transaction: an INVITE or a BYE."""
    RTPENGINE = 3
    """Answer of rtpengine to ``query`` or ``delete``."""
    FREESWITCH_JSON = 4
    FREESWITCH_XML = 5
    ASTERISK_CSV = 6
    """One row of ``Master.csv``."""
    ASTERISK_JSON = 7
    OPENSIPS = 8
    """One ``E_ACC_CDR`` event."""
    CUCM_CDR = 9
    """One row of a CDR file, as a JSON object by the names in its first line."""
    CUCM_CMR = 10
    VQ_REPORT = 11
    """Body of an RFC 6035 PUBLISH."""
    RTCP_XR = 12
    """Values of an RFC 3611 VoIP metrics block, as a JSON object."""
    MAPPED = 13
    """A row of CSV or a JSON object that is read by a mapping file, as a JSON array of the mapping's name and the
    row."""
    PLAYER = 14
    """A player's report on a streaming session, as a JSON object."""
    CMCD = 15
    """A streaming session from the log of a delivery server, as a JSON object."""
    RADIUS = 16
    """The attributes of a RADIUS accounting request, as a JSON object by their names."""
    HEP = 17
    """A call from mirrored SIP traffic, as a JSON object that the agent made."""


class FoundDocument(NamedTuple):
    """A document found in a file or request body, with its position."""

    document: bytes
    fault: LedgerError | None = None
    """Why the document is invalid, if that is already known."""
    line: int = 0
    """The line on which the document begins, from 1; 0 if the text is not read by lines."""
    source: Source | None = None
    """The parsed document, if it was already parsed."""
    prepared: bytes = b""
    """What a worker has computed from it, for the spool's cache."""


class NonCallRow(NamedTuple):
    """A row that is not a call, such as a total."""

    line: int
    why: str


class ParsedTextPart(NamedTuple):
    """The documents at the beginning of a text, and the length of the text that was read."""

    found: list[FoundDocument]
    left_out: list[NonCallRow]
    size: int
    """The number of bytes that were read."""
    lines: int
    body: bytes = b""
    """The body with which these documents can be posted; empty if the text that was read can be posted as it is."""


class TextReader(Protocol):
    """Reads the documents of one text, in parts."""

    def read_part(self, text: bytes, line: int, *, is_end: bool) -> ParsedTextPart:
        """Return the documents in the complete rows at the beginning of ``text``.

        line: number of the first row. is_end: nothing follows, so an incomplete last row is returned too.
        """


Split = Callable[[bytes], tuple[list[bytes], bool]]
"""Returns the documents in a post, and whether they came as an array of some kind. Raises EncodingError."""


class Adapter:
    """Reads the documents of one platform. Only errors raised by ``read`` may quote private values.

    Attributes:
        name: the last part of the ingest path, ``/v1/ingest/NAME``.
        kind: the type of its documents in the spool.
        media_types: the accepted Content-Types.
        read: parses a document. Raises EncodingError or FieldError, which may quote private values.
        table: the format of its tables, None for a platform without tables.
        has_json: the platform writes JSON; a file or post may have any number of documents.
        is_plain: ``split`` finds every document of a valid post, and skips none. False for tables, for example.
        depends_on_options: its options can give a document other times, numbers or another Call-ID. The service then
            recognises a repeated row by its text, because other options would make it look like another call.
        has_calls: its documents are CDRs, so a dead letter may be an unbilled call and can stop a closing. False for
            quality reports and streaming sessions.
        is_sent_by_devices: phones or players send its documents. Their addresses may be personal data, so they are
            not used to name a source.
    """

    is_plain = True

    def __init__(
        self,
        name: str,
        kind: DocumentKind,
        read: Callable[[bytes], Source],
        split: Split | None = None,
        *,
        media_types: frozenset[str] = frozenset({JSON}),
        table: TableFormat | None = None,
        depends_on_options: bool = False,
        has_calls: bool = True,
        is_sent_by_devices: bool = False,
    ) -> None:
        """split: returns the documents in a post; by default those in a JSON object or an array of objects."""
        self.name = name
        self.kind = kind
        self.media_types = media_types
        self.read = read
        self.table = table
        self.depends_on_options = depends_on_options
        self.has_calls = has_calls
        self.is_sent_by_devices = is_sent_by_devices
        self.is_plain = self.is_plain and table is None
        self.has_json = JSON in media_types
        self.answers: Mapping[str, str] = {}
        """What its options say about its CDRs, by the name of the question."""
        self._split = split or split_json

    @property
    def media_type(self) -> str:
        """Return the media type of this platform's files."""
        return JSON if JSON in self.media_types else min(self.media_types)

    def accepted_types(self) -> frozenset[str]:
        """Return the accepted Content-Types of a post, including the usual wrong ones."""
        others = TABLE_TYPES if self.table is not None else JSON_TYPES if self.has_json else frozenset()
        return self.media_types | ANY_TYPES | others

    def split(self, body: bytes) -> tuple[list[bytes], bool]:
        """Return the documents in a post, and whether they were in an array.

        Tables, logs and mapped JSON are not split by this, but read in parts: ``cdr.files.document_reader``.
        Raises EncodingError for a body with no document, more than DOCUMENTS_PER_BODY_MAX, or of another platform.
        """
        try:
            return self._split(body)
        except EncodingError as error:
            raise mask_values(error) from None

    def validate_or_parse(self, document: bytes) -> Source:
        """Parse a document that has just arrived. Raises EncodingError or FieldError.

        Unlike ``parse``, this may also refuse a valid document that is not a call, such as a request for a password.
        """
        return self.parse(document)

    def parse(self, document: bytes) -> Source:
        """Parse a document into a call, or a part of one. Raises EncodingError or FieldError, never anything else."""
        try:
            return self.read(document)
        except EncodingError as error:
            raise mask_values(error) from None

    def may_have_question(self, document: bytes) -> bool:
        """Return whether a document that was not parsed has to be, because its call may have a ``question``."""
        if self.kind is DocumentKind.MAPPED:
            return b"MEDIA_TIMEOUT" in document
        return self.kind in {DocumentKind.OPENSIPS, DocumentKind.FREESWITCH_JSON, DocumentKind.FREESWITCH_XML}

    def skip_reason(self, _document: bytes) -> str:
        """Return why a document is not recorded, such as a total below a table; empty if it is a call."""
        return ""

    def text_reader(self) -> TextReader | None:
        """Return a reader for texts whose documents have several lines; None if each line is a document."""
        return None


class AdapterFactory(Protocol):
    """A function that creates an adapter from its table in the agent's configuration."""

    def __call__(self, options: Mapping[str, Any]) -> Adapter:
        """Return an adapter with these options. Raises ConfigError naming the invalid one."""


def split_json(body: bytes) -> tuple[list[bytes], bool]:
    """Return the JSON documents in a body, each unchanged, and whether they were in an array.

    Raises EncodingError if the body is not JSON, or an empty or too long array.
    """
    try:
        if not body.lstrip(b" \t\r\n").startswith(b"["):
            return [bytes(msgspec.json.decode(body, type=msgspec.Raw))], False
        documents = [bytes(raw) for raw in msgspec.json.decode(body, type=list[msgspec.Raw])]
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise EncodingError(
            "the body is not valid JSON", where="body", expected="a CDR or an array of CDRs", actual=error
        ) from None
    check_document_count(len(documents))
    return documents, True


def check_document_count(count: int) -> None:
    """Raise EncodingError for a post with no document, or with more than DOCUMENTS_PER_BODY_MAX."""
    if not 1 <= count <= DOCUMENTS_PER_BODY_MAX:
        expected = f"1 to {DOCUMENTS_PER_BODY_MAX}"
        raise EncodingError("wrong number of CDRs", where="body", expected=expected, actual=count)


def check_document_size(document: bytes) -> None:
    """Raise EncodingError for a document with more than DOCUMENT_BYTES_MAX bytes."""
    if len(document) > DOCUMENT_BYTES_MAX:
        expected = f"at most {DOCUMENT_BYTES_MAX} bytes"
        raise EncodingError("the CDR is too long", where="cdr", expected=expected, actual=f"{len(document)} bytes")


def decode_or_none[T](text: bytes | str, kind: type[T]) -> T | None:
    """Decode JSON as a type, None if ``text`` is not JSON, or JSON of another type."""
    try:
        value: T = _decoder_of(kind).decode(text)
    except msgspec.MsgspecError, UnicodeError, RecursionError, ValueError:
        return None
    return value


_decoder_of: Final[Callable[[Any], msgspec.json.Decoder[Any]]] = cache(msgspec.json.Decoder)


def decode_json(document: bytes, decoder: msgspec.json.Decoder[Any] = _PLAIN) -> object:
    """Decode one JSON document. Raises EncodingError."""
    check_document_size(document)
    try:
        return decoder.decode(document)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError, ValueError) as error:
        raise EncodingError("invalid JSON", where="cdr", expected="a JSON object", actual=error) from None


def decode_if_json(value: object, decoder: msgspec.json.Decoder[Any] = _PLAIN) -> object:
    r"""Return the object or list that a text contains as JSON; any other value unchanged.

    Queues and log collectors may encode JSON as a string within JSON, even twice: ``{"msg": "{\"call_id\": 17}"}``.
    """
    if not isinstance(value, str) or value.lstrip()[:1] not in {"{", "[", '"'}:
        return value
    try:
        found = decoder.decode(value)
    except msgspec.MsgspecError, UnicodeError, RecursionError, ValueError:
        return value
    found = decode_if_json(found, decoder)
    return found if isinstance(found, dict | list) else value


def decimal_seconds_to_ms(text: str, field: str) -> int:
    """Return ``1795231128.494`` as 1795231128494, without a float; finer digits are cut off.

    Raises FieldError unless the text is a number with at most nine decimals, and before 2100.
    """
    seconds, point, fraction = text.partition(".")
    digits = seconds + fraction
    is_number = digits.isdecimal() and digits.isascii() and bool(fraction) == bool(point)
    if not is_number or not 1 <= len(seconds) <= _SECONDS_DIGITS_MAX or len(fraction) > _FRACTION_DIGITS_MAX:
        raise FieldError("invalid time", where=field, expected="seconds since 1970, e.g. 1795231128.494", actual=text)
    time_ms = int(seconds + (fraction + "000")[:3])
    if time_ms > TIME_MS_MAX:
        raise FieldError(
            "the time is after the year 2099", where=field, expected=f"at most {TIME_MS_MAX} ms", actual=text
        )
    return time_ms


def can_encode_utf8(text: str) -> bool:
    """Return whether ``text`` can be encoded as UTF-8. Text from JSON may have lone surrogates, which cannot."""
    try:
        text.encode()
    except UnicodeEncodeError:
        return False
    return True
