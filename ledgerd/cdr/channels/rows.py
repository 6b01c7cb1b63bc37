"""Reads what a row of Asterisk says about its two channels, whichever adapter or preset has parsed it."""

import re
from functools import lru_cache
from hashlib import blake2b
from typing import Any, Final, NamedTuple

import msgspec

from ledger.cdr import Leg
from ledgerd.cdr.channels import kept_names
from ledgerd.cdr.platforms.amended_rows import FIELD
from ledgerd.cdr.platforms.asterisk.adapter import plain_name
from ledgerd.cdr.platforms.asterisk_rows_of_call import dials_long_number
from ledgerd.cdr.platforms.base import DocumentKind, decode_or_none
from ledgerd.cdr.platforms.identifier_times import start_time_in_identifier
from ledgerd.cdr.platforms.mapping.export_rows import EXPORT_PLATFORM
from ledgerd.cdr.platforms.parsed_calls import SourceCall
from ledgerd.cdr.rows.export_ids import without_export_id
from ledgerd.cdr.trunks.dial_targets import number_sent_by_dial

ROUTE_FIELDS: Final = ("channel", "dstchannel", "src", "dst", "lastapp", "lastdata")
"""The fields by which a call's trunks and numbers are found."""
_READ_FIELDS: Final = ("channel", "dstchannel", "lastapp", "lastdata", "disposition", "uniqueid", "linkedid")
MEETING_APPLICATIONS: Final = frozenset({"ConfBridge", "Park", "ParkedCall", "Bridge", "BridgeWait"})
"""They connect channels that are up already, and dial nobody."""
GAP_MS: Final = 2_000
"""The longest time between two rows of a channel. A later row is about another channel with the same name."""
_NAMED_PEER: Final = re.compile(r"(?:PJSIP|SIP|IAX2)/(.+)-[0-9a-f]+")
_IN_TARGETS: Final = re.compile(r"[/@&:]")
_LASTDATA_LENGTH_MAX: Final = 79
"""Asterisk cuts off longer arguments."""


class Span(NamedTuple):
    """A time during which a channel was up."""

    from_ms: int
    until_ms: int


class Dialled(msgspec.Struct, frozen=True, gc=False):
    """The numbers and channels with which an outside call began."""

    caller: str
    callee: str
    fields: dict[str, str]


class ChannelRow(msgspec.Struct, kw_only=True, array_like=True, gc=False):
    """A row of Asterisk, and which seconds of its channels are counted in its record. Stored by position."""

    id: bytes
    call_id: str
    linked_id: str
    channel: str
    """Party A in Asterisk's terms: the caller, or the older one of two channels that were bridged."""
    other: str
    """Party B; empty if there is none."""
    setup_ms: int
    answer_ms: int
    end_ms: int
    sequence: int
    leg: Leg | None
    is_bridged: bool
    """Both channels talked. With the option ``trunks``, a row also has an answer if only a menu answered."""
    is_meeting: bool
    is_later_row: bool
    """``channel`` is older than this row, and did not begin its call. If it has no earlier row, it was dialled."""
    is_dial: bool
    dials_another: bool
    """The arguments of Dial() are left over from an earlier row, because they do not name ``other``."""
    sends_number: bool
    """The row itself shows that ``other`` is a trunk."""
    dialled: Dialled | None
    begins_call: bool = False
    """``channel`` is the oldest of all that it was connected with, so it is party A in each of its rows."""
    is_sensitive: bool = False
    """The row is recorded as it is, because its fields are gone. Its channels have anonymous names."""
    is_waiting: bool = False
    """It has no call yet, because further rows of its channels are still to come."""
    counted: dict[str, Span] = {}
    """By channel."""

    @property
    def begins_answered(self) -> bool:
        """Whether nothing rang, as when two channels that are up are bridged."""
        return self.answer_ms != 0 and self.answer_ms - self.setup_ms < 1000

    @property
    def is_bridged_to_local(self) -> bool:
        """Whether party B is a Local channel that has answered."""
        return self.is_bridged and self.other.startswith("Local/")


