"""Endpoints for call routing: the carrier of a number, its points of interconnection, and registrations of users.

Source: docs/develop/api.md, "Call verification".
"""

import asyncio
import time
from typing import Any, Final

import msgspec
from aiohttp import web

from ledger.errors import ConfigError, EncodingError, FieldError, LedgerError
from ledger.readable_json import from_readable, to_readable
from ledger.util.time_units import HOUR_MS
from ledgerd.base.runtime.logs import get_log
from ledgerd.base.schemas import numbers as schemas
from ledgerd.call_verification.interconnection_ranking import HALF, GridZoneQuality, RankedPoint, rank_points
from ledgerd.call_verification.numbers import restore_plus
from ledgerd.call_verification.registrations import Registration, read_address
from ledgerd.call_verification.revoked_certificates import link_id
from ledgerd.call_verification.service.user_registrations import UserRegistrations
from ledgerd.call_verification.user_addresses import check_user_address
from ledgerd.node.api.calls.call_endpoints import read_json_body
from ledgerd.node.api.context import CONTEXT, Context
from ledgerd.node.api.query_parameters import number_in
from ledgerd.node.api.records.record_endpoints import TABLE
from ledgerd.node.api.records.table.record_table import RecordTable
from ledgerd.node.core.submissions import Overloaded
from ledgerd.records.energy.carbon_routing import (
    CALL_DURATION_S,
    CODEC_DEFAULT,
    TypicalCall,
    network_co2_per_call_ug,
    parse_pop,
    rank_pops,
)

QUALITY_AGE_S_MAX: Final = 60.0
"""Age at which the cached quality of points of interconnection is refreshed."""
QUALITY_WAIT_S: Final = 0.04
"""How long a response waits for the refresh. It is short, because a call may be waiting for the response."""
_QUALITY: Final = """SELECT member_id, grid_zone, mos_method, mos_kind, mos_band, sum(mos_milli), count(*),
    coalesce(sum(co2_ug), 0), sum(CASE WHEN co2_ug > 0 THEN end_ms - answer_ms ELSE 0 END) FROM record
    WHERE leg = 'terminating' AND mos_milli IS NOT NULL AND grid_zone IS NOT NULL AND setup_ms > ?
    GROUP BY ALL"""


class RouteQualityCache:
    """Caches the voice quality of calls in the last hour, by the member at which they ended and its grid zone.

    The quality is taken from final records.
    """

    def __init__(self, table: RecordTable) -> None:
        self._table = table
        self._quality: dict[str, dict[str, GridZoneQuality]] = {}
        self._due_s = 0.0
        self._refreshing: asyncio.Task[None] | None = None

    def cached_quality(self, member_id: str) -> dict[str, GridZoneQuality]:
        """Return the cached voice quality of calls to a member, by grid zone.

        If the cached values are old, they are still returned, and a refresh starts in the background.
        """
        if self._refreshing is None and time.monotonic() >= self._due_s:
            self._refreshing = asyncio.create_task(self._refresh())
        return self._quality.get(member_id, {})

    async def recent_quality(self, member_id: str) -> dict[str, GridZoneQuality]:
        """Return the voice quality of calls to a member, by grid zone.

        If the cached values are old, wait until they are refreshed, but at most QUALITY_WAIT_S.
        """
        cached = self.cached_quality(member_id)
        if self._refreshing is None:
            return cached
        await asyncio.wait([self._refreshing], timeout=QUALITY_WAIT_S)
        return self._quality.get(member_id, {})

    async def _refresh(self) -> None:
        try:
            from_ms = time.time_ns() // 1_000_000 - HOUR_MS
            rows = await asyncio.to_thread(self._table.read, _QUALITY, [from_ms], from_ms=from_ms)
            self._quality = _mean_quality(rows)
        except LedgerError as error:
            get_log("calls").warning("routing: reading call quality failed", reason=error.sentence())
        finally:
            self._due_s = time.monotonic() + QUALITY_AGE_S_MAX
            self._refreshing = None


