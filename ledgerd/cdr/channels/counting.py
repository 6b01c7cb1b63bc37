"""Turns the rows of transfers, three-way calls and conferences into calls that count each channel's seconds once.

Asterisk writes a row for each pair of bridged channels, when the first channel of that row hangs up. The rows of one
trunk's channel may therefore overlap, arrive minutes apart, and name a number that was never sent to that trunk.

- A channel that was dialled with a number is an *outside* channel. Its call is the row that dialled it, extended over
  all rows that name the channel.
- The call of any other channel is its first row, extended over its other rows, less the outside calls that it made.
- Rows wait if they show that others are still to come: they name a channel whose dialling row has not arrived, or are
  of a conference whose first caller's rows have not. A waiting row keeps its claim to its seconds, so the calls are the
  same as if all rows had arrived together.
- If the dialling row never arrives, its channel's seconds become an outside call with what is known of its number.
- Nothing in an ordinary row shows that any will follow. Seconds that are still uncounted when a later row arrives
  become a further call with the same numbers.

Invariants: a row yields at most one call, under its own identity, so rows that are read again add nothing. An ordinary
call's row stays as it is. No I/O.

Source: docs/connect/asterisk.md, "Transfers and conferences".
"""

import re
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Container, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto
from itertools import batched
from typing import Final

from msgspec.structs import replace

from ledger.cdr import Leg
from ledgerd.cdr.channels.kept_names import anonymous_name
from ledgerd.cdr.channels.rows import GAP_MS, ChannelRow, Dialled, Span, read_channel_row
from ledgerd.cdr.platforms.amended_rows import Amendment, amend
from ledgerd.cdr.platforms.asterisk.adapter import plain_name
from ledgerd.cdr.platforms.asterisk_rows_of_call import OPTIMISED_S_MAX
from ledgerd.cdr.platforms.parsed_calls import SourceCall

OUTSIDE_DIGITS_MIN: Final = 7
TABLE_ROWS: Final = 20_000
"""So many rows of a table are counted together, and compared with as many before them."""
_UNIQUE_NAME: Final = re.compile(r".+-[0-9a-f]{8}(?:;[12])?")
"""Other names, such as ``DAHDI/1-1``, are used again by the next call."""
_NO_NUMBER: Final = Dialled("", "", {"dst": "", "lastdata": ""})
"""Stands in for numbers that were erased."""


class _Kind(Enum):
    CALLER = auto()
    PHONE = auto()
    """It was dialled without a number."""
    OUTSIDE = auto()
    UNKNOWN = auto()
    """The row that dialled it has not arrived."""


@dataclass(eq=False, slots=True)
class _Channel:
    name: str
    kind: _Kind
    call_id: str = ""
    """That of the rows in which it is party A."""
    rows: list[_Row] = field(default_factory=list)
    until_ms: int = 0
    optimised_row: _Row | None = None
    """That of the Local channel through which its caller talked to it at first."""


@dataclass(eq=False, slots=True)
class _Row:
    facts: ChannelRow
    call: SourceCall | None
    """None for an earlier row."""
    party_a: _Channel
    party_b: _Channel | None
    is_free: bool
    """It can still yield a call."""
    result: SourceCall | None = None

    @property
    def channels(self) -> tuple[_Channel, ...]:
        return (self.party_a,) if self.party_b is None else (self.party_a, self.party_b)


def count_channels(
    new: Sequence[tuple[ChannelRow, SourceCall]],
    earlier: Collection[ChannelRow],
    may_wait: Callable[[ChannelRow], bool],
) -> list[SourceCall | None]:
    """Return for each new row its call, which may be amended, or None if other rows' calls have all its seconds.

    Sets ``counted`` and ``is_waiting`` in the new rows. A waiting row has no call, and must be counted again later.
    earlier: rows that were counted before; any that is also new is counted again.
    """
    named = _with_full_names([*(row for row, _ in new), *earlier])
    new, earlier = [(row, call) for row, (_, call) in zip(named, new, strict=False)], named[len(new) :]
    uses = Counter(name for row in named for name in (row.channel, row.other) if name)
    results: list[SourceCall | None] = []
    linked: list[int] = []
    for index, (row, call) in enumerate(new):
        results.append(call)
        # Nearly every row is a whole call, and linking it would only cost time.
        is_alone = uses[row.channel] == 1 and uses[row.other] <= 1
        if not is_alone or row.is_later_row or row.is_meeting or row.is_sensitive:
            linked.append(index)
        elif row.answer_ms:
            is_outside = bool(row.other) and _dials_outside(row, row.dialled)
            row.counted = dict.fromkeys(
                (row.channel, row.other) if is_outside else (row.channel,), Span(row.answer_ms, row.end_ms)
            )
    for index, result in zip(linked, _count_linked([new[index] for index in linked], earlier, may_wait), strict=True):
        results[index] = result
    return results


