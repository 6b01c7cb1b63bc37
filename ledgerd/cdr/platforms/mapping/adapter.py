"""Adapters for any platform whose CDRs, in CSV or JSON, are described by a mapping file.

Each mapping has its own path, ``/v1/ingest/NAME``. In the spool they all have the same kind, so each document is a JSON
array of the mapping's name and the row: ``["our-pbx", {"callid": "17"}]``.
"""

import re
from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import lru_cache, partial
from pathlib import Path
from types import MappingProxyType
from typing import Any, Final

import msgspec

from ledger.commitment import PRIVATE_TEXT_MAX
from ledger.errors import ConfigError, EncodingError, FieldError
from ledgerd.base.runtime.toml_tables import toml_text
from ledgerd.base.tables.column_names import normalize_name
from ledgerd.cdr.platforms.base import (
    Adapter,
    DocumentKind,
    check_document_size,
    decode_json,
    decode_or_none,
    split_json,
)
from ledgerd.cdr.platforms.fields import check_raw_size
from ledgerd.cdr.platforms.mapping.column_formats import ColumnFormats
from ledgerd.cdr.platforms.mapping.export_rows import DETAILS_FIELD, EXPORT_PLATFORM, parse_export_row
from ledgerd.cdr.platforms.mapping.export_rows import EXPORT as EXPORT  # noqa: PLC0414 - part of the interface
from ledgerd.cdr.platforms.mapping.mapped_call import is_skipped, make_mapped_call
from ledgerd.cdr.platforms.mapping.mapping_file import CdrMapping, ColumnSource, parse_mapping, preset_text
from ledgerd.cdr.platforms.parsed_calls import SourceCall
from ledgerd.cdr.platforms.row_documents import (
    CELL_CHARACTERS_MAX,
    LEFT_OUT,
    check_width,
    encode_row,
    shorten,
)
from ledgerd.cdr.platforms.table_format import RequiredColumns, TableFormat

CSV_TYPES: Final = frozenset({"text/csv", "text/plain"})
MAPPED_JSON_TYPES: Final = frozenset({"application/json", "application/x-ndjson", "application/jsonl", "text/plain"})
MAPPING_BYTES_MAX: Final = 256 * 1024
"""Maximum size of a mapping file. One with every field has about 4 kB."""

PRESETS_REMEMBERED: Final = 16

_ROW: Final = re.compile(rb'\["[a-z0-9-]{1,32}(?:@[^"]*)?",(.*)\]', re.DOTALL)
_DOCUMENT: Final = msgspec.json.Decoder(tuple[str, msgspec.Raw])


class MappedAdapter(Adapter):
    """Reads the CDRs of a platform that a mapping file describes.

    Attributes:
        mapping: the parsed mapping file.
    """

    is_plain = False

    def __init__(self, mapping: CdrMapping) -> None:
        table = None if mapping.is_json else _table_format(mapping)
        types = CSV_TYPES if table else MAPPED_JSON_TYPES
        super().__init__(
            mapping.name, DocumentKind.MAPPED, self.read_row, media_types=types, table=table, depends_on_options=True
        )
        self.mapping = mapping

    def skip_reason(self, document: bytes) -> str:
        """Return why a JSON row is skipped; empty if none of the mapping's skip rules excludes it."""
        row = decode_or_none(document, object) if self.mapping.skip_rules else None
        return LEFT_OUT if row is not None and is_skipped(self.mapping, row) else ""

    def document_of(self, row: bytes) -> bytes:
        """Return the document for a JSON row. If it is too long, unused values are shortened."""
        if len(row) > PRIVATE_TEXT_MAX:
            row = self._shorten_unused(row)
        return b"[%b,%b]" % (encode_row(self.name), row)

    def _shorten_unused(self, row: bytes) -> bytes:
        read = {
            normalize_name(name).partition(".")[0] for source in self.mapping.all_sources() for name in source.columns
        } | {DETAILS_FIELD}
        members = decode_or_none(row, dict[str, Any])
        if members is None:
            return row
        for name, value in members.items():
            if normalize_name(name) not in read:
                text = value if isinstance(value, str) else encode_row(value).decode()
                members[name] = value if len(text) <= CELL_CHARACTERS_MAX else shorten(text)
        return encode_row(members)

    def read_row(self, document: bytes) -> SourceCall:
        """Parse a row into a call."""
        row, raw = self._decode_row(document)
        return parse_export_row(raw) if self.name == EXPORT_PLATFORM else make_mapped_call(self.mapping, row, raw)

    def _decode_row(self, document: bytes) -> tuple[object, str]:
        """Return the decoded row of a document, and its JSON text."""
        name, raw = decode_document(document)
        if name != self.name:
            raise FieldError("the row belongs to another mapping", where="mapping", expected=self.name, actual=name)
        try:
            row = msgspec.json.decode(raw)
            text = raw.decode()
        except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError, ValueError) as error:
            raise EncodingError("invalid JSON", where="cdr", expected="a JSON object", actual=error) from None
        if not isinstance(row, dict):
            raise FieldError("invalid row", where="cdr", expected="a JSON object", actual=type(row).__name__)
        check_width(row)
        check_raw_size(len(raw))
        return row, text


