"""Trunks: the addresses and CDR fields that show who is at each end of a call.

Source: docs/operate/trunks.md, "Assign an address or a field".
"""

import glob
import re
from collections.abc import Iterable, Mapping
from functools import lru_cache
from typing import Annotated, Any, Final

import msgspec
from msgspec import Meta

from ledgerd.cdr.platforms.leg_direction import INCOMING, OUTGOING, far_end_direction, leg_direction
from ledgerd.cdr.platforms.leg_direction import Direction as Direction  # noqa: PLC0414 - part of this module's interface
from ledgerd.cdr.platforms.parsed_calls import SourceCall
from ledgerd.cdr.trunks.call_sides import bare_address, parse_call_documents
from ledgerd.cdr.trunks.declarations import ADDRESS_FIELD, TRUNK_CHARACTERS_MAX
from ledgerd.cdr.trunks.trunk_fields import TRUNK_FIELD

IMPORTED: Final = "imported"
"""The trunk of imported calls that name none, or the first word of it."""
_INCOMING_FIELD: Final = re.compile(
    r"^(?:channel|sip_gateway)$|ingress|incoming|inbound|^(?:in_|src|orig|source)", re.IGNORECASE
)
_OUTGOING_FIELD: Final = re.compile(
    r"^sip_gateway_name$|egress|outgoing|outbound|^(?:out_|dst|dest|term)", re.IGNORECASE
)
_CHANNEL_NUMBER: Final = re.compile(r"-[0-9a-f]{1,8}(?:;[12])?\Z")
"""The end of an Asterisk channel's name, which differs for each call."""
_LOCAL_EXTENSION: Final = re.compile(r"\ALocal/[^@]*@")
"""A Local channel is named after the number that it dials. Only its context can be the same in a trunk's calls."""


class Trunk(msgspec.Struct, frozen=True, forbid_unknown_fields=True, order=True, gc=False, cache_hash=True):
    """An address or a CDR field value that identifies one end of a call."""

    field: Annotated[str, Meta(min_length=1, max_length=200)]
    """``address``, or the name of a field; a dot separates the names of nested fields."""
    value: Annotated[str, Meta(min_length=1, max_length=500)]
    """An IP address or network, or a pattern with ``*``."""
    direction: Direction = ""
    """The end that the field describes, if it is known. An assigned address applies to both."""


def trunks_in(table: Mapping[str, Any], direction: Direction = "") -> list[Trunk]:
    """Return the trunks in a valid table ``[partners.NAME]``."""
    trunks = []
    for name, values in table.items():
        if isinstance(values, Mapping):
            trunks += trunks_in(values, INCOMING if name == INCOMING else OUTGOING)
        else:
            trunks += [Trunk(name, value, direction) for value in (values if isinstance(values, list) else [values])]
    return trunks


def table_of(trunks: Iterable[Trunk]) -> dict[str, Any]:
    """Return the table ``[partners.NAME]`` with these trunks. ``parse_partners`` validates it."""
    sections: dict[str, dict[str, list[str]]] = {"": {}}
    for trunk in trunks:
        section = sections.setdefault("" if trunk.field == ADDRESS_FIELD else trunk.direction, {})
        values = section.setdefault(trunk.field, [])
        if trunk.value not in values:
            values.append(trunk.value)
    return {**sections.pop(""), **sections}


def trunks_of_call(call: SourceCall) -> list[Trunk]:
    """Return the addresses and fields of a call that an operator might assign to a partner."""
    return [] if call.is_sensitive else trunks_of_cdr(call.source_address, call.raw)


def trunks_of_cdr(source_address: str, raw: str) -> list[Trunk]:
    """Return the trunks of a call from its ``SourceCall.source_address`` and its CDR."""
    documents = parse_call_documents(raw)
    direction = leg_direction(documents[0]) or INCOMING
    trunks = [Trunk(ADDRESS_FIELD, bare_address(source_address), direction)] if source_address else []
    for document in documents:
        trunks += _trunks_of_document(document)
    return list(dict.fromkeys(trunks))


def direction_of(field: str) -> Direction:
    """Return the end of a call that a trunk's field describes, if its name shows that."""
    name = field.rpartition(".")[2]
    if name not in {"src_ip", "dst_ip"} and not TRUNK_FIELD.fullmatch(name):
        return ""
    return INCOMING if _INCOMING_FIELD.search(name) else OUTGOING if _OUTGOING_FIELD.search(name) else ""


def _trunks_of_document(document: Mapping[str, object]) -> list[Trunk]:
    trunks = []
    if isinstance(target := document.get("dst_ip"), str) and 0 < len(target) <= TRUNK_CHARACTERS_MAX:
        trunks.append(Trunk(ADDRESS_FIELD, bare_address(target), OUTGOING))
    for prefix, fields in (("", document), ("variables.", document.get("variables"))):
        if not isinstance(fields, dict):
            continue
        for name, usual_direction in _trunk_fields(tuple(fields)):
            value = fields.get(name)
            direction = far_end_direction(document, name) or usual_direction
            if isinstance(value, str | int) and 0 < len(str(value)) <= TRUNK_CHARACTERS_MAX:
                trunks.append(Trunk(prefix + name, _pattern_for(name, str(value)), direction))
    return trunks


@lru_cache(maxsize=256)
def _trunk_fields(names: tuple[str, ...]) -> list[tuple[str, Direction]]:
    return [
        (name, direction_of(name))
        for name in names
        if len(name) <= TRUNK_CHARACTERS_MAX and TRUNK_FIELD.fullmatch(name)
    ]


def _pattern_for(name: str, value: str) -> str:
    pattern = glob.escape(value)
    if not name.endswith("channel"):
        return pattern
    return _LOCAL_EXTENSION.sub("Local/*@", _CHANNEL_NUMBER.sub("-*", pattern))