def _with_full_names(rows: list[ChannelRow]) -> list[ChannelRow]:
    """Replace each sensitive row by a copy that names its channels as the other rows do. Copies are never stored."""
    if not any(row.is_sensitive for row in rows):
        return rows
    by_anonymous_name = defaultdict[str, list[tuple[str, ChannelRow]]](list)
    for row in rows:
        for name in () if row.is_sensitive else filter(None, (row.channel, row.other)):
            by_anonymous_name[anonymous_name(name)].append((name, row))

    def full_name(anonymous: str, row: ChannelRow) -> str:
        # Another server, or the same one after a restart, uses the same counters at other times.
        for name, other in by_anonymous_name[anonymous]:
            if max(row.setup_ms, other.setup_ms) <= min(row.end_ms, other.end_ms) + GAP_MS:
                return name
        return anonymous

    def renamed(row: ChannelRow) -> ChannelRow:
        counted = {full_name(name, row): span for name, span in row.counted.items()}
        return replace(row, channel=full_name(row.channel, row), other=full_name(row.other, row), counted=counted)

    return [renamed(row) if row.is_sensitive else row for row in rows]


def _count_linked(
    new: Sequence[tuple[ChannelRow, SourceCall]], earlier: Iterable[ChannelRow], may_wait: Callable[[ChannelRow], bool]
) -> list[SourceCall | None]:
    if not new:
        return []
    first_by_id: dict[bytes, tuple[ChannelRow, SourceCall]] = {}
    for pair in new:
        first_by_id.setdefault(pair[0].id, pair)
    known: list[tuple[ChannelRow, SourceCall | None]] = [
        (replace(row) if row.is_waiting else row, None) for row in earlier if row.id not in first_by_id
    ]
    rows, channels = _link([*known, *first_by_id.values()])
    _count_all(channels)
    linked_by_local = {row.facts.linked_id for row in rows if row.facts.is_bridged_to_local}
    incomplete = {channel for row in rows if _lacks_rows(row, linked_by_local) for channel in row.channels}
    by_id = {row.facts.id: row for row in rows}
    results = []
    for facts, call in new:
        row = by_id[facts.id]
        is_unchanged = facts.is_sensitive or not facts.answer_ms
        facts.is_waiting = not is_unchanged and not incomplete.isdisjoint(row.channels) and may_wait(facts)
        facts.counted = {} if facts.is_waiting else row.facts.counted
        results.append(None if facts.is_waiting else call if is_unchanged or row.result is row.call else row.result)
    return results


def _count_all(channels: Sequence[_Channel]) -> None:
    """Share out the rows. There may be fewer than channels, so those that are likeliest to be trunks come first."""
    for channel in channels:
        _absorb_optimised_row(channel)
    for channel in channels:
        if channel.kind is _Kind.OUTSIDE:
            _count_outside(channel)
    others = [channel for channel in channels if channel.kind is not _Kind.OUTSIDE]
    if unknown := [channel for channel in others if channel.kind is _Kind.UNKNOWN]:
        for channel in others:
            if channel.kind is _Kind.CALLER and _is_long(_own_number(channel)):
                _count_own_rows(channel)
        for channel in unknown:
            _count_undialled(channel)
    for channel in others:
        _count_own_rows(channel)
    for channel in others:
        if channel.kind is _Kind.CALLER:
            _count_meetings(channel)


def _lacks_rows(row: _Row, linked_by_local: Container[str]) -> bool:
    """Return whether a row shows that a channel with rows about its channels has not hung up yet."""
    if row.party_b is not None and row.facts.is_meeting:
        return not any(each.facts.begins_call for channel in row.channels for each in channel.rows)
    # The row in which a Local channel dials a telephone is skipped, so it never arrives.
    lacks_first_row = row.party_a.kind is _Kind.UNKNOWN and row.facts.linked_id not in linked_by_local
    return lacks_first_row or (row.party_b is not None and row.party_b.kind is _Kind.UNKNOWN)


