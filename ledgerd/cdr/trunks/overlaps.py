"""Compares two sets of trunks, to narrow down the calls that they may route differently. No I/O.

Source: docs/operate/trunks.md, "Correct earlier calls".
"""

import re
from collections.abc import Callable, Iterator, Sequence
from ipaddress import ip_address
from typing import Final

import msgspec
from msgspec.structs import replace

from ledgerd.cdr.trunks.call_sides import CallSides
from ledgerd.cdr.trunks.declarations import ADDRESS_FIELD, TrunkRule

_WILDCARD: Final = re.compile(r"[*?\[]")
_HOST_MASKS: Final = {4: 2**8 - 1, 6: 2**80 - 1}
"""By IP version, the bits of an address that may identify a person."""


class TrunkOutline(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Enough of a trunk to tell whether it has changed, and whether another one may match the same calls."""

    digest: str
    """Of everything but its dates."""
    name: str
    """A keyed hash."""
    partner: str
    since_ms: int
    until_ms: int
    addresses: tuple[int, int, int] | None = None
    """The IP version, the first address and the last."""
    port: int = 0
    tech_prefix: str = ""
    number_format: str = ""
    leads: dict[str, str] = {}
    """By field, what precedes the first wildcard of its pattern."""
    conditions: str = ""
    """A keyed hash of them. Empty if the stored outline lacks it, and with it the next two fields."""
    direction: str = ""
    product: str = ""

    @classmethod
    def of(cls, rule: TrunkRule, hash_text: Callable[[str], str]) -> TrunkOutline:
        """Return the outline of a trunk."""
        network = rule.network
        patterns = {".".join(field.path): field.text for field in rule.fields}
        undated = [rule.name, rule.as_declaration(), rule.ranks_as_declared]
        conditions = [str(network), rule.port, rule.tech_prefix, sorted(patterns.items())]
        return cls(
            digest=hash_text(msgspec.json.encode(undated).decode()),
            name=hash_text(rule.name),
            partner=rule.partner,
            since_ms=rule.since_ms,
            until_ms=rule.until_ms,
            addresses=None if network is None else (network.version, int(network[0]), int(network[-1])),
            port=rule.port,
            tech_prefix=rule.tech_prefix,
            number_format=rule.number_format,
            leads={field: _WILDCARD.split(text, maxsplit=1)[0] for field, text in patterns.items()},
            conditions=hash_text(msgspec.json.encode(conditions).decode()),
            direction=rule.direction,
            product=rule.product,
        )

    def overlaps(self, other: TrunkOutline) -> bool:
        """Return False if no call can match both trunks at one side."""
        has_prefix = _may_begin_alike(self.tech_prefix, other.tech_prefix)
        return self.may_share_address(other) and has_prefix and self._may_share_call(other)

    def may_share_address(self, other: TrunkOutline) -> bool:
        """Return False if no side of a call can have the address and the port of both trunks."""
        if self.addresses and other.addresses and not self.has_any_of(other.addresses):
            return False
        return len({self.port, other.port} - {0}) < 2

    def may_share_fields(self, other: TrunkOutline) -> bool:
        """Return False if no CDR can have the fields of both trunks."""
        return all(_may_begin_alike(lead, other.leads.get(field, "")) for field, lead in self.leads.items())

    def may_face(self, other: TrunkOutline) -> bool:
        """Return False if it cannot match the other side of a trunk's calls where their CDRs have no address."""
        is_same_side = bool(self.direction) and self.direction == other.direction
        return self.addresses is None and not is_same_side and self._may_share_call(other)

    def _may_share_call(self, other: TrunkOutline) -> bool:
        """Compare the conditions that apply to a whole call, and not to one of its sides."""
        has_fields = self.may_share_fields(other)
        return has_fields and max(self.since_ms, other.since_ms) < min(self.until_ms, other.until_ms)

    def shares_condition(self, other: TrunkOutline) -> bool:
        """Return whether both have an address, a tech prefix, or a pattern for the same field."""
        has_field = not self.leads.keys().isdisjoint(other.leads)
        return has_field or bool((self.addresses and other.addresses) or (self.tech_prefix and other.tech_prefix))

    def covers(self, other: TrunkOutline) -> bool:
        """Return True only if its conditions hold wherever those of another trunk do."""
        own = self.addresses
        their = other.addresses
        has_addresses = not own or (
            their is not None and own[0] == their[0] and own[1] <= their[1] <= their[2] <= own[2]
        )
        # An outline has only the start of a pattern.
        has_others = not self.leads and self.port in {0, other.port} and self.tech_prefix in {"", other.tech_prefix}
        return self.has_conditions_of(other) or (has_addresses and has_others)

    def has_conditions_of(self, other: TrunkOutline) -> bool:
        """Return True only if both have the same conditions."""
        return self.digest == other.digest or (bool(self.conditions) and self.conditions == other.conditions)

    def spans(self, from_ms: int, until_ms: int) -> bool:
        """Return whether it is in use throughout a span of time."""
        return self.since_ms <= from_ms and until_ms <= self.until_ms

    def bills_like(self, other: TrunkOutline) -> bool:
        """Return True only if a call that matches both gets the same partner, product and number."""
        has_terms = bool(self.conditions and other.conditions) and self.reads_numbers_like(other)
        is_alike = has_terms and (self.partner, self.product) == (other.partner, other.product)
        return self.digest == other.digest or is_alike

    def may_match(self, call: CallSides, side: str) -> bool:
        """Return False if it cannot be the trunk at one side of a call."""
        return (
            self.since_ms <= call.setup_ms < self.until_ms
            and (self.addresses is None or self.may_have(ADDRESS_FIELD, call.address(side)))
            and (not self.port or call.port(side) == str(self.port))
            and (not self.tech_prefix or any(self.tech_prefix in text for text in call.as_written().called(side)))
            and all(
                (value := call.field(field.split("."))) is not None and self.may_have(field, value)
                for field in self.leads
            )
        )

    def may_have(self, field: str, value: str) -> bool:
        """Return whether one of its conditions may hold for an address, or for the value of a CDR field."""
        if field != ADDRESS_FIELD:
            return field in self.leads and value.startswith(self.leads[field])
        return (addresses := as_range(value)) is not None and self.has_any_of(addresses)

    def has_any_of(self, addresses: tuple[int, int, int]) -> bool:
        """Return whether its network has an address of a range."""
        version, first, last = self.addresses or (0, 0, 0)
        return version == addresses[0] and max(first, addresses[1]) <= min(last, addresses[2])

    def reads_numbers_like(self, other: TrunkOutline) -> bool:
        """Return whether both have the same tech prefix and number format."""
        return (self.tech_prefix, self.number_format) == (other.tech_prefix, other.number_format)

    def without_personal_data(self) -> TrunkOutline:
        """Return an outline that overlaps at least the same trunks, but has no exact address and no pattern."""
        leads = dict.fromkeys(self.leads, "")
        if self.addresses is None:
            return replace(self, leads=leads)
        return replace(self, leads=leads, addresses=without_hosts(*self.addresses))


def _may_begin_alike(first: str, second: str) -> bool:
    return first.startswith(second) or second.startswith(first)


def without_hosts(version: int, first: int, last: int) -> tuple[int, int, int]:
    """Return a range of addresses that includes another, and is too wide to identify a person."""
    return version, first & ~_HOST_MASKS[version], last | _HOST_MASKS[version]


def as_range(address: str) -> tuple[int, int, int] | None:
    """Return an address as in ``TrunkOutline.addresses``; None if it is not an IP address."""
    try:
        parsed = ip_address(address)
    except ValueError:
        return None
    parsed = getattr(parsed, "ipv4_mapped", None) or parsed
    return parsed.version, int(parsed), int(parsed)


def subtract(trunks: Sequence[TrunkOutline], others: Sequence[TrunkOutline], until_ms: int) -> Iterator[TrunkOutline]:
    """Yield each trunk for the times before ``until_ms`` at which ``others`` do not have it."""
    by_digest = {other.digest: other for other in others}
    for trunk in trunks:
        spans = [(trunk.since_ms, trunk.until_ms)]
        if (other := by_digest.get(trunk.digest)) is not None:
            spans = [
                (trunk.since_ms, min(trunk.until_ms, other.since_ms)),
                (max(trunk.since_ms, other.until_ms), trunk.until_ms),
            ]
        for first_ms, after_ms in spans:
            if first_ms < min(after_ms, until_ms):
                yield replace(trunk, since_ms=first_ms, until_ms=min(after_ms, until_ms))
