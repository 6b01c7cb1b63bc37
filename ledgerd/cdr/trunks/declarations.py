"""A trunk as a user declares it, and its validated form.

An address or field that is only assigned to a partner, in ``[partners.NAME]``, is a trunk with one condition.

Source: docs/operate/trunks.md, "Assign a trunk".
"""

import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from fnmatch import translate
from ipaddress import IPv4Network, IPv6Network, ip_network
from typing import Any, Final, NamedTuple

import msgspec

from ledger.errors import ConfigError
from ledger.texts import Setting
from ledgerd.base.runtime.clock import parse_time_ms
from ledgerd.cdr.platforms.base import TIME_MS_MAX
from ledgerd.cdr.platforms.leg_direction import INCOMING, OUTGOING, Direction
from ledgerd.cdr.trunks.number_formats import normalize_format

ADDRESS_FIELD: Final = "address"
"""The key for IP addresses in a table ``[partners.MEMBER]``. All other keys are fields of the platform's CDRs."""
TRUNK_CHARACTERS_MAX: Final = 100
PORT_MAX: Final = 65_535
_MEMBER: Final = re.compile(r"[a-z0-9-]{1,32}")
_TRUNK_NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9_-]{0,63}")
_TECH_PREFIX: Final = re.compile(r"[0-9A-Za-z#*]{0,20}")
_ADDRESS_EXAMPLES: Final = "e.g. 203.0.113.7 or 203.0.113.0/24"

Network = IPv4Network | IPv6Network


