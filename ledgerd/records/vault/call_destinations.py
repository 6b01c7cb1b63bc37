"""Tells ``ledger-settle`` the destinations of a carrier's calls with a partner.

For each call, ``ledger-settle`` gets its route, the first digits of the called number, as many as a price list needs,
and keyed hashes of the number and the minute. By these hashes it finds the partner's record of the same call, even if
the clocks of the two carriers differ. Full numbers are returned only for a single call, whose page a user with the role
private has opened.

Source: docs/connect/agent.md, "Call destinations".
"""

from collections import defaultdict
from collections.abc import Callable, Sequence
from functools import cache
from itertools import groupby
from typing import Annotated, Final, Literal
from zlib import crc32

import msgspec
from msgspec import Meta
from msgspec.structs import replace

from ledger.commitment import PRIVATE_FIELDS
from ledger.errors import FieldError
from ledger.partner_references import (
    ReferencedCall,
    compute_reference_tokens,
    hash_called_numbers,
    secret_for_references,
)
from ledger.util.time_units import DAY_MS, MINUTE_MS
from ledgerd.cdr.platforms.leg_direction import INCOMING
from ledgerd.cdr.ported_numbers import read_lrn_at
from ledgerd.cdr.trunks.call_sides import CallSides
from ledgerd.records.partners.call_ids import derive_call_ids
from ledgerd.records.partners.call_routes import (
    FROM_PARTNER,
    TO_PARTNER,
    CallRoute,
    decode_routes,
    encode_routes,
    route_over,
)
from ledgerd.records.partners.day_keys import key_of_day
from ledgerd.records.partners.partner_references import PartnerReferences, announcement_id
from ledgerd.records.vault.vault import RoutedRecords, Vault

CALLS_MAX: Final = 1_000
"""Maximum number of calls in a request."""
HIDDEN_DIGITS: Final = 4
"""How many of a phone number's last digits are not sent, unless a rate deck needs them."""
PREFIX_DIGITS_MAX: Final = 15
"""A carrier's own rate decks may price whole numbers."""
CLOCK_OFFSET_MS_MAX: Final = 3_900_000
"""Maximum clock offset in a request: a minute more than agreements allow."""
TOKEN_BYTES: Final = 8
_CALLEE, _CALL_ID, _RAW = map(PRIVATE_FIELDS.index, ("callee", "call_id", "raw"))


