"""What a CDR says about the incoming and the outgoing side of its call: address, port, called number and fields."""

import re
from collections.abc import Mapping, Sequence
from functools import lru_cache
from typing import Final
from urllib.parse import unquote

import msgspec
from msgspec.structs import replace

from ledgerd.cdr.joining import call_documents
from ledgerd.cdr.numbers import DIGITS_MIN
from ledgerd.cdr.platforms.amended_rows import with_amended_fields
from ledgerd.cdr.platforms.freeswitch.encodings import parse_json_or_xml_cdr
from ledgerd.cdr.platforms.leg_direction import INCOMING, OUTGOING, leg_direction, may_be_outgoing_leg
from ledgerd.cdr.platforms.mapping.export_rows import DETAILS_FIELD
from ledgerd.cdr.platforms.parsed_calls import SourceCall
from ledgerd.cdr.trunks.dial_targets import number_sent_by_dial
from ledgerd.cdr.trunks.number_formats import dial_string

_SENT_TO: Final = re.compile(r'"dst_ip"\s*:\s*"([0-9A-Fa-f.:\[\]]+)"', re.ASCII)
_WRAPPED_ADDRESS: Final = re.compile(
    r"\[?(?:::ffff:)?([0-9]+(?:\.[0-9]+){3})\]?(?::[0-9]+)?|\[([0-9a-f:]+)\](?::[0-9]+)?", re.IGNORECASE
)
_DIAL_STRINGS: Final = re.compile(r"[0-9#*+]{7,}")
_PORT_FIELDS: Final = {INCOMING: ("src_port",), OUTGOING: ("dst_port",)}
_AS_WRITTEN: Final = "called_as_written"
_FAR_END_PORT: Final = ("variables", "sip_network_port")


class _Signalled(msgspec.Struct, gc=False):
    """What matching a call's trunks and reading its numbers ask for several times."""

    own_leg: str
    """The CDR's ``leg_direction``."""
    received_uri: str = ""
    dialled: str = ""
    dial_target: str = ""


class CallSides(msgspec.Struct, gc=False):
    """The parts of a call that its trunks are recognised by. They are named as in ``SourceCall``."""

    source_address: str
    raw: str
    callee: str = ""
    request_uri: str = ""
    is_attempt: bool = False
    is_recorded: bool = False
    """``callee`` is from a record, and may lack the prefix with which the CDR has it."""
    sent: str = ""
    """``OutgoingSide.callee``. If it is set, ``callee`` is the number that was received."""
    setup_ms: int = 0
    """Decides between the partners that have had a trunk."""
    _signalled: _Signalled | None = None
    _fields: Mapping[str, object] | None = None

    @classmethod
    def of_call(cls, call: SourceCall) -> CallSides:
        """Return the sides of a parsed call."""
        sent = call.outgoing.callee if call.outgoing else ""
        setup_ms = call.setup_ms or call.end_ms
        return cls(
            call.source_address, call.raw, call.callee, call.request_uri, call.is_attempt, sent=sent, setup_ms=setup_ms
        )

    @classmethod
    def of_record(cls, fields: Mapping[str, bytes], setup_ms: int) -> CallSides:
        """Return the sides of a recorded call, given its private fields."""
        address, raw, callee = (
            fields.get(key, b"").decode("utf-8", "replace") for key in ("addresses", "raw", "callee")
        )
        sides = cls(address, raw, callee, is_recorded=True, setup_ms=setup_ms)
        to = sides.field(("to",))
        request_uri = sides.field(("ruri",))
        return cls(address, raw, to, request_uri or "", setup_ms=setup_ms) if to else sides

    def as_written(self) -> CallSides:
        """Return an export's call with the number in its row, instead of that number as the file's profile reads it."""
        fields = self.parse()
        written = dial_string(_field_in(fields, (_AS_WRITTEN,)) or "") if _AS_WRITTEN in fields else ""
        return replace(self, callee=written, is_recorded=False, _signalled=None) if written else self

    @property
    def has_guessed_prefix(self) -> bool:
        """Whether the reader of an export has removed a tech prefix from ``callee`` that the user did not name."""
        return self.field((DETAILS_FIELD, "has_guessed_prefix")) is not None

    def parse(self) -> Mapping[str, object]:
        """Return the fields of the CDR, and keep them for all further questions."""
        if self._fields is None:
            self._fields = parse_cdr(self.raw)
        return self._fields

    def address(self, side: str) -> str:
        """Return the IP address at a side; empty if it is unknown."""
        if is_outgoing_leg(self.raw):
            return bare_address(self.source_address) if side == OUTGOING else ""
        return bare_address(self.source_address if side == INCOMING else _address_sent_to(self.raw))

    def port(self, side: str) -> str | None:
        """Return the SIP port at a side; None if it is unknown."""
        is_own_leg = (self._signalled or self._read()).own_leg == side
        return self.field(_PORT_FIELDS[side]) or (self.field(_FAR_END_PORT) if is_own_leg else None)

    def field(self, path: Sequence[str]) -> str | None:
        """Return the value of a CDR field, which may be nested; None if there is no such field."""
        return _field_in(self.parse(), path)

    @property
    def received_uri(self) -> str:
        """The Request-URI as a proxy received it; empty if the CDR does not have it."""
        return (self._signalled or self._read()).received_uri

    @property
    def dialled(self) -> str:
        """The number as it was received, if the CDR has that besides the one that was sent on."""
        return (self._signalled or self._read()).dialled

    @property
    def dial_target(self) -> str:
        """The number that was sent on, if the CDR has it apart from a Request-URI; else empty."""
        return (self._signalled or self._read()).dial_target

    def _read(self) -> _Signalled:
        fields = self.parse()
        read = self._signalled = _Signalled(leg_direction(fields))
        if "dialled" in fields:
            read.received_uri = _field_in(fields, ("dialled",)) or ""
        if self.sent:
            read.dial_target = dial_string(self.sent)
            read.dialled = dial_string(self.callee)
            return read
        if fields.get("lastapp") == "Dial" and "lastdata" in fields:
            arguments, channel = (_field_in(fields, (name,)) or "" for name in ("lastdata", "dstchannel"))
            read.dial_target = number_sent_by_dial(arguments, channel)
        if read.received_uri:
            read.dialled = dial_string(read.received_uri)
        elif read.dial_target:
            read.dialled = dial_string(_field_in(fields, ("dst",)) or "")
        return read

    def called(self, side: str, *, seeks_prefix: bool = True) -> list[str]:
        """Return the dial strings that may have been used at a side, the likeliest first.

        seeks_prefix: if the CDR has no field for the number that was sent, search all of its fields.
        """
        read = self._signalled or self._read()
        if stated := read.dialled if side == INCOMING else read.dial_target:
            return [stated]
        callee = dial_string(self.callee)
        requested = dial_string(self.request_uri)
        own_leg = read.own_leg if requested else ""
        if self.is_recorded:
            candidates = self._spellings_of(callee)
        elif own_leg == side:
            candidates = [requested, callee]
        elif side == INCOMING:
            candidates = [callee or requested]
        elif requested and not own_leg:
            candidates = [requested]
        else:
            # The number that was sent may be in any field, such as the arguments of FreeSWITCH's bridge.
            candidates = [callee, *self._spellings_of(callee)] if seeks_prefix else [callee]
        return list(filter(None, candidates))

    def _spellings_of(self, number: str) -> list[str]:
        """Return the dial strings in the CDR that end like a number."""
        texts = _DIAL_STRINGS.findall(unquote(self.raw)) if number else []
        return [text for text in texts if text.endswith(number[-DIGITS_MIN:])]


