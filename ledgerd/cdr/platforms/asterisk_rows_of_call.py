"""Recognises the rows that Asterisk writes for one call: each telephone of a ring group or queue has one.

The rows are written together when the call ends. Values that the dialplan adds at the end, such as the quality and who
hung up, are in the last row, whoever answered. Seen with Asterisk 22.10; docs/connect/asterisk.md, "Ring groups and
queues".
"""

import re
from collections.abc import Mapping, Sequence
from typing import Final

from msgspec.structs import replace

from ledgerd.cdr.platforms.fields import Values, decode_object
from ledgerd.cdr.platforms.parsed_calls import SourceCall

ADAPTER_NAMES: Final = frozenset({"asterisk", "asterisk-json"})
OPTIMISED_S_MAX: Final = 2
"""A Local channel that is optimised away ends within this time of the answer. Its caller's next row has the call."""
_INNER_HALF: Final = re.compile(r"Local/.+;2")
_LONG_NUMBER: Final = re.compile(r"(?:PJSIP|SIP|IAX2|DAHDI)/(?:[^&,]*[/:])?\+?[0-9]{7,}", re.IGNORECASE)


def shared_caller_channel(values: Values, *, is_answered: bool) -> str:
    """Return the caller's channel, which all rows of a call share; empty if the call has only this row.

    Asterisk writes several rows if a call goes to a queue, or to several telephones at once: ``Dial(PJSIP/a&PJSIP/b)``.
    It writes another one if the dialplan continues after nobody answered.
    """
    telephones = values.text("lastdata").partition(",")[0]
    is_group = values.text("lastapp") == "Queue" or "&" in telephones
    is_rest = not is_answered and not values.text("dstchannel")
    return values.text("channel") if is_group or is_rest else ""


def mark_failed_dials(calls: Sequence[SourceCall]) -> list[SourceCall]:
    """Return the calls, with each unanswered row as an attempt if the caller's channel dialled again after it."""
    rows_by_channel: dict[str, list[int]] = {}
    for index, call in enumerate(calls):
        if call.platform in ADAPTER_NAMES and not call.group:
            values = Values(
                {name.lower(): value for name, value in decode_object(call.raw.encode("utf-8", "replace")).items()}, []
            )
            if values.text("dstchannel", "destinationchannel"):
                rows_by_channel.setdefault(values.text("channel"), []).append(index)
    marked = list(calls)
    for indexes in rows_by_channel.values():
        last = max(_dial_order(calls[index]) for index in indexes)
        for index in indexes:
            if not calls[index].answer_ms and _dial_order(calls[index]) < last:
                marked[index] = replace(calls[index], is_attempt=True, source_address="")
    return marked


def _dial_order(row: SourceCall) -> tuple[int, int, int, str]:
    """Order rows by their times, which have whole seconds, and then by their sequence numbers."""
    return row.end_ms, row.answer_ms, row.invite_cseq, row.from_tag


def dials_long_number(arguments: str) -> bool:
    """Return whether the only target in the arguments of ``Dial()`` is a number that is too long for an extension."""
    targets = arguments.partition(",")[0]
    return "&" not in targets and _LONG_NUMBER.match(targets) is not None


def is_forwarded_outside(fields: Mapping[str, object]) -> bool:
    """Return whether the inner half of a Local channel has talked to an outside number. No other row has that trunk."""
    seconds = str(fields.get("billsec", "")).partition(".")[0]
    has_talk = seconds.isascii() and seconds.isdecimal() and float(seconds) > OPTIMISED_S_MAX
    return has_talk and dials_long_number(str(fields.get("lastdata", "")))


def is_inner_local_channel(channel: str, unique_id: str, linked_id: str) -> bool:
    """Return whether a row is about the inner half of a Local channel; the outer half has a row, too.

    False if the Local channel itself began the call, as with click-to-dial. In this case, the ids of its two halves are
    consecutive numbers.
    """
    own, linked = (name.rpartition(".")[2] for name in (unique_id, linked_id))
    is_inner = _INNER_HALF.fullmatch(channel) is not None
    return is_inner and own.isdecimal() and linked.isdecimal() and int(own) - int(linked) > 1
