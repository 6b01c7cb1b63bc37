"""Reads and changes ``trunks.toml``, which has the declared trunks, and the addresses and fields assigned to partners.

Source: docs/operate/trunks.md, "Assign a trunk".
"""

import re
import shlex
from collections.abc import Collection, Iterable, Mapping, Sequence
from datetime import date
from typing import Any, Final, cast, get_args

import msgspec

from ledger.errors import ConfigError
from ledger.storage.durable_files import disk_errors, is_present, locked, replace_file
from ledger.texts import Command, Setting, Text
from ledgerd.backup.books_gap import BooksGap
from ledgerd.base.runtime.toml_tables import toml_text
from ledgerd.base.runtime.toml_writer import update_toml
from ledgerd.carrier.installation.activity import record_activity
from ledgerd.carrier.installation.directory import Carrier
from ledgerd.carrier.mediation.trunks.trunk_history import had_trunks, note_trunks
from ledgerd.carrier.mediation.trunks.trunk_views import OneSidedPolicy
from ledgerd.cdr.platforms.leg_direction import INCOMING
from ledgerd.cdr.trunks.assigned import Direction, Trunk, direction_of, table_of, trunks_in
from ledgerd.cdr.trunks.declarations import (
    ADDRESS_FIELD,
    TrunkDeclaration,
    TrunkRule,
    is_same_network,
    rules_of_assignments,
    rules_of_declaration,
)
from ledgerd.cdr.trunks.specificity import check_no_tie
from ledgerd.cdr.trunks.transfers import Transfer, apply_transfer, unused_name
from ledgerd.records.partners.partner_references import Partner, parse_partners
from ledgerd.setup.config.option_values import parse_tables
from ledgerd.setup.config.options import read_toml

PARTNERS: Final = "partners"
TRUNKS: Final = "trunks"
ONE_SIDED_CALLS: Final = "one_sided_calls"
_RECORDED_KEYS: Final = ("direction", "product", "port", "tech_prefix", "number_format", "since", "until")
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
            f"from {partner}, run this now: ledgerctl trunks add {partner} "
            f"{shlex.quote(f'{INCOMING}:{format_trunk(trunk)}')}"
        )
        for trunk in trunks
        if trunk.field != ADDRESS_FIELD and not trunk.direction
    ]


def _read_document(carrier: Carrier) -> dict[str, Any]:
    document = dict(read_toml(carrier.trunks)) if is_present(carrier.trunks) else {}
    if unknown := document.keys() - {PARTNERS, TRUNKS, ONE_SIDED_CALLS}:
        where = f"{carrier.trunks}: {min(unknown)}"
        raise ConfigError("unknown option", where=where, expected="[trunks.NAME] or [partners.NAME]")
    return document


def check_for_older_trunks(carrier: Carrier) -> None:
    """Stop closings if the file was replaced with an older copy. Raises ConfigError, StoreError."""
    with locked(carrier.path):
        note_trunks(carrier, _read_document(carrier), is_command=False)


def check_trunks_not_lost(carrier: Carrier, gap: BooksGap | None) -> None:
    """Raise ConfigError if all trunks have disappeared other than by a command, and nobody has confirmed that."""
    was_noticed = gap is not None and gap.is_of_trunks
    if not _read_document(carrier) and (was_noticed or had_trunks(carrier)):
        raise ConfigError("the file is missing or empty, but there were trunks", where=str(carrier.trunks))


def _write_changes(carrier: Carrier, before: dict[str, Any], changes: dict[str, Any]) -> None:
    document = {name: content for name, content in (before | changes).items() if content}
    note_trunks(carrier, before, is_command=False)
    with disk_errors(carrier.trunks):
        text = toml_text(carrier.trunks.read_bytes(), str(carrier.trunks)) if is_present(carrier.trunks) else ""
        replace_file(carrier.trunks, update_toml(text, document).encode())
    note_trunks(carrier, document, is_command=True)
    for section in (PARTNERS, TRUNKS):
        _record_changes(carrier, section, before.get(section, {}), document.get(section, {}))


