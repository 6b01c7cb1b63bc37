"""Finds the file or platform that a recorded call came from, by the fingerprint that the router keeps of its CDR.

Source: docs/connect/import.md, "Sources".
"""

import asyncio
import re
from collections.abc import Sequence
from typing import Annotated, Final

import msgspec
from aiohttp import web

from ledger.util.time_units import HOUR_MS
from ledgerd.base.http.errors import NotFound
from ledgerd.base.http.routes import Parameter, Route
from ledgerd.base.schemas.types import Count
from ledgerd.carrier.mediation.duplicates.delivered_calls import DeliveredCalls
from ledgerd.carrier.mediation.duplicates.fingerprints import hash_call_ids
from ledgerd.carrier.mediation.duplicates.sightings import Sighting
from ledgerd.carrier.mediation.routed_calls.fingerprint import CALL_ID_MASK, KEY_SLOT_BITS, NUMBER_SLOT_BITS, UNDONE
from ledgerd.carrier.mediation.routed_calls.manifests import RowSource
from ledgerd.carrier.mediation.router.router import Router
from ledgerd.carrier.mediation.sources.source_counts import source_name
from ledgerd.carrier.service.carrier_service import SERVICE, CarrierService
from ledgerd.carrier.service.json_requests import read_query
from ledgerd.cdr.platforms.base import TIME_MS_MAX
from ledgerd.cdr.rows.export_ids import FILE_BITS

_FILES_OF_ROW: Final = "SELECT file FROM file_row WHERE key = ? AND content = ?"
_SOURCES_OF_HOUR: Final = "SELECT DISTINCT source FROM switch_hour WHERE hour = ? AND file = 0"


class _Query(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    partner: str
    setup_ms: Annotated[int, msgspec.Meta(ge=0, le=TIME_MS_MAX)]


class CallOrigin(msgspec.Struct, frozen=True, order=True):
    """A source, and the file that it has delivered."""

    source: str
    """As in the list of sources."""
    file: str = ""
    """The name of an imported file or a watched export, with any telephone number masked; otherwise empty."""


class CallSource(msgspec.Struct, frozen=True):
    """Where a call came from."""

    origins: list[CallOrigin]
    """Empty if that is no longer known. With several, it came from one of them, or from more than one."""


def _read_call_id(service: CarrierService, partner: str, record_key: bytes) -> str:
    """Return the Call-ID of a record; empty if it has none, or it was erased."""
    for runner in list(service.chains.values()):
        if partner in runner.partners and runner.running is not None and runner.running.agent is not None:
            _, _, call_ids = runner.running.agent.vault.routed_records([record_key])
            if record_key in call_ids:
                return call_ids[record_key].decode("utf-8", "surrogatepass")
    return ""


def _find_sightings(delivered: DeliveredCalls, query: _Query, call_id: str) -> Sequence[Sighting]:
    """Return the CDRs that were delivered to a partner with a Call-ID, or else with a setup time."""
    by_time = f"offset_ms % {1 << KEY_SLOT_BITS} = ?", query.setup_ms % (1 << KEY_SLOT_BITS)
    by_call = [(f"call.key & {CALL_ID_MASK} = ?", hashed) for hashed in hash_call_ids(delivered.keys, [call_id])]
    for condition, value in (*by_call, by_time) if call_id else (by_time,):
        keys = delivered.keys_in_slots([query.setup_ms >> NUMBER_SLOT_BITS], condition, [value])
        sightings = [
            sighting
            for sighting in delivered.find(keys, {}).values()
            if sighting.cdr.source != UNDONE
            and any(query.partner in passage.delivery.partners for passage in sighting.passages)
        ]
        simultaneous = [sighting for sighting in sightings if sighting.cdr.setup_ms == query.setup_ms]
        if matches := simultaneous if (condition, value) == by_time else simultaneous or sightings:
            return matches
    return []


def _find_origins(router: Router, query: _Query, call_id: str) -> list[CallOrigin]:
    origins = set[CallOrigin]()
    files = router.store.sources.files.files()
    for sighting in _find_sightings(router.store.earlier.delivered, query, call_id):
        cdr = sighting.cdr
        with router.vault.read_connection() as db:
            numbers = [number for (number,) in db.execute(_FILES_OF_ROW, sighting.name) if number]
            numbers = numbers or ([cdr.source] if cdr.source > 0 and cdr.source >> FILE_BITS else [])
            platforms = [] if numbers else db.execute(_SOURCES_OF_HOUR, [cdr.setup_ms // HOUR_MS]).fetchall()
        origins.update(CallOrigin(name) for (name,) in platforms)
        for number in numbers:
            file = files.get(number)
            name = (file and file.name) or "".join(each.name for each in router.store.sources.files.watched(number))
            origins.add(CallOrigin(file.source if file else source_name(RowSource(0, number)), name))
    title_of = router.store.sources.read_titles()
    return sorted(CallOrigin(title_of(origin.source), origin.file) for origin in origins)


async def get_call_source(request: web.Request) -> CallSource:
    """Return where the call of one of our records came from."""
    service = request.app[SERVICE]
    record_key = request.match_info["record_key"]
    service.tokens.require(request, "settle-read")
    query = read_query(request, _Query)
    if not re.fullmatch("[0-9a-f]{32}", record_key):
        raise NotFound("no such record", where="record_key", actual=record_key)
    call_id = await asyncio.to_thread(_read_call_id, service, query.partner, bytes.fromhex(record_key))
    return CallSource(await service.read_router(lambda router: _find_origins(router, query, call_id)))


CALL_SOURCE_ROUTE: Final = Route(
    "GET",
    "/v1/sources/records/{record_key}",
    get_call_source,
    "getCallSource",
    "Find the file or platform that a call came from",
    parameters=[
        Parameter("record_key", str, "The `record_key` of your record."),
        Parameter("partner", str, "Required. The partner whose account has the record."),
        Parameter("setup_ms", Count, "Required. The record's `setup_ms`."),
    ],
    roles=["settle-read"],
    errors=[404, 503],
)
