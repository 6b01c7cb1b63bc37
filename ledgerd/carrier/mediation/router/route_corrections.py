"""Applies the present trunks' product and number format to calls that are already recorded.

A record commits to its called number, so the correction is stored in the call's route.

Source: docs/settle/balances.md, "Correct your trunks".
"""

from collections.abc import Mapping, Sequence
from typing import Annotated, Literal, NamedTuple

import msgspec
from msgspec import Meta
from msgspec.structs import replace

from ledgerd.base.runtime.clock import now_ms
from ledgerd.cdr.platforms.leg_direction import OUTGOING
from ledgerd.cdr.trunks.call_numbers import NumberReader
from ledgerd.cdr.trunks.call_sides import CallSides
from ledgerd.records.partners.call_routes import CallRoute, Renumbering, decode_routes, encode_routes
from ledgerd.records.partners.partner_references import PartnerReferences
from ledgerd.records.vault.call_destinations import CALLS_MAX
from ledgerd.records.vault.vault import Vault

RouteState = Literal["current", "outdated", "corrected"]
"""Whether a call has the product and number of the present trunks: from the start, not yet, or by a correction."""


class RecordedCall(NamedTuple):
    """What decides a recorded call's trunk, besides its CDR."""

    record_key: bytes
    setup_ms: int
    direction: str
    """Empty unless it was corrected."""


class RouteQuery(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A request about the routes of calls with one partner."""

    member_id: str
    record_keys: Annotated[list[bytes], Meta(max_length=CALLS_MAX)]
    store: bool = False
    """Correct the outdated ones."""
    details: dict[bytes, tuple[int, str]] = {}
    """By record key, the rest of its ``RecordedCall``. A call without one is compared with the trunks of today."""

    @classmethod
    def of(cls, partner: str, calls: Sequence[RecordedCall], *, store: bool = False) -> RouteQuery:
        """Return the request for some calls."""
        details = {call.record_key: (call.setup_ms, call.direction) for call in calls}
        return cls(partner, [call.record_key for call in calls], store, details)


def correct_routes(vault: Vault, linking: PartnerReferences, region: str, query: RouteQuery) -> list[RouteState]:
    """Return the state that each call's route had. An erased call counts as current. Raises StoreError."""
    stored = vault.routes_of(query.record_keys)
    states = list[RouteState]()
    corrected = dict[bytes, str]()
    for key in query.record_keys:
        setup_ms, direction = query.details.get(key, (now_ms(), ""))
        routes = decode_routes(stored.get(key, ""))
        view = vault.private_view(key)
        fields = {} if view is None or view.erased else {name: field.value for name, field in view.fields.items()}
        present = tuple(
            correct_route(route, fields, setup_ms=setup_ms, direction=direction, linking=linking, region=region)
            if fields and route.partner == query.member_id
            else route
            for route in routes
        )
        if present != routes:
            corrected[key] = encode_routes(present)
        was_corrected = any(route.renumbering is not None for route in routes)
        states.append("outdated" if present != routes else "corrected" if was_corrected else "current")
    if query.store and corrected:
        vault.store_routes(corrected)
    return states


def correct_route(
    route: CallRoute,
    fields: Mapping[str, bytes],
    *,
    setup_ms: int,
    direction: str,
    linking: PartnerReferences,
    region: str,
) -> CallRoute:
    """Return a record's route with the product and number of the present trunks. direction: as in ``RecordedCall``."""
    sides = CallSides.of_record(fields, setup_ms)
    recorded = fields["callee"].decode("utf-8", "replace")
    matched = linking.match(sides)
    trunk = matched.of_partner(route.partner, direction or route.trunk_direction)
    if trunk is None or trunk.rivals:
        return route
    side = trunk.side or OUTGOING
    before = route.renumbering or Renumbering()
    number = NumberReader(region).read_called(sides, matched)[side].number
    is_written_so = recorded in sides.called(side) and recorded.startswith("+") and not trunk.rule.tech_prefix
    renumbering = before if is_written_so else Renumbering.between(recorded, number) or before
    if (trunk.rule.product, renumbering) == (route.product, before):
        return route
    return replace(route, trunk=trunk.rule.name, product=trunk.rule.product, renumbering=renumbering)