def _record_changes(carrier: Carrier, section: str, earlier: Mapping[str, Any], tables: Mapping[str, Any]) -> None:
    for name in sorted(name for name in {*earlier, *tables} if earlier.get(name) != tables.get(name)):
        verb, table = ("Saved", tables[name]) if name in tables else ("Removed", earlier[name])
        if section == TRUNKS:
            # Addresses and patterns may be a person's, and the activity is never erased.
            settings = [f"{key.replace('_', ' ')} {table[key]}" for key in _RECORDED_KEYS if table.get(key)]
            if table.get("billed_elsewhere"):
                settings.append("billed elsewhere")
            record_activity(carrier, "trunks", ", ".join([f"{verb} the trunk {name}", *settings]), table["partner"])
        else:
            record_activity(carrier, "trunks", f"{verb} the assigned addresses and fields", name)


def read_one_sided_calls(carrier: Carrier) -> OneSidedPolicy:
    """Return what becomes of calls whose CDR shows only a partner's side. Raises ConfigError."""
    policy: OneSidedPolicy = _read_document(carrier).get(ONE_SIDED_CALLS, "ask")
    if policy not in get_args(OneSidedPolicy):
        where = f"{carrier.trunks}: {ONE_SIDED_CALLS}"
        raise ConfigError("invalid value", where=where, expected="ask or own", actual=policy)
    return policy


def write_one_sided_calls(carrier: Carrier, policy: OneSidedPolicy) -> None:
    """Store what becomes of calls whose CDR shows only a partner's side. Raises ConfigError, StoreError."""
    with locked(carrier.path):
        _write_changes(carrier, _read_document(carrier), {ONE_SIDED_CALLS: "" if policy == "ask" else policy})
        record_activity(carrier, "trunks", f"Set calls with only one side to “{policy}”", carrier.name)


def read_declared_trunks(carrier: Carrier) -> dict[str, TrunkDeclaration]:
    """Return the declared trunks by name. Raises ConfigError."""
    return _declared_in(carrier, _read_document(carrier))


def _declared_in(carrier: Carrier, document: Mapping[str, Any]) -> dict[str, TrunkDeclaration]:
    where = f"{carrier.trunks}: {TRUNKS}"
    tables = parse_tables(document.get(TRUNKS, {}), where=where)
    return {name: _parse_declaration(carrier, name, dict(table), f"{where}.{name}") for name, table in tables.items()}


def _rules_of(carrier: Carrier, name: str, trunk: TrunkDeclaration) -> list[TrunkRule]:
    if trunk.billed_elsewhere and trunk.partner != carrier.name:
        hint = f"Assign it to your own name, {carrier.name}"
        raise ConfigError("a partner's trunk cannot be billed elsewhere", where=Setting("billed_elsewhere"), hint=hint)
    return rules_of_declaration(name, trunk)


def _parse_declaration(carrier: Carrier, name: str, table: dict[str, Any], where: str) -> TrunkDeclaration:
    if isinstance(table.get(ADDRESS_FIELD), str):
        table[ADDRESS_FIELD] = [table[ADDRESS_FIELD]]
    # TOML has dates and times of its own.
    table |= {key: table[key].isoformat() for key in ("since", "until") if isinstance(table.get(key), date)}
    try:
        trunk = msgspec.convert(table, TrunkDeclaration)
        _rules_of(carrier, name, trunk)
    except msgspec.ValidationError as error:
        raise ConfigError(f"invalid trunk: {error}", where=where) from None
    except ConfigError as error:
        raise ConfigError.from_error(error, where=where) from None
    return trunk


def check_declaration(carrier: Carrier, name: str, trunk: TrunkDeclaration, assigned: str = "") -> None:
    """Raise ConfigError if a trunk is invalid, or has the same conditions as one of another name.

    assigned: an assigned trunk that it would replace.
    """
    document = _read_document(carrier)
    if assigned:
        document[PARTNERS] = _partners_without(carrier, document, assigned)
    _check_declaration(carrier, document, name, trunk)


