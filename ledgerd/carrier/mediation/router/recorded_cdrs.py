"""Recovers the documents of a call from the raw CDR in its record, which does not name its adapter.

Source: docs/settle/balances.md, "Correct your trunks".
"""

from collections.abc import Callable, Iterator
from datetime import datetime, timedelta
from functools import cache
from itertools import chain, islice
from typing import Final
from zoneinfo import ZoneInfo, available_timezones

from ledgerd.agent.building.build_results import content_hash_input
from ledgerd.carrier.mediation.routed_calls.held_calls import Documents
from ledgerd.carrier.mediation.router.sorter import CallSorter
from ledgerd.cdr.joining import has_several_documents, split_documents
from ledgerd.cdr.platforms.amended_rows import is_amended
from ledgerd.cdr.platforms.base import Adapter, DocumentKind, decode_or_none
from ledgerd.cdr.platforms.mapping.adapter import MappedAdapter, export_adapter, preset_adapter
from ledgerd.cdr.platforms.mapping.mapping_file import preset_names
from ledgerd.cdr.platforms.parsed_calls import SourceCall
from ledgerd.cdr.platforms.registry import Adapters
from ledgerd.cdr.platforms.row_documents import encode_csv_row
from ledgerd.records.sensitive_calls import is_reduced


class CdrRecovery:
    """Tries each adapter, first the one that read the previous call."""

    def __init__(self, adapters: Adapters, sorter: CallSorter) -> None:
        self._adapters = [*dict.fromkeys(adapters.by_name.values()), export_adapter()]
        self._sorter = sorter

    def recover(
        self, raw: bytes, is_recorded: Callable[[SourceCall], bool], setup_ms: int = 0
    ) -> tuple[Documents, SourceCall] | None:
        """Return documents that describe the recorded call, and that call; None if the raw CDR is not enough.

        setup_ms: that of the record, which shows the time zone of a preset that is not configured.
        """
        parts = split_documents(raw)
        for adapter in chain(self._adapters, self._presets_for(raw, setup_ms) if setup_ms else ()):
            documents = [(int(adapter.kind), _document_of(adapter, part)) for part in parts]
            if isinstance(call := self._sorter.join(documents), SourceCall) and is_recorded(call):
                self._adapters = [adapter, *(other for other in self._adapters if other is not adapter)]
                return documents, call
        return None

    def recover_by_hash(
        self, raw: bytes, call_id: bytes, content: bytes, content_hash: Callable[[bytes], bytes]
    ) -> tuple[Documents, SourceCall] | None:
        """Do the same as ``recover`` for a record whose times are unknown.

        content: the keyed hash of its document, which includes the name of its adapter.
        """
        text = raw.decode("utf-8", "replace")

        def has_hash(platform: str) -> bool:
            return content_hash(content_hash_input(platform, text).encode("utf-8", "surrogatepass")) == content

        def has_call_id(call: SourceCall) -> bool:
            return call.call_id.encode("utf-8", "surrogatepass") == call_id

        # The hash of a joined or a sensitive call is that of another document.
        is_as_received = not has_several_documents(raw) and not is_reduced(raw)
        if is_as_received and not any(has_hash(adapter.name) for adapter in self._adapters):
            names = (f"{preset}@{zone}" for preset in _presets() for zone in ("UTC", *_city_zones()))
            self._adapters[:0] = map(preset_adapter, islice(filter(has_hash, names), 1))
        recovered = self.recover(raw, lambda call: has_hash(call.platform)) if is_as_received else None
        return recovered or self.recover(raw, has_call_id)

    def _presets_for(self, raw: bytes, setup_ms: int) -> Iterator[Adapter]:
        """Yield the presets that can read a CDR, each in a time zone that gives the recorded time."""
        for name in preset_names():
            call = self._sorter.parse(DocumentKind.MAPPED, _document_of(preset_adapter(f"{name}@UTC"), raw))
            if isinstance(call, SourceCall) and (zone := _zone_with_offset(call.setup_ms - setup_ms, setup_ms)):
                yield preset_adapter(f"{name}@{zone}")


def _zone_with_offset(offset_ms: int, time_ms: int) -> str:
    for name in ("UTC", *_city_zones()):
        if datetime.fromtimestamp(time_ms // 1000, ZoneInfo(name)).utcoffset() == timedelta(milliseconds=offset_ms):
            return name
    return ""


_presets: Final = cache(preset_names)


@cache
def _city_zones() -> list[str]:
    return sorted(name for name in available_timezones() if "/" in name)


def _document_of(adapter: Adapter, raw: bytes) -> bytes:
    """Return the document from which an adapter would have made a raw CDR."""
    if is_amended(raw):
        return raw
    if adapter.kind is DocumentKind.ASTERISK_CSV and (fields := decode_or_none(raw, dict[str, str])) is not None:
        return encode_csv_row(fields.values())
    return adapter.document_of(raw) if isinstance(adapter, MappedAdapter) else raw
