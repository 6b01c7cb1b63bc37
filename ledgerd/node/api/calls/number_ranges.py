"""Endpoints for phone numbers: the members that serve ranges, requests to change that, points of interconnection.

Source: docs/develop/api.md, "Read the chain".
"""

import asyncio
from collections.abc import Mapping
from heapq import nsmallest
from typing import Final

import msgspec
from aiohttp import web

from ledger.errors import EncodingError
from ledger.number_entries import NumberRangeEntry, Prefix
from ledger.readable_json import to_readable
from ledger.state.numbering import open_votes
from ledgerd.base.schemas import numbers as schemas
from ledgerd.call_verification.numbering import Numbering
from ledgerd.call_verification.prefixes import parse_digits
from ledgerd.node.api.context import CONTEXT
from ledgerd.node.api.query_parameters import number_in
from ledgerd.node.api.views import block_position_view, head_time_ms

COUNT_MAX: Final = 1_000


async def get_numbers(request: web.Request) -> schemas.NumberRanges:
    """Return number ranges with the members that serve them, in ascending order.

    Query parameters: ``after``: only ranges after this prefix; ``under``: only ranges that begin with this prefix;
    ``member_id``: only ranges of this member.
    """
    node = request.app[CONTEXT].node
    query = request.query
    count = min(number_in(request, "count", COUNT_MAX, least=1), COUNT_MAX)
    after = _parse_prefix(query["after"]) if "after" in query else None
    under = parse_digits(query["under"], where="under") if "under" in query else ""
    ranges = node.engine.head.chain.state.entries_of("range")
    # In a thread: there may be a hundred thousand ranges.
    matching = await asyncio.to_thread(find_ranges, ranges, after, under, query.get("member_id"), count + 1)
    return schemas.NumberRanges(
        at=block_position_view(node, node.engine.head), ranges=matching[:count], is_more=len(matching) > count
    )


def _parse_prefix(text: str) -> str:
    """Return a prefix from the query. Raises EncodingError."""
    try:
        return msgspec.convert(text, Prefix)
    except msgspec.ValidationError:
        raise EncodingError(
            "invalid prefix", where="after", expected="the last prefix of the previous page", actual=text
        ) from None


def find_ranges(
    ranges: Mapping[str, NumberRangeEntry], after: str | None, under: str, member_id: str | None, count: int
) -> list[schemas.NumberRange]:
    """Return the first ``count`` matching number ranges, in ascending order."""
    prefixes = (
        prefix
        for prefix, entry in ranges.items()
        if prefix.startswith(under) and (after is None or prefix > after) and member_id in (None, entry.member_id)
    )
    return [range_view(prefix, ranges[prefix]) for prefix in nsmallest(count, prefixes)]


def range_view(prefix: str, entry: NumberRangeEntry) -> schemas.NumberRange:
    """Return the JSON of a number range."""
    return schemas.NumberRange(prefix=prefix, **to_readable(entry))


async def get_number(request: web.Request) -> schemas.OneNumber:
    """Return who serves a phone number or its first digits, with points of interconnection and warnings."""
    node = request.app[CONTEXT].node
    state = node.engine.head.chain.state
    digits = parse_digits(request.match_info["number"])
    numbering = Numbering(state)
    holder = numbering.holder_of(digits)
    return schemas.OneNumber(
        at=block_position_view(node, node.engine.head),
        range=(range_view(holder.prefix, state.entries_of("range")[holder.prefix]) if holder else None),
        points=([to_readable(point) for point in numbering.points_of(holder.member_id)] if holder else []),
        warnings=[
            schemas.NumberWarning(warning.member_id, warning.prefix, warning.reason.name.lower(), warning.until_ms)
            for warning in numbering.warnings_for(digits, head_time_ms(node))
        ],
    )


async def get_range_requests(request: web.Request) -> schemas.NumberWishes:
    """Return the open requests to assign a number range to another member, with the members' votes for each.

    A vote has the member's weight, and the response says what weight is needed.
    """
    node = request.app[CONTEXT].node
    state = node.engine.head.chain.state
    by_range: dict[tuple[str, str | None], list[tuple[str, int]]] = {}
    for name, wishes in sorted(open_votes(state, head_time_ms(node)).items()):
        for wish in wishes.values():
            by_range.setdefault((wish.prefix, wish.member_id), []).append((name, wish.until_ms))
    total = sum(member.weight for member in state.members.values())
    views = [
        schemas.RangeRequest(
            prefix=prefix,
            member_id=member_id,
            wanted_by=[name for name, _ in by],
            weight=sum(state.members[name].weight for name, _ in by),
            weight_needed=-(-2 * total // 3),
            until_ms=min(until_ms for _, until_ms in by),
        )
        for (prefix, member_id), by in sorted(by_range.items(), key=lambda item: (item[0][0], item[0][1] or ""))
    ]
    return schemas.NumberWishes(at=block_position_view(node, node.engine.head), wishes=views)


async def get_points_of_all_members(request: web.Request) -> schemas.Interconnections:
    """Return the points of interconnection of all members."""
    node = request.app[CONTEXT].node
    points = node.engine.head.chain.state.entries_of("points")
    return schemas.Interconnections(
        at=block_position_view(node, node.engine.head),
        points={name: to_readable(points[name])["points"] for name in sorted(points)},
    )


async def get_warnings(request: web.Request) -> schemas.NumberWarnings:
    """Return the valid warnings about phone numbers, in ascending order of the numbers."""
    node = request.app[CONTEXT].node
    now_ms = head_time_ms(node)
    warnings = [
        schemas.NumberWarning(member_id=name, **to_readable(warning))
        for name, entry in node.engine.head.chain.state.entries_of("warning").items()
        for warning in entry.warnings
        if warning.until_ms > now_ms
    ]
    warnings.sort(key=lambda warning: (warning.prefix, warning.member_id, warning.reason))
    return schemas.NumberWarnings(at=block_position_view(node, node.engine.head), warnings=warnings)
