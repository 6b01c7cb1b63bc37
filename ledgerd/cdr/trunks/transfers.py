"""Passes trunks to another partner at some time, by ending them and declaring their successors. No I/O.

Source: docs/operate/trunks.md, "Transfer a trunk".
"""

from collections.abc import Collection, Mapping
from itertools import chain, count

import msgspec
from msgspec.structs import replace

from ledger.errors import ConfigError
from ledger.texts import Setting
from ledgerd.base.runtime.clock import format_time
from ledgerd.cdr.trunks.declarations import (
    TrunkDeclaration,
    is_same_network,
    parse_trunk_time,
    rules_of_declaration,
)


class Transfer(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A trunk passes to another partner. Calls that were set up earlier stay with the one that had it."""

    trunk: str
    """The name of a trunk, an address or network as it is assigned or declared, or an assigned ``FIELD=PATTERN``
    with any direction before it."""
    partner: str
    """The new one."""
    since: str
    """A date or a time, by default in UTC, e.g. ``2027-01-15T00:00+01:00``."""
    billed_elsewhere: bool = False
    """From then on, another of the carrier's services bills it. ``partner`` is the carrier's own name."""


def apply_transfer(declared: Mapping[str, TrunkDeclaration], transfer: Transfer) -> dict[str, TrunkDeclaration]:
    """Return the declared trunks after a transfer. Raises ConfigError."""
    time_ms = parse_trunk_time(transfer.since, "since")
    trunks = dict(declared)
    since = format_time(time_ms)
    for name in _find_trunks(declared, transfer.trunk, time_ms):
        trunk = trunks[name]
        if (trunk.partner, trunk.billed_elsewhere) == (transfer.partner, transfer.billed_elsewhere):
            earlier = _find_predecessor(trunks, name)
            trunks[earlier] = replace(trunks[earlier], until=since)
            trunks[name] = replace(trunk, since=since)
            continue
        if name != transfer.trunk and len(trunk.address) > 1:
            others = [address for address in trunk.address if not is_same_network(address, transfer.trunk)]
            trunks[name] = replace(trunk, address=others)
            trunk = replace(trunk, address=[transfer.trunk])
            name = unused_name(trunk.partner, trunks)  # noqa: PLW2901 - the address becomes a trunk of its own
        if _span_of(trunk)[0] < time_ms:
            trunks[name] = replace(trunk, until=since)
        else:
            trunks.pop(name, None)
        successor = replace(trunk, partner=transfer.partner, since=since, billed_elsewhere=transfer.billed_elsewhere)
        trunks[unused_name(transfer.partner, trunks)] = successor
    return trunks


def unused_name(partner: str, taken: Collection[str]) -> str:
    """Return a name for a partner's trunk. It has no address, because names are logged."""
    stem = partner.lstrip("-") or "trunk"
    return next(name for name in chain([stem], (f"{stem}-{number}" for number in count(2))) if name not in taken)


def _span_of(trunk: TrunkDeclaration) -> tuple[int, int]:
    rule = rules_of_declaration("any", trunk)[0]
    return rule.since_ms, rule.until_ms


def _find_trunks(declared: Mapping[str, TrunkDeclaration], wanted: str, time_ms: int) -> list[str]:
    """Return the names of the trunks, all of one partner, that have a name or an address at some time."""
    listing = (name for name, trunk in declared.items() if any(is_same_network(text, wanted) for text in trunk.address))
    names = [wanted] if wanted in declared else list(listing)
    if not names:
        hint = "Use the name of a trunk, or an address or network exactly as it is in trunks.toml"
        raise ConfigError("no such trunk", where=Setting("trunk", option="TRUNK"), actual=wanted, hint=hint)
    names = [name for name in names if time_ms in range(*_span_of(declared[name]))]
    if not names:
        raise ConfigError("the trunk is not in use at that time", where=Setting("since"), actual=format_time(time_ms))
    if len({declared[name].partner for name in names}) > 1:
        hint = f"Name one of its trunks: {', '.join(names)}"
        raise ConfigError("several partners share this address", where=Setting("trunk", option="TRUNK"), hint=hint)
    return names


def _find_predecessor(declared: Mapping[str, TrunkDeclaration], name: str) -> str:
    """Return the name of the trunk that was transferred to make this one."""
    trunk = declared[name]
    for other, earlier in declared.items():
        if _conditions_of(earlier) == _conditions_of(trunk) and _span_of(earlier)[1] == _span_of(trunk)[0]:
            return other
    raise ConfigError(f"the trunk already belongs to {trunk.partner}", where=Setting("partner", option="PARTNER"))


def _conditions_of(trunk: TrunkDeclaration) -> tuple[object, ...]:
    return trunk.direction, trunk.address, trunk.port, trunk.tech_prefix, trunk.fields