def _absorb_optimised_row(channel: _Channel) -> None:
    """Give a dialled channel the first moments of its call, for which its caller's row names a Local channel."""
    if not channel.rows or (first := channel.rows[0]).party_b is not channel or not first.facts.begins_answered:
        return
    if first.facts.leg is Leg.TERMINATING:
        # It is no trunk, and its caller's call keeps the first row.
        return
    for row in first.party_a.rows:
        facts = row.facts
        is_local = row.party_a is first.party_a and facts.is_bridged_to_local
        is_brief = facts.end_ms - facts.answer_ms <= OPTIMISED_S_MAX * 1000
        is_replaced = is_brief and 0 <= first.facts.setup_ms - facts.end_ms <= 1000
        if is_local and is_replaced and row is not first and row.is_free and first.is_free:
            assert row.party_b is not None
            row.is_free = False
            row.party_b.rows.remove(row)
            channel.optimised_row = row
            return


def count_channels_in_table(calls: Iterable[SourceCall]) -> Iterator[SourceCall]:
    """Yield the calls of a table's rows, with those of Asterisk counted as by ``count_channels``."""
    earlier: list[ChannelRow] = []
    for some in batched(calls, TABLE_ROWS, strict=False):
        rows = list(map(read_channel_row, some))
        new = [(row, call) for row, call in zip(rows, some, strict=True) if row is not None]
        counted = iter(count_channels(new, earlier, lambda _: False))
        yield from filter(None, (call if row is None else next(counted) for row, call in zip(rows, some, strict=True)))
        earlier = [row for row, _ in new]


def _link(found: Sequence[tuple[ChannelRow, SourceCall | None]]) -> tuple[list[_Row], list[_Channel]]:
    """Return the rows in the order of their times, and the channels that they name."""
    rows: list[_Row] = []
    channels: list[_Channel] = []
    latest: dict[str, _Channel] = {}
    rows_of_call = Counter((facts.channel, facts.call_id) for facts, _ in found)

    def begin(name: str, kind: _Kind) -> _Channel:
        channels.append(channel := _Channel(name, kind))
        latest[name] = channel
        return channel

    def order(pair: tuple[ChannelRow, SourceCall | None]) -> tuple[int, bool, int]:
        return pair[0].setup_ms, pair[0].dials_another, pair[0].sequence

    for facts, call in sorted(found, key=order):
        party_a = latest.get(facts.channel)
        if party_a is None or not _goes_on_as_party_a(party_a, facts):
            party_a = begin(
                facts.channel, _Kind.UNKNOWN if facts.is_later_row and not facts.is_meeting else _Kind.CALLER
            )
        party_a.call_id = facts.call_id
        party_b = latest.get(facts.other)
        if facts.other and (party_b is None or not _goes_on_as_party_b(party_b, facts, party_a)):
            has_other_rows = bool(party_a.rows) or rows_of_call[facts.channel, facts.call_id] > 1
            party_b = begin(facts.other, _kind_of_party_b(facts, party_a, has_other_rows=has_other_rows))
        is_free = (call is not None or facts.is_waiting) and facts.answer_ms != 0 and not facts.is_sensitive
        rows.append(row := _Row(facts, call, party_a, party_b, is_free))
        for channel in row.channels:
            channel.rows.append(row)
            channel.until_ms = max(channel.until_ms, facts.end_ms)
    return rows, channels


def _is_still_up(channel: _Channel, row: ChannelRow) -> bool:
    is_linked = bool(row.linked_id) and row.linked_id == channel.rows[-1].facts.linked_id
    is_certain = is_linked or row.begins_answered or _UNIQUE_NAME.fullmatch(channel.name) is not None
    return is_certain and row.setup_ms <= channel.until_ms + GAP_MS


def _goes_on_as_party_a(channel: _Channel, row: ChannelRow) -> bool:
    return channel.call_id == row.call_id if channel.call_id else _is_still_up(channel, row)