class DestinationQuery(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """A request for the destinations of calls with one partner."""

    member_id: str
    calls: Annotated[list[tuple[str, Annotated[int, Meta(ge=0, le=2**48)]]], Meta(max_length=CALLS_MAX)]
    """The record key of each call, in hex, and the call's setup time in UTC milliseconds."""
    digits: Annotated[int, Meta(ge=0, le=PREFIX_DIGITS_MAX)]
    """How many of the called number's first digits are requested."""
    from_ms: Annotated[int, Meta(ge=-CLOCK_OFFSET_MS_MAX, le=CLOCK_OFFSET_MS_MAX)]
    until_ms: Annotated[int, Meta(ge=-CLOCK_OFFSET_MS_MAX, le=CLOCK_OFFSET_MS_MAX)]
    """With ``from_ms``, the range of possible offsets of the partner's clock from ours."""
    agreement: Annotated[int, Meta(ge=0)] = 0
    """The agreement with whose keys the records were made, if a later one has replaced it since; otherwise 0."""
    recognise: bool = False
    """Describe the calls by the present trunks, instead of by those that they were routed with."""
    is_exact: bool = False
    """Send all ``digits``, even if they reach into the last four."""
    with_call: bool = False
    """Also send the hashes of Call-ID and announcement."""
    settled: dict[str, Literal["incoming", "outgoing"]] = {}
    """By record key, the direction in which calls were settled so far. Those without a stored route keep it.
    With ``recognise``, it is the partner's end of the call."""
    with_lrn: bool = False
    """Also send the first digits of the location routing numbers of ported calls."""


class CallDestination(msgspec.Struct, frozen=True, gc=False):
    """The destination of one call, without the full number."""

    prefix: str
    """The first digits of the called number; empty if it is not in international form."""
    number: str
    """A keyed hash of the called number, which is the same for all calls to it on one day."""
    first_minute: int
    """The first minute that ``minutes`` covers, counted from 1970."""
    minutes: str
    """Keyed hashes of number and minute, for each minute in which the call may have begun by the partner's clock."""
    source: str
    """``partner`` if the CDR shows that the call came from the partner; ``own`` if it went to the partner although its
    leg is terminating; otherwise empty."""
    trunk: str = ""
    """The partner's trunk that the call matched, as it was assigned; empty if it is unknown."""
    is_recognised: bool = False
    """With ``recognise``: whether the present configuration recognises the call as one with the partner."""
    is_unassigned: bool = False
    """Whether the call has no route, and matches none of the partner's trunks: ``source`` and ``trunk`` are unknown."""
    trunk_direction: str | None = None
    """``incoming`` or ``outgoing`` by the partner's trunks, empty if they show neither; null if the leg decides."""
    is_elsewhere: bool = False
    """With ``recognise``: whether the present trunks show another carrier at the partner's end of the call."""
    is_erased: bool = False
    """With ``recognise``: whether the CDR, which the trunks are compared with, was erased."""
    call: str = ""
    """With ``with_call``: a keyed hash of the Call-ID, and in ``announced`` one of the announcement's id."""
    announced: str = ""
    shown: int | None = None
    """With ``is_exact``: how many digits of the number come before its last four."""
    block: int | None = None
    """With ``is_exact``: a checksum of those digits, by which the two legs of a transit call are found."""
    product: str = ""
    """The product of the call's trunk; empty for the partner's default product."""
    post_dial_ms: int | None = None
    """The time until the call rang or was answered; null if it did neither, or the CDR does not have it."""
    is_failover: bool = False
    """Whether this is a failed attempt after which another route was tried."""
    lrn: str | None = None
    """With ``with_lrn``, if the number is ported: as ``prefix``, of its LRN; empty if that is unreadable or erased."""
    call_id: int | None = None
    """In a carrier's service: a number that the records of this call have in common on all chains."""
    mos_gain_milli: int | None = None
    """By how much the MOS x 1000 on the partner's side exceeds the record's; null if the CDR does not show that."""
    is_lost: bool = False
    """Whether the vault lacks the called number, although it has not erased it."""


class CallDestinations(msgspec.Struct, frozen=True):
    """The destinations, in the order of the request; null for a call that this vault does not have."""

    calls: list[CallDestination | None]


class PartiesQuery(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A request for the numbers and the Call-ID of one call."""

    record_key: Annotated[str, Meta(pattern=r"^[0-9a-f]{32}\Z")]


class AllPartiesQuery(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A request for the numbers and Call-IDs of many calls with one partner."""

    member_id: str
    record_keys: Annotated[list[Annotated[str, Meta(pattern=r"^[0-9a-f]{32}\Z")]], Meta(max_length=CALLS_MAX)]


class CallParties(msgspec.Struct, frozen=True):
    """The numbers and the Call-ID of a call. A field is null if it was erased."""

    caller: str | None
    callee: str | None
    call_id: str | None


def find_parties(vault: Vault, body: bytes) -> CallParties | None:
    """Answer a ``PartiesQuery``; None if this vault does not have the call. Raises FieldError, StoreError."""
    try:
        query = msgspec.json.decode(body, type=PartiesQuery)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise FieldError(f"invalid request: {error}", where="body") from None
    return read_parties(vault, bytes.fromhex(query.record_key))


def find_all_parties(vault: Vault, body: bytes) -> list[CallParties | None]:
    """Answer an ``AllPartiesQuery``, with called numbers as they are rated. Raises FieldError, StoreError."""
    try:
        query = msgspec.json.decode(body, type=AllPartiesQuery)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise FieldError(f"invalid request: {error}", where="body") from None
    keys = list(map(bytes.fromhex, query.record_keys))
    stored, _ = vault.routes_and_callees(keys)
    calls = []
    for key in keys:
        parties = read_parties(vault, key)
        if parties is not None and parties.callee:
            routes = (route for route in decode_routes(stored.get(key, "")) if route.partner == query.member_id)
            parties = replace(parties, callee=_corrected_callee(parties.callee.encode(), next(routes, None)).decode())
        calls.append(parties)
    return calls


def read_parties(vault: Vault, record_key: bytes) -> CallParties | None:
    """Return the numbers and the Call-ID of a record; None if this vault does not have it. Raises StoreError."""
    view = vault.private_view(record_key)
    if view is None:
        return None
    fields = (view.fields.get(name) for name in CallParties.__struct_fields__)
    return CallParties(*(None if field is None else field.value.decode("utf-8", "replace") for field in fields))


def parse_query(body: bytes) -> DestinationQuery:
    """Parse the body of a request for destinations. Raises FieldError."""
    try:
        asked = msgspec.json.decode(body, type=DestinationQuery)
        for record_key, _ in asked.calls:
            bytes.fromhex(record_key)
    except (msgspec.DecodeError, ValueError) as error:
        raise FieldError(f"invalid request: {error}", where="body") from None
    if asked.from_ms > asked.until_ms:
        raise FieldError("the range ends before it starts", where="until_ms", expected=f">= {asked.from_ms}")
    return asked


def find_destinations(
    vault: Vault, linking: PartnerReferences, query: DestinationQuery, known: RoutedRecords | None = None
) -> CallDestinations:
    """Return the destinations of the requested calls. Raises StoreError, StoreDamaged.

    A call that has no route with the partner yet gets one now, by the present trunks, and keeps it.

    known: records as the vault has them now, which need not be read again.
    """
    partner = query.member_id
    key_of = _day_keys(linking, query)
    keys = [bytes.fromhex(record_key) for record_key, _ in query.calls]
    records = vault.routed_records(keys) if known is None else _complete(known, vault, keys)
    decided = dict[bytes, str]()
    found = list[CallDestination | None]()
    stored, callees, _ = records
    routes, numbers = _read_numbers(records, keys, linking, query)
    for index, (key, (_, setup_ms)) in enumerate(zip(keys, query.calls, strict=True)):
        called = numbers[index]
        route = routes[index]
        if route is None and key not in callees:
            found.append(None)
            continue
        if key not in callees:
            view = vault.private_view(key)
            called = replace(called, is_lost=view is None or view.is_lost("callee"))
        if route is None or query.with_call or query.recognise:
            view = vault.private_view(key)
            fields = {} if view is None else {name: field.value for name, field in view.fields.items()}
            if query.with_call and (day_key := key_of(setup_ms // DAY_MS)) is not None:
                called = _with_call_hashes(called, fields, day_key)
            if query.recognise:
                route = route or CallRoute(partner)
                route = replace(route, trunk_direction=query.settled.get(key.hex(), route.trunk_direction))
                called, route = _recognise(called, fields, linking, route, vault=vault, setup_ms=setup_ms)
            elif route is None and (
                route := _first_route(
                    CallSides.of_record(fields, setup_ms), linking, partner, query.settled.get(key.hex())
                )
            ):
                decided[key] = encode_routes((*decode_routes(stored[key]), route))
        if route is None:
            found.append(replace(called, is_unassigned=True, trunk_direction="" if linking.do_trunks_decide else None))
        else:
            lrn = _lrn_digits(read_lrn(vault, key, route), query) if query.with_lrn else None
            found.append(_with_route(called, route, lrn))
    if decided:
        vault.store_routes(decided)
    return CallDestinations(found)


def _complete(known: RoutedRecords, vault: Vault, keys: Sequence[bytes]) -> RoutedRecords:
    """Return known records together with those of ``keys`` that have to be read."""
    missing = [key for key in keys if key not in known.routes]
    if not missing:
        return known
    read = vault.routed_records(missing)
    return RoutedRecords(known.routes | read.routes, known.callees | read.callees, known.call_ids | read.call_ids)


def _day_keys(linking: PartnerReferences, query: DestinationQuery) -> Callable[[int], bytes | None]:
    """Return the function that gives the key of each day's partner references."""
    all_links = linking.links_by_partner.get(query.member_id, ())
    links = [link for link in all_links if not query.agreement or link.number <= query.agreement]

    @cache
    def key_of(day: int) -> bytes | None:
        link = secret_for_references(links, query.member_id, day)
        return None if link is None else key_of_day(link, day)

    return key_of


def _read_numbers(
    records: RoutedRecords, keys: Sequence[bytes], linking: PartnerReferences, query: DestinationQuery
) -> tuple[list[CallRoute | None], list[CallDestination]]:
    """Return the stored route of each call of a query, and its destination without that route."""
    partner = query.member_id
    route_in = cache(lambda text: next((each for each in decode_routes(text) if each.partner == partner), None))
    routes = [route_in(records.routes.get(key, "")) for key in keys]
    callees = list(map(_corrected_callee, [records.callees.get(key, b"") for key in keys], routes, strict=True))
    calls = [(records.call_ids.get(key, b""), setup_ms) for key, (_, setup_ms) in zip(keys, query.calls, strict=True)]
    return routes, _hash_numbers(callees, derive_call_ids(linking.call_secret, calls), query, _day_keys(linking, query))


def _with_route(called: CallDestination, route: CallRoute, lrn: str | None) -> CallDestination:
    return replace(
        called,
        source=route.source,
        trunk=route.trunk,
        trunk_direction=route.trunk_direction,
        product=route.product,
        post_dial_ms=route.post_dial_ms,
        is_failover=route.is_failover,
        lrn=lrn,
        mos_gain_milli=route.mos_gain_milli,
    )


def read_lrn(vault: Vault, record_key: bytes, route: CallRoute) -> str | None:
    """Return a call's LRN: None if its number is not ported, empty if it is unreadable or erased. Raises StoreError."""
    if route.lrn_at is None:
        return None
    view = vault.private_view(record_key)
    cdr = view and view.fields.get("raw")
    return read_lrn_at(cdr.value, route.lrn_at) if cdr else ""


def _lrn_digits(lrn: str | None, query: DestinationQuery) -> str | None:
    if not lrn:
        return lrn
    digits = lrn.removeprefix("+")
    return digits[: query.digits if query.is_exact else min(query.digits, shown_digits(digits))]


def _corrected_callee(callee: bytes, route: CallRoute | None) -> bytes:
    return route.renumbering.apply(callee) if route is not None and route.renumbering is not None else callee


def _present_route(
    sides: CallSides, linking: PartnerReferences, partner: str, side: str | None = None
) -> CallRoute | None:
    """Return the route of a call by the present trunks; None if it matches none of the partner's."""
    trunk = linking.match(sides).of_partner(partner, side)
    return None if trunk is None else route_over(trunk, linking)


def _first_route(sides: CallSides, linking: PartnerReferences, partner: str, settled: str | None) -> CallRoute | None:
    """Return the route for a call that has none. settled: the direction in which it was settled so far, if it was."""
    route = _present_route(sides, linking, partner)
    if settled is None:
        return route
    return replace(route or CallRoute(partner), source=FROM_PARTNER if settled == INCOMING else TO_PARTNER)


def _recognise(
    called: CallDestination,
    fields: dict[str, bytes],
    linking: PartnerReferences,
    stored: CallRoute,
    *,
    vault: Vault,
    setup_ms: int,
) -> tuple[CallDestination, CallRoute | None]:
    """Return a destination with what the present trunks say about its call, and the route that they give it."""
    sides = CallSides.of_record(fields, setup_ms)
    route = _present_route(sides, linking, stored.partner, stored.trunk_direction)
    if route and route.trunk_direction != stored.trunk_direction and _is_of_loop(vault, fields, stored.partner):
        # The partner has another record for that side.
        route = None
    is_recognised = route is not None and linking.find_partners(sides).first == stored.partner
    is_elsewhere = route is None and any(
        trunk.shown_side in stored.ends and not trunk.rivals for trunk in linking.match(sides).trunks
    )
    return replace(called, is_recognised=is_recognised, is_elsewhere=is_elsewhere, is_erased="raw" not in fields), route


def _is_of_loop(vault: Vault, fields: dict[str, bytes], partner: str) -> bool:
    """Return whether a CDR has two records with the same partner."""
    if len(records := vault.records_with_call_id(fields.get("call_id", b"")) or ()) < 2:
        return False
    stored = vault.routes_of([record.record_key for record in records])
    keys = [key for key, text in stored.items() if any(route.partner == partner for route in decode_routes(text))]
    cdrs = (view.fields.get("raw") for key in keys if len(keys) > 1 and (view := vault.private_view(key)))
    return [cdr.value for cdr in cdrs if cdr].count(fields.get("raw", b"")) > 1


def _with_call_hashes(called: CallDestination, fields: dict[str, bytes], key: bytes) -> CallDestination:
    call_id = fields.get("call_id", b"").decode("utf-8", "surrogatepass")
    raw = fields.get("raw", b"").decode("utf-8", "replace")
    (tokens,) = compute_reference_tokens(key, [ReferencedCall(0, call_id, "", announcement_id(raw))])
    return replace(called, call=tokens.call.hex(), announced=tokens.announced.hex())


def shown_digits(digits: str) -> int:
    """Return how many digits of a number come before its last four. An extension is not part of the number."""
    return max(0, len(digits) - len(digits.lstrip("0123456789")) - HIDDEN_DIGITS)


def _hash_numbers(
    numbers: Sequence[bytes],
    call_ids: Sequence[int | None],
    query: DestinationQuery,
    key_of: Callable[[int], bytes | None],
) -> list[CallDestination]:
    """Return the destination of each call of a query, without its route. numbers: the callee of each."""
    groups = defaultdict[tuple[int, int, int, bool], list[int]](list)
    for index, (number, (_, setup_ms)) in enumerate(zip(numbers, query.calls, strict=True)):
        first = max(0, setup_ms + query.from_ms) // MINUTE_MS
        last = max(0, setup_ms + query.until_ms) // MINUTE_MS
        groups[first, last, setup_ms // DAY_MS, number.startswith(b"+")].append(index)
    found: dict[int, CallDestination] = {}
    for (first, last, day, is_international), indexes in groups.items():
        if not is_international or (own := key_of(day)) is None:
            found |= {index: CallDestination("", "", first, "", "", call_id=call_ids[index]) for index in indexes}
            continue
        called = [numbers[index] for index in indexes]
        # The partner's record has the key of the day by its own clock.
        tokens = [
            hash_called_numbers(key_of(their_day) or own, called, list(minutes), TOKEN_BYTES)
            for their_day, minutes in groupby(range(first, last + 1), lambda minute: minute * MINUTE_MS // DAY_MS)
        ]
        alone = hash_called_numbers(own, called, [0], TOKEN_BYTES)
        for index, number, token, *parts in zip(indexes, called, alone, *tokens, strict=True):
            digits = number[1:].decode("utf-8", "surrogatepass")
            shown = shown_digits(digits)
            prefix = digits[: query.digits if query.is_exact else min(query.digits, shown)]
            exact = (shown, crc32(number[1 : 1 + shown])) if query.is_exact else (None, None)
            found[index] = CallDestination(
                prefix,
                token.hex(),
                first,
                b"".join(parts).hex(),
                "",
                shown=exact[0],
                block=exact[1],
                call_id=call_ids[index],
            )
    return [found[index] for index in range(len(numbers))]
