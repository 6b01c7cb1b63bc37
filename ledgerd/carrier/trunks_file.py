"""Reads and changes ``trunks.toml``, which says by which addresses and CDR fields each partner's calls are recognised.

Source: docs/operate/service.md, "Assign trunks".
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterable, Mapping
from typing import Any, Final, cast

from ledger.errors import ConfigError
from ledger.storage.durable_files import replace_file, store_error_of
from ledgerd.agent.routing.trunks import Direction, Trunk, direction_of, table_of, trunks_in
from ledgerd.carrier.directory import Carrier, locked
from ledgerd.cdr.partner_references import ADDRESS_FIELD, INCOMING, parse_partners
from ledgerd.config.option_values import parse_tables
from ledgerd.config.options import read_toml
from ledgerd.runtime.toml_tables import toml_text
from ledgerd.runtime.toml_writer import update_toml

PARTNERS: Final = "partners"
_FIELD_AND_PATTERN: Final = re.compile(r"(?:(incoming|outgoing):)?([^=]+)=(.+)", re.DOTALL)


def parse_trunk(text: str) -> Trunk:
    """Parse ``ADDRESS``, ``FIELD=PATTERN``, or that after ``incoming:`` or ``outgoing:``. Raises ConfigError."""
    if (match := _FIELD_AND_PATTERN.fullmatch(text)) and match[2] != ADDRESS_FIELD:
        return Trunk(match[2], match[3], cast("Direction", match[1] or direction_of(match[2])))
    trunk = Trunk(ADDRESS_FIELD, match[3] if match else text)
    try:
        parse_partners({"any": table_of([trunk])})
    except ConfigError:
        expected = "an address such as 203.0.113.0/24, or FIELD=PATTERN such as trunk=beta-*"
        raise ConfigError("invalid trunk", where="TRUNK", expected=expected, actual=text) from None
    return trunk


def format_trunk(trunk: Trunk) -> str:
    """Return a trunk as ``parse_trunk`` reads it."""
    if trunk.field == ADDRESS_FIELD:
        return trunk.value
    return f"{trunk.direction}:" * bool(trunk.direction) + f"{trunk.field}={trunk.value}"


def direction_warnings(partner: str, trunks: Iterable[Trunk]) -> list[str]:
    """Return a warning for each of a partner's trunks that has no direction, saying what settlement assumes."""
    return [
        (
            f"Warning: {format_trunk(trunk)} has no direction. Its calls are treated as outgoing unless the "
            f"CDR marks them as incoming, so you pay {partner} for them. If this trunk only carries calls "
            f"from {partner}, run this now: ledgerctl trunks assign {partner} "
            f"{shlex.quote(f'{INCOMING}:{format_trunk(trunk)}')}"
        )
        for trunk in trunks
        if trunk.field != ADDRESS_FIELD and not trunk.direction
    ]


def read_trunks(carrier: Carrier) -> dict[str, list[Trunk]]:
    """Return the trunks of each partner. Raises ConfigError."""
    document = read_toml(carrier.trunks) if carrier.trunks.exists() else {}
    if unknown := document.keys() - {PARTNERS}:
        raise ConfigError("unknown option", where=f"{carrier.trunks}: {min(unknown)}", expected="[partners.NAME]")
    tables = parse_tables(document.get(PARTNERS, {}), where=f"{carrier.trunks}: {PARTNERS}")
    try:
        parse_partners(tables)
    except ConfigError as error:
        where = f"{carrier.trunks}: {error.where}"
        raise ConfigError.from_error(error, where=where) from None
    return {partner: trunks_in(table) for partner, table in tables.items()}


def write_trunks(carrier: Carrier, partner: str, trunks: Iterable[Trunk], *, keep: bool = False) -> None:
    """Replace a partner's trunks, or with ``keep`` add to them. Raises ConfigError, StoreError."""
    with locked(carrier.path):
        present = read_trunks(carrier)
        table = table_of([*(present.get(partner, []) if keep else []), *trunks])
        partners = dict(read_toml(carrier.trunks)[PARTNERS]) if present else {}
        if table:
            parse_partners({partner: table})
            _check_not_assigned(partner, table, present)
            partners[partner] = table
        else:
            partners.pop(partner, None)
        try:
            text = toml_text(carrier.trunks.read_bytes(), str(carrier.trunks)) if carrier.trunks.exists() else ""
            replace_file(carrier.trunks, update_toml(text, {PARTNERS: partners} if partners else {}).encode())
        except OSError as error:
            raise store_error_of(error, carrier.trunks) from None


def _check_not_assigned(partner: str, table: Mapping[str, Any], present: Mapping[str, list[Trunk]]) -> None:
    """Raise ConfigError if another partner has one of the trunks: its calls would go to only one of the two."""
    wanted = {(trunk.field, trunk.value) for trunk in trunks_in(table)}
    for other, trunks in present.items():
        for trunk in trunks:
            if other != partner and (trunk.field, trunk.value) in wanted:
                hint = f"Remove it from {other} first"
                raise ConfigError(f"already assigned to {other}", where=format_trunk(trunk), hint=hint)