def _goes_on_as_party_b(channel: _Channel, row: ChannelRow, party_a: _Channel) -> bool:
    """Return whether a row bridges a known channel, and does not dial a new one with the same name."""
    is_bridged = row.dials_another or row.is_meeting or (row.begins_answered and bool(party_a.rows))
    return is_bridged and bool(channel.rows) and _is_still_up(channel, row)


def _kind_of_party_b(row: ChannelRow, party_a: _Channel, *, has_other_rows: bool) -> _Kind:
    if row.is_meeting:
        return _Kind.CALLER
    is_third_party = any(each.facts.is_bridged and each.facts.end_ms > row.setup_ms + GAP_MS for each in party_a.rows)
    was_up_before = has_other_rows if row.dials_another else is_third_party and not row.is_dial
    if row.begins_answered and row.is_bridged and was_up_before:
        return _Kind.UNKNOWN
    first = party_a.rows[0].facts.dialled if party_a.rows else None
    return _Kind.OUTSIDE if _dials_outside(row, first) else _Kind.PHONE


def _dials_outside(row: ChannelRow, first: Dialled | None) -> bool:
    """first: the numbers in the first row of its party A."""
    if row.sends_number:
        return True
    dialled = row.dialled or _NO_NUMBER
    # A call from outside to a telephone has long numbers too, but the called one is the same in all its rows.
    is_dialled_inside = not _is_long(dialled.caller) or dialled.callee != (first or dialled).callee
    return is_dialled_inside and _is_long(dialled.callee)


def _is_long(number: str) -> bool:
    return sum(map(str.isdecimal, number)) >= OUTSIDE_DIGITS_MIN


def _count_outside(channel: _Channel) -> None:
    """Make the calls of an outside channel, with the numbers of the row that dialled it."""
    if not channel.rows:
        return
    origin = channel.rows[0]
    dialled = origin.facts.dialled or _NO_NUMBER
    caller = origin.party_a
    # A party that was called has made no incoming call, even if it dials after a transfer.
    has_incoming_side = caller.kind is not _Kind.OUTSIDE
    removed = {} if has_incoming_side else _renamed(dialled, channel="")
    for span in _uncounted(channel, [*filter(None, [channel.optimised_row]), *channel.rows]):
        # A row that dials another outside channel is needed for that one.
        row = _free_row((row for row in channel.rows if row is origin or not _is_origin(row)), span)
        if row is None:
            continue
        is_callers_time = row.party_a is caller and has_incoming_side
        row.facts.counted = {channel.name: span} | ({caller.name: span} if is_callers_time else {})
        if row is origin:
            _make_call(row, span, fields=removed)
        else:
            _make_call(row, span, fields=dialled.fields | removed, dialled=dialled, leg=origin.facts.leg)


def _count_undialled(channel: _Channel) -> None:
    """Make the calls of a channel whose dialling row has not arrived, unless it has the number of an extension."""
    # Asterisk gives a dialled channel the called number as its caller ID.
    number = _own_number(channel)
    if number and not _is_long(number):
        return
    for span in _uncounted(channel, channel.rows):
        if (row := _free_row(channel.rows, span)) is None:
            continue
        row.facts.counted = {channel.name: span}
        written = row.facts.dialled or _NO_NUMBER
        fields = _renamed(written, channel="", dstchannel=channel.name, src="", dst=number, lastdata="")
        trunk_leg = Leg.TERMINATING if row.party_a is channel else Leg.ORIGINATING
        leg = Leg.ORIGINATING if row.facts.leg in {trunk_leg, Leg.TRANSIT} else None
        _make_call(row, span, fields=fields, dialled=Dialled("", number, fields), leg=leg)


def _own_number(channel: _Channel) -> str:
    """Return a channel's caller ID; empty if it is party A in no row."""
    return next((row.facts.dialled.caller for row in channel.rows if row.party_a is channel and row.facts.dialled), "")


def _is_origin(row: _Row) -> bool:
    return row.party_b is not None and row.party_b.kind is _Kind.OUTSIDE and row.party_b.rows[:1] == [row]


