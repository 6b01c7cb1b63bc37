"""Tells ``ledger-settle`` the destinations of a carrier's calls with a partner.

For each call, ``ledger-settle`` gets the first digits of the called number, as many as a price list needs, and keyed
hashes of the number and the minute. By these hashes it finds the partner's record of the same call, even if the clocks
of the two carriers differ. Full numbers are returned only for a single call, whose page a user with the role private
has opened.

Source: docs/connect/agent.md, "Call destinations".
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Annotated, Final

import msgspec
from msgspec import Meta
from msgspec.structs import replace

from ledger.errors import FieldError
from ledger.partner_references import ReferencedCall, compute_reference_tokens, secret_on_day
from ledger.util.time_units import DAY_MS, MINUTE_MS
from ledgerd.cdr.partner_references import OUTGOING, PartnerReferences
from ledgerd.vault.vault import Vault

CALLS_MAX: Final = 1_000
"""Maximum number of calls in a request."""
HIDDEN_DIGITS: Final = 4
"""How many of a phone number's last digits are never sent, even if a longer prefix is requested."""
PREFIX_DIGITS_MAX: Final = 10
CLOCK_OFFSET_MS_MAX: Final = 3_900_000
"""Maximum clock offset in a request: a minute more than agreements allow."""
TOKEN_BYTES: Final = 8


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


class CallDestination(msgspec.Struct, frozen=True):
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
    """The interconnect with the partner that the call used; empty if the CDR does not say it."""
    is_recognised: bool = False
    """With ``recognise``: whether the present configuration recognises the call as one with the partner."""
    is_unassigned: bool = False
    """Whether none of the partner's present trunks matches the call, so that ``source`` and ``trunk`` are unknown."""
    trunk_direction: str | None = None
    """``incoming`` or ``outgoing`` by the partner's trunks, empty if they show neither; null if the leg decides."""


class CallDestinations(msgspec.Struct, frozen=True):
    """The destinations, in the order of the request; null for a call that this vault does not have."""

    calls: list[CallDestination | None]


class PartiesQuery(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A request for the numbers and the Call-ID of one call."""

    record_key: Annotated[str, Meta(pattern=r"^[0-9a-f]{32}\Z")]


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
    view = vault.private_view(bytes.fromhex(query.record_key))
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


def find_destinations(vault: Vault, linking: PartnerReferences, query: DestinationQuery) -> CallDestinations:
    """Return the destinations of the requested calls. Raises StoreError, StoreDamaged."""
    days: dict[int, bytes | None] = {}
    links = [link for link in linking.links if not query.agreement or link.number <= query.agreement]

    def key_of(day: int) -> bytes | None:
        if day not in days:
            link = secret_on_day(links, query.member_id, day)
            days[day] = None if link is None else link.key_of(day)
        return days[day]

    found: list[CallDestination | None] = []
    for record_key, setup_ms in query.calls:
        view = vault.private_view(bytes.fromhex(record_key))
        if view is None or "callee" not in view.fields:
            found.append(None)
            continue
        number = view.fields["callee"].value.decode("utf-8", "surrogatepass")
        address = view.fields["addresses"].value.decode("utf-8", "replace") if "addresses" in view.fields else ""
        raw = view.fields["raw"].value.decode("utf-8", "replace") if "raw" in view.fields else ""
        if linking.is_to_partner(query.member_id, address, raw):
            source = "own"
        else:
            source = "partner" if linking.is_from_partner(query.member_id, address, raw) else ""
        called = _destination_of(number, setup_ms, source, query, key_of)
        trunk = linking.partner_trunk_of(query.member_id, address, raw)
        is_recognised = query.recognise and linking.find_partners(address, raw).first == query.member_id
        is_unassigned = not source and not trunk and not linking.is_with_partner(query.member_id, address, raw)
        direction = OUTGOING if source == "own" else linking.trunk_direction(query.member_id, address, raw)
        called = replace(called, trunk=trunk, trunk_direction=direction)
        found.append(replace(called, is_recognised=is_recognised, is_unassigned=is_unassigned))
    return CallDestinations(found)


def _destination_of(
    number: str, setup_ms: int, source: str, query: DestinationQuery, key_of: Callable[[int], bytes | None]
) -> CallDestination:
    first, last = (max(0, setup_ms + apart_ms) // MINUTE_MS for apart_ms in (query.from_ms, query.until_ms))
    own = key_of(setup_ms // DAY_MS)
    if not number.startswith("+") or own is None:
        return CallDestination("", "", first, "", source)
    digits = number[1:]
    prefix = digits[: min(query.digits, max(0, len(digits) - HIDDEN_DIGITS))]
    # The partner's record has the key of the day by its own clock.
    keys = [(key_of(minute * MINUTE_MS // DAY_MS) or own, minute) for minute in range(first, last + 1)]
    tokens = b"".join(
        token.number[:TOKEN_BYTES]
        for key in dict.fromkeys(key for key, _ in keys)
        for token in compute_reference_tokens(
            key, [ReferencedCall(minute * MINUTE_MS, "", number) for each, minute in keys if each == key]
        )
    )
    (alone,) = compute_reference_tokens(own, [ReferencedCall(0, "", number)])
    return CallDestination(prefix, alone.number[:TOKEN_BYTES].hex(), first, tokens.hex(), source)