def _check_declaration(carrier: Carrier, document: Mapping[str, Any], name: str, trunk: TrunkDeclaration) -> None:
    rules = _rules_of(carrier, name, trunk)
    declared = {other: each for other, each in _declared_in(carrier, document).items() if other != name}
    tables = {partner: table_of(trunks) for partner, trunks in _assigned_in(carrier, document).items()}
    _check_no_tie(rules, parse_partners(tables, declared))


def _check_no_tie(rules: Iterable[TrunkRule], partners: Sequence[Partner]) -> None:
    check_no_tie(rules, [other for partner in partners for other in partner.trunks])


def declare_trunk(carrier: Carrier, name: str, trunk: TrunkDeclaration, *, may_replace: bool = False) -> None:
    """Store a trunk. Raises ConfigError, StoreError."""
    with locked(carrier.path):
        document = _read_document(carrier)
        _check_declaration(carrier, document, name, trunk)
        tables = dict(document.get(TRUNKS, {}))
        if name in tables and not may_replace:
            hint = Text("Choose another name", Text(", or use ", Command("--replace")))
            raise ConfigError("a trunk with this name already exists", where=Setting("name", option="NAME"), hint=hint)
        _write_changes(carrier, document, {TRUNKS: tables | {name: msgspec.to_builtins(trunk)}})


def find_invalid_trunks(carrier: Carrier, new: Mapping[str, TrunkDeclaration]) -> dict[str, ConfigError]:
    """Return the new trunks that are invalid, or that tie with a stored or an earlier one. Raises ConfigError."""
    return _find_invalid(carrier, _read_document(carrier), new)


def _find_invalid(
    carrier: Carrier, document: Mapping[str, Any], new: Mapping[str, TrunkDeclaration]
) -> dict[str, ConfigError]:
    declared = _declared_in(carrier, document)
    errors = dict[str, ConfigError]()
    tables = {partner: table_of(trunks) for partner, trunks in _assigned_in(carrier, document).items()}
    partners = list(parse_partners(tables, declared))
    for name, trunk in new.items():
        if name in declared:
            errors[name] = ConfigError("a trunk with this name already exists", where=Setting("name"), actual=name)
            continue
        try:
            _check_no_tie(rules := _rules_of(carrier, name, trunk), partners)
        except ConfigError as error:
            errors[name] = error
        else:
            partners.append(Partner(trunk.partner, tuple(rules)))
    return errors


def declare_trunks(carrier: Carrier, new: Mapping[str, TrunkDeclaration]) -> None:
    """Store new trunks, all or none. Raises ConfigError, StoreError."""
    with locked(carrier.path):
        document = _read_document(carrier)
        if errors := _find_invalid(carrier, document, new):
            raise next(iter(errors.values()))
        _write_changes(carrier, document, {TRUNKS: {**document.get(TRUNKS, {}), **msgspec.to_builtins(new)}})


def transfer_trunk(carrier: Carrier, transfer: Transfer) -> dict[str, TrunkDeclaration]:
    """Pass a trunk to another partner from some time on; return the trunks that this changes or adds.

    Raises ConfigError, StoreError.
    """
    with locked(carrier.path):
        document = _read_document(carrier)
        before = _declared_in(carrier, document)
        partners = dict(document.get(PARTNERS, {}))
        declared = dict(before)
        for partner, trunks in _assigned_in(carrier, document).items():
            if named := [trunk for trunk in trunks if _is_named(trunk, transfer.trunk)]:
                # Only a declared trunk has dates.
                name = unused_name(partner, declared)
                declared[name] = _as_declaration(partner, named[0])
                transfer = (
                    transfer if named[0].field == ADDRESS_FIELD else msgspec.structs.replace(transfer, trunk=name)
                )
                partners[partner] = table_of(trunk for trunk in trunks if trunk not in named)
        after = apply_transfer(declared, transfer)
        changed = {name: trunk for name, trunk in after.items() if trunk != before.get(name)}
        changes = {
            PARTNERS: {partner: table for partner, table in partners.items() if table},
            TRUNKS: {
                name: msgspec.to_builtins(changed[name]) if name in changed else document[TRUNKS][name]
                for name in after
            },
        }
        for name, trunk in changed.items():
            _check_declaration(carrier, document | changes, name, trunk)
        _write_changes(carrier, document, changes)
    return changed