def _count_own_rows(channel: _Channel) -> None:
    """Make the calls of a channel that is not an outside one, from the rows in which it is party A."""
    own = [row for row in channel.rows if row.party_a is channel]
    last = max((row for row in own if row.call), key=lambda row: (row.facts.end_ms, row.facts.sequence), default=None)
    for span in _uncounted(channel, channel.rows if channel.kind is _Kind.CALLER else own):
        if (row := _free_row(own, span)) is None:
            continue
        removed: dict[str, str] = {}
        goes_to_phone = row.party_b is not None and row.party_b.kind is _Kind.PHONE
        if channel.kind is _Kind.UNKNOWN and not goes_to_phone:
            continue
        if row.party_b is not None and not goes_to_phone:
            removed |= _renamed(row.facts.dialled or _NO_NUMBER, dstchannel="")
        if channel.kind is _Kind.UNKNOWN:
            # A party that was called has made no incoming call.
            removed |= _renamed(row.facts.dialled or _NO_NUMBER, channel="")
        row.facts.counted = {channel.name: span}
        _make_call(row, span, fields=removed, last=last.call if last else None)


def _count_meetings(channel: _Channel) -> None:
    """Make the calls of a caller who joined a conference or fetched a parked call, and is party B in those rows."""
    meetings = [row for row in channel.rows if row.party_b is channel]
    for span in _uncounted(channel, meetings):
        if (row := _free_row(meetings, span)) is None:
            continue
        row.facts.counted = {channel.name: span}
        own = next((each.facts.dialled for each in channel.rows if each.party_a is channel), None)
        written = row.facts.dialled or _NO_NUMBER
        dialled = own or Dialled("", written.callee, written.fields | _renamed(written, src=""))
        fields = dialled.fields | _renamed(dialled, channel=channel.name, dstchannel="")
        leg = Leg.TERMINATING if row.facts.leg in {Leg.ORIGINATING, Leg.TRANSIT} else None
        _make_call(row, span, fields=fields, dialled=dialled, leg=leg)


def _uncounted(channel: _Channel, rows: Sequence[_Row]) -> list[Span]:
    """Return the parts of the time from the first answer to the last end of ``rows`` that no call has yet."""
    answered = [row.facts for row in rows if row.facts.answer_ms]
    if not answered:
        return []
    from_ms = min(row.answer_ms for row in answered)
    until_ms = max(row.end_ms for row in answered)
    counted = sorted(span for row in channel.rows if (span := row.facts.counted.get(channel.name)))
    if not counted:
        return [Span(from_ms, until_ms)]
    spans = []
    for span in (*counted, Span(until_ms, until_ms)):
        if from_ms < min(span.from_ms, until_ms):
            spans.append(Span(from_ms, min(span.from_ms, until_ms)))
        from_ms = max(from_ms, span.until_ms)
    return spans


def _free_row(rows: Iterable[_Row], span: Span) -> _Row | None:
    """Return the first new row without a call, preferably one that has seconds in ``span``."""
    free = [row for row in rows if row.is_free]
    within = (row for row in free if row.facts.answer_ms < span.until_ms and span.from_ms <= row.facts.end_ms)
    return next(within, free[0] if free else None)


def _renamed(dialled: Dialled, **values: str) -> dict[str, str]:
    """Return new values under the names that the row has for their fields."""
    return {name: values[plain_name(name)] for name in dialled.fields if plain_name(name) in values}


def _make_call(
    row: _Row,
    span: Span,
    *,
    fields: dict[str, str],
    dialled: Dialled | None = None,
    leg: Leg | None = None,
    last: SourceCall | None = None,
) -> None:
    """Give a row its call. dialled: other numbers, with their ``leg``. last: the row with the channel's quality."""
    row.is_free = False
    if (call := row.call) is None:
        # An earlier row that waits gets its call when it is counted again.
        return
    if not fields and span == (call.answer_ms, call.end_ms):
        row.result = call
        return
    ending = last if last is not None and last.answer_ms and last.end_ms == span.until_ms else call
    amendment = Amendment(
        platform=call.platform,
        setup_ms=call.setup_ms if span.from_ms == call.answer_ms else span.from_ms,
        answer_ms=span.from_ms,
        end_ms=span.until_ms,
        caller=dialled.caller if dialled else call.caller,
        callee=dialled.callee if dialled else call.callee,
        leg=leg if dialled else call.leg,
        fields=fields,
        codec=ending.codec,
        qualities=() if ending is call else ending.qualities,
        q850_cause=ending.q850_cause,
        released_by=ending.released_by,
    )
    row.result = amend(call, amendment)