class MappingAdapters(Adapter):
    """Reads the CDRs of all platforms with a mapping file: passes each document to the adapter of its mapping."""

    def __init__(self, mappings: Mapping[str, MappedAdapter] = MappingProxyType({})) -> None:
        super().__init__("mapped", DocumentKind.MAPPED, self.read_row, _split_mapped, depends_on_options=True)
        self.has_json = False
        self.mappings = mappings

    def read_row(self, document: bytes) -> SourceCall:
        """Parse a document with its mapping. Raises FieldError if there is no mapping of that name."""
        name, _ = decode_document(document)
        if "@" in name:
            return preset_adapter(name).read_row(document)
        if name not in self.mappings:
            known = ", ".join(sorted(self.mappings)) or "a [sources.mapped.NAME] table in the configuration"
            raise FieldError("unknown mapping", where="mapping", expected=known, actual=name)
        return self.mappings[name].read_row(document)


@lru_cache(PRESETS_REMEMBERED)
def preset_adapter(name: str) -> MappedAdapter:
    """Return the adapter for one of the included mappings and a time zone, given as ``freepbx@Europe/Vienna``.

    The agent's configuration is not needed for it. Raises FieldError if there is no such mapping or zone.
    """
    preset, _, timezone = name.partition("@")
    try:
        return MappedAdapter(replace(read_mapping(preset, None, preset, timezone), name=name))
    except ConfigError as error:
        raise FieldError("unknown mapping", where="mapping", expected="PRESET@TIMEZONE", actual=error.actual) from None


def export_adapter() -> MappedAdapter:
    """Return the adapter for the rows of call exports."""
    return preset_adapter(EXPORT_PLATFORM)


def _split_mapped(body: bytes) -> tuple[list[bytes], bool]:
    """Return the documents in a post, and whether the post is an array of documents.

    A single document is itself a JSON array of a mapping's name and a row. For such a post, the second result is False.
    """
    documents, many = split_json(body)
    if many and documents[0].lstrip().startswith(b'"'):
        return [bytes(body.strip())], False
    return documents, many


def make_mapped(options: Mapping[str, Any]) -> MappingAdapters:
    """Return an adapter for all mappings that are configured in tables ``[sources.mapped.NAME]``.

    options: these tables by name. Each has ``file`` or ``preset``, and may have ``timezone``. Raises ConfigError naming
    the option, or the file and its key.
    """
    made = {}
    for name, table in options.items():
        where = f"sources.mapped.{name}"
        if not isinstance(table, Mapping):
            raise ConfigError("must be a table", where=where, expected=f"[{where}] with file or preset", actual=table)
        for key, value in table.items():
            if key not in {"file", "preset", "timezone"}:
                raise ConfigError("unknown option", where=f"{where}.{key}", expected="file, preset or timezone")
            if not isinstance(value, str):
                raise ConfigError("must be a string", where=f"{where}.{key}", actual=value)
        if ("file" in table) == ("preset" in table):
            raise ConfigError("exactly one of the file and preset options is required", where=where)
        made[name] = MappedAdapter(read_mapping(name, table.get("file"), table.get("preset"), table.get("timezone")))
    return MappingAdapters(made)


def read_mapping(name: str, file: str | None, preset: str | None, timezone: str | None = None) -> CdrMapping:
    """Read a mapping from ``file``, or if that is None, from a preset: a mapping included in the program.

    name: the last part of the ingest path. timezone: overrides the one in the mapping. Raises ConfigError.
    """
    if file is None:
        return parse_mapping(name, preset_text(preset or ""), f"preset {preset}", timezone)
    try:
        with Path(file).expanduser().open("rb") as stream:
            data = stream.read(MAPPING_BYTES_MAX + 1)
        if len(data) > MAPPING_BYTES_MAX:
            raise ConfigError(
                "the mapping file is too large", where=file, expected=f"at most {MAPPING_BYTES_MAX} bytes"
            )
    except OSError as error:
        raise ConfigError("cannot read the mapping file", where=file, actual=error.strerror) from None
    return parse_mapping(name, toml_text(data, file), file, timezone)


def decode_document(document: bytes) -> tuple[str, bytes]:
    """Return the mapping's name and the row's JSON. Raises EncodingError."""
    check_document_size(document)
    try:
        name, raw = _DOCUMENT.decode(document)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError, ValueError) as error:
        row = _ROW.fullmatch(document.strip())
        if row is not None:
            # The user only wrote the row, so an error in it is reported first.
            decode_json(row[1])
        raise EncodingError("invalid mapped row", where="cdr", expected='["mapping", {row}]', actual=error) from None
    return name, bytes(raw)


def _table_format(mapping: CdrMapping) -> TableFormat:
    """Return the format of the tables that a mapping describes."""
    sources = mapping.all_sources()
    needed = [source for source in sources if source.columns and not source.optional]
    clocks = [clock.source for clock in mapping.clocks.values()]
    parties = [mapping.sources[name] for name in ("caller", "callee") if name in mapping.sources]
    required = tuple(RequiredColumns(source.columns, is_any=source.join is None) for source in needed)
    return replace(
        mapping.table,
        needs=() if mapping.table.columns else required,
        spelled={normalize_name(name): name for source in sources for name in source.columns},
        is_no_call=partial(is_skipped, mapping) if mapping.skip_rules else None,
        detect_formats=partial(ColumnFormats, mapping),
        times=_column_names_of(clocks),
        identities=_column_names_of([mapping.sources["call_id"]]),
        parties=_column_names_of(parties),
        mapping=mapping.name,
    )


def _column_names_of(sources: Sequence[ColumnSource]) -> tuple[str, ...]:
    return tuple(name for source in sources for name in source.columns)