def _is_named(trunk: Trunk, text: str) -> bool:
    return is_same_network(trunk.value, text) if trunk.field == ADDRESS_FIELD else format_trunk(trunk) == text


def _as_declaration(partner: str, trunk: Trunk) -> TrunkDeclaration:
    if trunk.field == ADDRESS_FIELD:
        return TrunkDeclaration(partner=partner, address=[trunk.value], was_assigned=True)
    fields = {trunk.field: trunk.value}
    return TrunkDeclaration(partner=partner, direction=trunk.direction, fields=fields, was_assigned=True)


def _partners_without(carrier: Carrier, document: Mapping[str, Any], assigned: str) -> dict[str, Any]:
    """Return the table of the assigned trunks without one of them. Raises ConfigError if it is not there."""
    partners = dict(document.get(PARTNERS, {}))
    before = _assigned_in(carrier, document)
    owners = [partner for partner, trunks in before.items() if any(_is_named(each, assigned) for each in trunks)]
    if not owners:
        hint = "It may have been removed, or be defined in the agent's configuration"
        raise ConfigError("no such assigned trunk", where=Setting("replaces"), actual=assigned, hint=hint)
    for partner in owners:
        partners[partner] = table_of(each for each in before[partner] if not _is_named(each, assigned))
    return {partner: table for partner, table in partners.items() if table}


def declare_assigned_trunk(carrier: Carrier, name: str, trunk: TrunkDeclaration, assigned: str) -> None:
    """Replace an assigned address or field with a declared trunk, in one change. Raises ConfigError, StoreError.

    assigned: as ``format_trunk`` writes it.
    """
    with locked(carrier.path):
        document = _read_document(carrier)
        if name in document.get(TRUNKS, {}):
            raise ConfigError("a trunk with this name already exists", where=Setting("name", option="NAME"))
        changes = {
            PARTNERS: _partners_without(carrier, document, assigned),
            TRUNKS: document.get(TRUNKS, {}) | {name: msgspec.to_builtins(trunk)},
        }
        _check_declaration(carrier, document | changes, name, trunk)
        _write_changes(carrier, document, changes)


def delete_trunks(carrier: Carrier, names: Collection[str]) -> None:
    """Delete declared trunks. Raises ConfigError, StoreError."""
    with locked(carrier.path):
        document = _read_document(carrier)
        tables = document.get(TRUNKS, {})
        _write_changes(carrier, document, {TRUNKS: {name: tables[name] for name in tables if name not in names}})


def read_trunks(carrier: Carrier) -> dict[str, list[Trunk]]:
    """Return the assigned trunks of each partner. Raises ConfigError."""
    return _assigned_in(carrier, _read_document(carrier))


def _assigned_in(carrier: Carrier, document: Mapping[str, Any]) -> dict[str, list[Trunk]]:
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
        document = _read_document(carrier)
        present = _assigned_in(carrier, document)
        table = table_of([*(present.get(partner, []) if keep else []), *trunks])
        partners = dict(document[PARTNERS]) if present else {}
        if table:
            _check_no_tie(rules_of_assignments(partner, table), parse_partners({}, _declared_in(carrier, document)))
            _check_not_assigned(partner, table, present)
            partners[partner] = table
        else:
            partners.pop(partner, None)
        _write_changes(carrier, document, {PARTNERS: partners})


def _check_not_assigned(partner: str, table: Mapping[str, Any], present: Mapping[str, list[Trunk]]) -> None:
    """Raise ConfigError if another partner has one of the trunks: its calls would go to only one of the two."""
    wanted = {(trunk.field, trunk.value) for trunk in trunks_in(table)}
    for other, trunks in present.items():
        for trunk in trunks:
            if other != partner and (trunk.field, trunk.value) in wanted:
                hint = f"Remove it from {other} first. If it was {other}'s until some time, transfer it instead"
                raise ConfigError(f"already assigned to {other}", where=format_trunk(trunk), hint=hint)