class TrunkDeclaration(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """A trunk. It carries a side of a call if all of its conditions hold."""

    partner: str
    """The carrier's own name if the trunk does not lead to a partner."""
    direction: Direction = ""
    """``incoming`` for calls from the partner, ``outgoing`` for calls to it, or empty for both."""
    product: str = ""
    """Selects the rates; empty for the partner's default product."""
    address: list[str] = []
    """IP addresses or networks, one of which must match."""
    port: int = 0
    """The partner's SIP port; 0 for any."""
    tech_prefix: str = ""
    """What precedes the called number. It is removed before the call is priced."""
    fields: dict[str, str] = {}
    """A pattern for each of some CDR fields, in which ``*`` matches any text."""
    number_format: str = ""
    """``international``, ``00``, ``011`` or e.g. ``national:DE``; empty to infer it from the traffic."""
    since: str = ""
    """It carries only calls that were set up from this time on, e.g. ``2027-01-15T00:00Z``; empty for no limit."""
    until: str = ""
    """It carries only calls that were set up before this time; empty for no limit."""
    was_assigned: bool = False
    """It was an assigned address until it got its dates, and still ranks as one."""
    billed_elsewhere: bool = False
    """It leads to a partner of another of the carrier's services, which records the energy of the calls from it.
    ``partner`` is the carrier's own name."""


class FieldCondition(NamedTuple):
    """A pattern that a field of the platform's CDR must match."""

    path: tuple[str, ...]
    text: str
    pattern: re.Pattern[str]


class TrunkRule(NamedTuple):
    """A validated trunk with at most one network. A trunk with several has a rule for each."""

    name: str
    """Of an assigned trunk, its address or pattern."""
    partner: str
    direction: Direction = ""
    product: str = ""
    network: Network | None = None
    port: int = 0
    tech_prefix: str = ""
    fields: tuple[FieldCondition, ...] = ()
    number_format: str = ""
    is_declared: bool = False
    since_ms: int = 0
    until_ms: int = TIME_MS_MAX
    was_assigned: bool = False
    is_billed_elsewhere: bool = False

    @property
    def ranks_as_declared(self) -> bool:
        """Whether it competes with other trunks as a declared one."""
        return self.is_declared and not self.was_assigned

    @property
    def conditions(self) -> frozenset[str]:
        """The names of its conditions. A pattern that matches anything is none."""
        given = {"address": self.network is not None, "port": self.port, "tech prefix": self.tech_prefix}
        fields = (f"field {'.'.join(field.path)}" for field in self.fields if not field.pattern.match(""))
        return frozenset([*(name for name, value in given.items() if value), *fields])

    def as_declaration(self) -> TrunkDeclaration:
        """Return a declaration with the same effect as an assigned trunk."""
        return TrunkDeclaration(
            partner=self.partner,
            direction=self.direction,
            product=self.product,
            address=[] if self.network is None else [_format_network(self.network)],
            port=self.port,
            tech_prefix=self.tech_prefix,
            fields={".".join(field.path): field.text for field in self.fields},
            number_format=self.number_format,
        )


def rules_of_declaration(name: str, trunk: TrunkDeclaration) -> list[TrunkRule]:
    """Validate a declared trunk. Raises ConfigError naming the setting."""
    number_format = normalize_format(trunk.number_format)
    names = "up to 32 lower-case letters, digits and hyphens"
    for setting, value, is_valid, expected in (
        ("name", name, _TRUNK_NAME.fullmatch(name), "up to 64 letters, digits, hyphens and underscores"),
        ("partner", trunk.partner, _MEMBER.fullmatch(trunk.partner), names),
        ("product", trunk.product, not trunk.product or _MEMBER.fullmatch(trunk.product), names),
        ("port", trunk.port, 0 <= trunk.port <= PORT_MAX, f"1 to {PORT_MAX}"),
        ("tech_prefix", trunk.tech_prefix, _TECH_PREFIX.fullmatch(trunk.tech_prefix), "e.g. 9901 or 9901#"),
        ("number_format", trunk.number_format, number_format is not None, "international, 00, 011 or e.g. national:DE"),
    ):
        if not is_valid:
            where = Setting(setting, option="NAME") if setting == "name" else Setting(setting)
            raise ConfigError(f"invalid {setting.replace('_', ' ')}", where=where, expected=expected, actual=value)
    if not all([*trunk.fields, *trunk.fields.values()]):
        raise ConfigError("a field needs a name and a pattern", where=Setting("fields", option="--field"))
    if not (trunk.address or trunk.tech_prefix or trunk.fields):
        raise ConfigError("an address, a tech prefix or a CDR field is required", where=Setting("address"))
    if not trunk.direction and not trunk.address:
        raise ConfigError("a direction is required for a trunk without an address", where=Setting("direction"))
    since_ms = parse_trunk_time(trunk.since, "since") if trunk.since else 0
    until_ms = parse_trunk_time(trunk.until, "until") if trunk.until else TIME_MS_MAX
    if until_ms <= since_ms:
        raise ConfigError("the trunk must end after it starts", where=Setting("until"), actual=trunk.until)
    rule = TrunkRule(
        name=name,
        partner=trunk.partner,
        direction=trunk.direction,
        product=trunk.product,
        port=trunk.port,
        tech_prefix=trunk.tech_prefix,
        fields=tuple(_field_condition(field, pattern) for field, pattern in sorted(trunk.fields.items())),
        number_format=number_format or "",
        is_declared=True,
        since_ms=since_ms,
        until_ms=until_ms,
        was_assigned=trunk.was_assigned,
        is_billed_elsewhere=trunk.billed_elsewhere,
    )
    return [rule._replace(network=_parse_network(text, Setting("address"))) for text in trunk.address] or [rule]


def parse_trunk_time(text: str, setting: str) -> int:
    """Parse a date or a time, by default in UTC. Raises ConfigError naming the setting."""
    with suppress(ValueError):
        if 0 < (time_ms := parse_time_ms(text)) < TIME_MS_MAX:
            return time_ms
    expected = "e.g. 2027-01-15 or 2027-01-15T00:00+01:00"
    raise ConfigError("invalid time", where=Setting(setting), expected=expected, actual=text)


def rules_of_assignments(partner: str, table: Mapping[str, Any]) -> list[TrunkRule]:
    """Return the trunks in a table ``[partners.MEMBER]``. Raises ConfigError naming table and field."""
    where = f"partners.{partner}"
    rules = list[TrunkRule]()
    if not _MEMBER.fullmatch(partner):
        raise ConfigError("invalid member name", where=where, expected="a name listed by ledgerctl members")
    for key, value in table.items():
        if key in {INCOMING, OUTGOING} and isinstance(value, Mapping):
            if ADDRESS_FIELD in value:
                hint = f"Move it to [{where}]: the direction of an address is determined from the CDR"
                raise ConfigError(
                    "an address cannot be limited to one direction", where=f"{where}.{key}.{ADDRESS_FIELD}", hint=hint
                )
            rules += _field_rules(partner, value, INCOMING if key == INCOMING else OUTGOING, f"{where}.{key}")
        elif key == ADDRESS_FIELD:
            networks = (_parse_network(text, f"{where}.{key}") for text in _parse_strings(value, f"{where}.{key}"))
            rules += [TrunkRule(_format_network(network), partner, network=network) for network in networks]
        else:
            rules += _field_rules(partner, {key: value}, "", where)
    if not rules:
        hint = "To identify its calls, set the address option or a pattern for a CDR field"
        raise ConfigError("no rules are defined for this partner", where=where, hint=hint)
    return rules


def _field_rules(partner: str, table: Mapping[str, Any], direction: Direction, where: str) -> Iterator[TrunkRule]:
    for field, patterns in table.items():
        for text in _parse_strings(patterns, f"{where}.{field}"):
            yield TrunkRule(text[:TRUNK_CHARACTERS_MAX], partner, direction, fields=(_field_condition(field, text),))


def _field_condition(field: str, pattern: str) -> FieldCondition:
    return FieldCondition(tuple(field.split(".")), pattern, re.compile(translate(pattern)))


def _parse_strings(value: Any, where: str) -> list[str]:
    texts = value if isinstance(value, list) else [value]
    if not texts or not all(isinstance(text, str) and text for text in texts):
        raise ConfigError("must be a string or a list of strings", where=where, actual=value)
    return texts


def _parse_network(text: str, where: str | Setting) -> Network:
    try:
        network = ip_network(text.strip())
    except ValueError:
        raise ConfigError("invalid address", where=where, expected=_ADDRESS_EXAMPLES, actual=text) from None
    # A call from ::ffff:192.0.2.1 is matched as one from 192.0.2.1.
    if isinstance(network, IPv6Network) and (mapped := network.network_address.ipv4_mapped) is not None:
        host_bits = network.max_prefixlen - network.prefixlen
        return IPv4Network((mapped, mapped.max_prefixlen - host_bits))
    return network


def is_same_network(text: str, other: str) -> bool:
    """Return whether two texts are the same valid address or network."""
    try:
        return _parse_network(text, "") == _parse_network(other, "")
    except ConfigError:
        return False


def _format_network(network: Network) -> str:
    return str(network.network_address if network.num_addresses == 1 else network)