def _mean_quality(rows: list[tuple[Any, ...]]) -> dict[str, dict[str, GridZoneQuality]]:
    """Return the mean quality by member and grid zone.

    Only records with the most frequent MOS scale are used, because different scales are not comparable.
    """
    counts: dict[tuple[Any, ...], int] = {}
    for _, _, *scale, _, count, _, _ in rows:
        counts[tuple(scale)] = counts.get(tuple(scale), 0) + count
    main_scale = max(counts, key=lambda scale: counts[scale], default=None)
    by_member: dict[str, dict[str, GridZoneQuality]] = {}
    for name, zone, *scale, total, count, co2_ug, talk_ms in rows:
        if tuple(scale) == main_scale:
            typical_ug = int(co2_ug) * CALL_DURATION_S * 1000 // int(talk_ms) if talk_ms else 0
            by_member.setdefault(name, {})[zone] = GridZoneQuality(int(total) // count, count, typical_ug)
    return by_member


QUALITY: web.AppKey[RouteQualityCache] = web.AppKey("heard quality", RouteQualityCache)


def add_route_quality_cache(app: web.Application) -> None:
    """Add the cache of route quality to ``app``, which must already have the table of records."""
    app[QUALITY] = RouteQualityCache(app[TABLE])


async def get_route(request: web.Request) -> schemas.Route:
    """Return the carrier of a number, the SIP address of its user, and the carrier's points of interconnection.

    The points are sorted by voice quality and CO2 emissions, the best one first.
    """
    context = request.app[CONTEXT]
    context.tokens.require(request, "calls")
    request.app[TABLE].require_enabled()
    node = context.node
    calls = context.node.calls
    percent = number_in(request, "carbon", HALF, most=100)
    text = request.query.get("callee")
    digits = calls.numbers.digits(restore_plus(text)) if text else None
    if not digits:
        expected = "a URL-encoded number or SIP URI; national numbers require the node's region option"
        raise EncodingError("invalid international number", where="callee", expected=expected, actual=text or "")
    numbering = calls.numbering()
    holder = numbering.holder_of(digits)
    basis = node.engine.head.chain.state.parameters.carbon_basis
    if holder is None:
        return schemas.Route(member_id=None, prefix=None, user=None, carbon_basis=basis, points=[])
    user, quality = await asyncio.gather(
        calls.request(UserRegistrations.find, digits), request.app[QUALITY].recent_quality(holder.member_id)
    )
    points = numbering.points_of(holder.member_id)
    co2_ug = {
        point.grid_zone: ug for point in points if (ug := network_co2_per_call_ug(point.grid_zone, basis)) is not None
    }
    ranked = rank_points(points, co2_ug, quality, carbon_percent=percent)
    return schemas.Route(
        member_id=holder.member_id,
        prefix=holder.prefix,
        user=(schemas.UserLocation(*user) if user is not None else None),
        carbon_basis=basis,
        points=[_point_view(point) for point in ranked],
    )


def _point_view(ranked: RankedPoint) -> schemas.Way:
    quality = ranked.quality
    return schemas.Way(
        **to_readable(ranked.point),
        co2_ug=ranked.co2_ug,
        mos_milli=(quality.mos_milli if quality is not None else None),
        mos_records=(quality.records if quality is not None else 0),
        cost=ranked.cost,
    )


async def post_registration(request: web.Request) -> schemas.RegisteredUntil:
    """Register a user of this carrier, so that other carriers can find the user's SIP address."""
    context = request.app[CONTEXT]
    context.tokens.require(request, "registrations")
    message = await read_json_body(request, schemas.RegistrationRequest)
    digits = context.node.calls.numbers.digits(message.number)
    if not digits:
        raise FieldError("invalid international number", where="number", actual=message.number)
    until_ms = await context.node.calls.request(
        UserRegistrations.register, digits, message.address, message.minutes * 60_000
    )
    return schemas.RegisteredUntil(_require_registered(until_ms))


async def post_own_registration(request: web.Request) -> schemas.OwnRegistration:
    """Register a user by a number certificate and the user's own signature, without a token."""
    message = await read_json_body(request, schemas.SignedRegistrationRequest)
    registration = from_readable(message.registration, Registration)
    context = request.app[CONTEXT]
    digits = context.node.calls.numbers.digits(message.number) if message.number else None
    if digits and (address := read_address(context.node.chain_id, digits, registration)):
        check_user_address(address, digits, context.parts.phone.address if context.parts.phone else "")
    until_ms = await context.node.calls.request(UserRegistrations.register_signed, registration)
    credentials = await _phone_credentials(context, digits, registration) if digits else None
    return schemas.OwnRegistration(_require_registered(until_ms), credentials or msgspec.UNSET)


async def _phone_credentials(
    context: Context, digits: str, registration: Registration
) -> schemas.PhoneCredentials | None:
    """Return a user name and password for this carrier's SIP proxy, None for customers of other carriers."""
    phone = context.parts.phone
    calls = context.node.calls
    holder = calls.numbering().holder_of(digits)
    if phone is None or holder is None or holder.member_id != context.node.member_id:
        return None
    # Another member may have signed a certificate for this number: it does not count here.
    key = await calls.request(UserRegistrations.user_key, digits)
    if registration.card is None or key != registration.card.public_key:
        return None
    # The proxy needs the ID only to look it up in the list of revoked links.
    is_revocable = await calls.request(UserRegistrations.revoked_links) is not None
    return phone.credentials(digits, registration.until_ms, link_id(key) if is_revocable else "")


def _require_registered(until_ms: int | None) -> int:
    if until_ms is None:
        raise Overloaded("this node's key is not on the chain yet", hint="Retry in a minute")
    return until_ms


async def get_pop_ranking(request: web.Request) -> schemas.RankedPops:
    """Rank the points of presence in the query, ``pop=NAME=ZONE,PUE``, by CO2 emissions, the lowest first."""
    query = request.query
    try:
        call = TypicalCall(
            server_mw=_parse_number(query.get("server_mw", ""), "server_mw"),
            duration_s=_parse_number(query.get("duration_s", str(CALL_DURATION_S)), "duration_s"),
            codec=query.get("codec", CODEC_DEFAULT),
        )
        basis = request.app[CONTEXT].node.engine.head.chain.state.parameters.carbon_basis
        ranked = rank_pops([parse_pop(text) for text in query.getall("pop", [])], call, basis)
    except ConfigError as error:
        # The functions above are also used at the command line, where a wrong value is an error in the configuration.
        raise FieldError.from_error(error) from None
    return schemas.RankedPops(carbon_basis=basis, pops=[schemas.RankedPop(**pop._asdict()) for pop in ranked])


def _parse_number(text: str, name: str) -> int:
    if not text.isascii() or not text.isdecimal() or len(text) > 9:
        raise FieldError("invalid number", where=name, expected="digits", actual=text or "nothing")
    return int(text)