def _field_in(fields: Mapping[str, object], path: Sequence[str]) -> str | None:
    value: object = fields
    for name in path:
        if isinstance(value, list):
            # A list of FreeSWITCH's call flows, of which the first is the latest.
            value = value[0] if value else None
        value = value.get(name) if isinstance(value, dict) else None
    return str(value) if isinstance(value, (str, int)) else None


def bare_address(text: str) -> str:
    """Return an IP address without brackets, a port, or the prefix with which IPv6 sockets show IPv4 peers."""
    wrapped = _WRAPPED_ADDRESS.fullmatch(text) if ":" in text else None
    return (wrapped[1] or wrapped[2]) if wrapped else text


@lru_cache(maxsize=1)  # Several questions about one call follow each other.
def _address_sent_to(raw: str) -> str:
    sent_to = None if raw.startswith("<") else _SENT_TO.search(raw)
    return sent_to[1] if sent_to else ""


@lru_cache(maxsize=1)
def parse_call_documents(raw: str) -> Sequence[Mapping[str, object]]:
    """Return the fields of each of a call's documents, without its quality reports."""
    whole = parse_json_or_xml_cdr(raw)
    if whole is not None and "call" not in whole:
        return [with_amended_fields(whole)]
    texts = call_documents(raw.encode("utf-8", "replace"))
    return [with_amended_fields(parse_json_or_xml_cdr(text.decode()) or {}) for text in texts]


@lru_cache(maxsize=1)
def parse_cdr(raw: str) -> Mapping[str, object]:
    """Return the fields of a call's documents. If several have a field, the first value that is not empty counts."""
    fields, *others = parse_call_documents(raw) or [{}]
    for parsed in others:
        fields = {**fields} | {name: value for name, value in parsed.items() if fields.get(name) in (None, "")}
    return fields


@lru_cache(maxsize=1)
def is_outgoing_leg(raw: str) -> bool:
    """Return whether a CDR describes only a leg that the platform placed. Its address is then the destination."""
    return may_be_outgoing_leg(raw) and leg_direction(parse_cdr(raw)) == OUTGOING
