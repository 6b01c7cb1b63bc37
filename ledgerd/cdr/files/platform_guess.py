"""Recognises the platform that wrote a file of CDRs by its first bytes."""

import io
from collections.abc import Mapping, Sequence
from typing import Final, TypeGuard

from ledger.errors import EncodingError
from ledgerd.base.tables.cell_values import normalize_word
from ledgerd.base.tables.column_names import normalize_name
from ledgerd.cdr.captures.capture_file import is_capture
from ledgerd.cdr.files.document_reader import read_documents
from ledgerd.cdr.platforms.base import Adapter, FoundDocument
from ledgerd.cdr.platforms.kamailio import acc
from ledgerd.cdr.platforms.kamailio.system_log import is_system_log
from ledgerd.cdr.platforms.mapping.adapter import MappedAdapter, decode_document
from ledgerd.cdr.platforms.mapping.named_row import NamedRow, decode_exact
from ledgerd.cdr.platforms.parsed_calls import Source, SourceCall
from ledgerd.cdr.platforms.registry import CAPTURES
from ledgerd.cdr.platforms.table_header import find_column_names

LOCAL_TIME_PLATFORMS: Final = frozenset({"asterisk", "asterisk-json"})
"""Platforms whose CDRs have times without a time zone. CDRs that are read by a preset may have such times, too."""
ARCHIVE_MAGICS: Final = (b"PK\x03\x04", b"\xd0\xcf\x11\xe0")
"""The first bytes of ZIP archives, which include workbooks, and of legacy Excel files."""


def guess_platforms(begin: bytes, adapters: Mapping[str, Adapter]) -> list[str]:
    """Return the platforms that may have written a file, the most likely first. ``begin``: the first bytes."""
    if is_capture(begin):
        return [CAPTURES]
    whole_lines = begin[: begin.rfind(b"\n") + 1] or begin
    platforms = _rank_platforms(whole_lines, adapters)
    if not platforms and is_system_log(whole_lines):
        # Its calls may come later.
        return [acc.NAME]
    # The last line is usually cut off, but it may also end a short file, such as indented JSON.
    return platforms if platforms or whole_lines == begin else _rank_platforms(begin, adapters)


def _rank_platforms(begin: bytes, adapters: Mapping[str, Adapter]) -> list[str]:
    names = find_column_names(begin)
    scores: dict[str, tuple[int, int]] = {}
    for name, adapter in adapters.items():
        try:
            chunk = next(read_documents(adapter, io.BytesIO(begin).read), None)
        except EncodingError:
            continue
        found = chunk.found if chunk is not None else []
        parsed = [(one, source) for one in found if (source := _parse_or_none(adapter, one.document)) is not None]
        if parsed and (not _reads_by_position(adapter) or _fits_positions(adapter, names, parsed)):
            # An adapter that finds whole calls is more likely right than one that finds parts of calls.
            scores[name] = sum(isinstance(source, SourceCall) for _, source in parsed), len(parsed)
    return sorted(scores, key=lambda name: scores[name], reverse=True)


def _parse_or_none(adapter: Adapter, document: bytes) -> Source | None:
    try:
        return adapter.parse(document)
    except EncodingError:
        return None


def _reads_by_position(adapter: Adapter) -> TypeGuard[MappedAdapter]:
    return isinstance(adapter, MappedAdapter) and adapter.table is not None and not adapter.table.has_names


def _fits_positions(
    adapter: MappedAdapter, names: Sequence[str], parsed: Sequence[tuple[FoundDocument, Source]]
) -> bool:
    """Return whether a file has the columns of a mapping that knows them only by their positions.

    Any table with times in the right places can be parsed by such a mapping. So its header must not name other columns,
    most calls must have a number, the rows must be about as wide as the mapping says, and a column of states must
    contain a known one.
    """
    mapping = adapter.mapping
    columns = [normalize_name(name) for name in mapping.table.columns]
    if columns and 2 * sum(normalize_name(name) in columns for name in names) < len(names):
        return False
    parties = [call.caller + call.callee for _, call in parsed if isinstance(call, SourceCall)]
    if 2 * sum(any(map(str.isdigit, both)) for both in parties) <= len(parsed):
        return False
    rows = [NamedRow(decode_exact(decode_document(one.document)[1])) for one, _ in parsed]
    if columns and not any(row.find(name) for row in rows for name in columns[len(columns) // 2 - 1 :]):
        return False
    states = [source for source in mapping.all_sources() if source.words and source.is_word]
    return not states or any(
        normalize_word(str(row.find(name))) in source.words
        for source in states
        for name in source.columns
        for row in rows
    )