def may_be_row(kind: int, document: bytes) -> bool:
    """Return whether a document may be from Asterisk, without parsing it."""
    if kind == DocumentKind.MAPPED:
        return (b'"disposition"' in document and b'"channel"' in document) or kept_names.FIELD in document
    return kind in {DocumentKind.ASTERISK_CSV, DocumentKind.ASTERISK_JSON}


def read_channel_row(call: SourceCall) -> ChannelRow | None:
    """Return the row of a call; None if it is not an original row of Asterisk with its channel."""
    if call.is_sensitive:
        return _read_sensitive_row(call)
    is_candidate = call.raw.startswith("{") and call.platform != EXPORT_PLATFORM
    written = decode_or_none(call.raw, dict[str, Any]) if is_candidate and "hannel" in call.raw else None
    if written is None or FIELD in written:
        return None
    names = _names_as_written(tuple(written))
    channel, other, application, arguments, disposition, unique_id, linked_id = [
        value if isinstance(value := written.get(name), str) else "" for name in names.read
    ]
    if not channel or not disposition:
        return None
    is_dial = application == "Dial" and bool(other)
    has_number = is_dial and (dials_long_number(arguments) or bool(number_sent_by_dial(arguments, other)))
    is_joined = linked_id not in {"", unique_id} and not channel.startswith("Local/")
    return ChannelRow(
        id=_digest(without_export_id(call.raw)),
        call_id=call.call_id,
        linked_id=linked_id,
        channel=channel,
        other=other,
        setup_ms=call.setup_ms,
        answer_ms=call.answer_ms,
        end_ms=call.end_ms,
        sequence=call.invite_cseq,
        leg=call.leg,
        is_bridged=bool(other) and disposition.startswith("ANSWER"),
        is_meeting=application in MEETING_APPLICATIONS,
        is_later_row=is_joined and _is_older(unique_id, call.setup_ms),
        is_dial=is_dial,
        dials_another=is_dial and _names_only_other_peers(arguments, other),
        sends_number=has_number or call.leg in {Leg.ORIGINATING, Leg.TRANSIT},
        dialled=Dialled(call.caller, call.callee, {name: str(written[name] or "") for name in names.route}),
        begins_call=linked_id == unique_id != "",
    )


def _read_sensitive_row(call: SourceCall) -> ChannelRow | None:
    channel, other = kept_names.read_kept_channels(call.raw)
    if not channel:
        return None
    counted = Span(call.answer_ms, call.end_ms)
    return ChannelRow(
        id=_digest(f"{call.call_id}/{channel}>{other}/{call.setup_ms}/{call.invite_cseq}"),
        call_id=call.call_id,
        linked_id="",
        channel=channel,
        other=other,
        setup_ms=call.setup_ms,
        answer_ms=call.answer_ms,
        end_ms=call.end_ms,
        sequence=call.invite_cseq,
        leg=call.leg,
        is_bridged=bool(other and call.answer_ms),
        is_meeting=False,
        is_later_row=False,
        is_dial=bool(other),
        dials_another=False,
        sends_number=True,
        dialled=None,
        is_sensitive=True,
        counted={name: counted for name in (channel, other) if name and call.answer_ms},
    )


def _digest(text: str) -> bytes:
    return blake2b(text.encode("utf-8", "replace"), digest_size=16).digest()


class _Names(NamedTuple):
    read: list[str]
    """Those of _READ_FIELDS."""
    route: list[str]


@lru_cache(maxsize=64)
def _names_as_written(names: tuple[str, ...]) -> _Names:
    written = {plain_name(name): name for name in names}
    return _Names(
        [written.get(name, name) for name in _READ_FIELDS], [name for name in names if plain_name(name) in ROUTE_FIELDS]
    )


def _is_older(unique_id: str, setup_ms: int) -> bool:
    created_ms = start_time_in_identifier(unique_id)
    return created_ms is not None and setup_ms - created_ms > GAP_MS


def _names_only_other_peers(arguments: str, channel: str) -> bool:
    peer = _NAMED_PEER.fullmatch(channel)
    targets = arguments.partition(",")[0]
    # A Local channel that was optimised away leaves no row of its own for the channel that it dialled.
    is_complete = 0 < len(targets) < _LASTDATA_LENGTH_MAX and "local/" not in targets.lower()
    return peer is not None and is_complete and peer[1] not in _IN_TARGETS.split(targets)
