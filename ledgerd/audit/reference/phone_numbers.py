"""Second, independent implementation of the audit: phone number ranges, points of interconnection and warnings.

The state has four kinds of entry for these:

- ``range``, by prefix: the member that serves the numbers, who granted them, and whether it announces all their calls.
- ``wishes``, by member: its open votes on ranges, each of which lasts 30 days.
- ``points``, by member: where it accepts calls.
- ``warning``, by member: the prefixes that it warns of, each with a reason and an expiry.

A ``grant`` transaction does one of three things for each of its prefixes:

- If it names the present holder, it withdraws the sender's open vote, and is refused if there is none.
- If the sender serves the nearest enclosing range, or gives up its own range, it takes effect at once.
- Otherwise it is a vote, which takes effect once members with two thirds of the weight have named the same holder.

Source: docs/spec/protocol.md, "Numbers".
"""

from typing import Any

from ledgerd.audit.reference.state import State
from ledgerd.audit.reference.structs import POINTS_ENTRY, RANGE_ENTRY, WARNED, WARNINGS_ENTRY, WISH, WISHES_ENTRY
from ledgerd.audit.reference.wire import Refused

# Kinds of transactions about phone numbers, since protocol version 2.
GRANT = 15
ANNOUNCING = 16
POINTS = 17
WARNING = 18
MONTH_MS = 2_592_000_000


def check_prefix_order(kind: int, payload: Any) -> None:
    """Check that the number prefixes in a payload are sorted and unique. Raises Refused."""
    if kind in {GRANT, ANNOUNCING} and payload.prefixes != sorted(set(payload.prefixes)):
        raise Refused("prefixes", "must be strictly ascending")
    if kind == POINTS:
        names = [point.name for point in payload.points]
        if names != sorted(set(names)):
            raise Refused("points.name", "must be strictly ascending")


def apply_numbers(state: State, envelope: Any, payload: Any, time_ms: int) -> None:
    """Apply a transaction about phone numbers to the state. Raises Refused.

    time_ms: time of the block.
    """
    own = envelope.member_id
    kind = envelope.kind
    if not state.get("member", own):
        raise Refused("envelope.member_id", "the sender is not a member")
    if kind == GRANT:
        _grant_ranges(state, own, payload, time_ms)
    elif kind == ANNOUNCING:
        _set_announcing(state, own, payload)
    elif kind == POINTS:
        previous = state.get("points", own)
        if payload.points == (previous.points if previous else []):
            raise Refused("points", "the member already has these points")
        state.put(("points", own), POINTS_ENTRY(payload.points) if payload.points else None)
    else:
        _change_warning(state, own, payload, time_ms)


def _grant_ranges(state: State, own: str, payload: Any, time_ms: int) -> None:
    new_holder = payload.member_id
    if new_holder is not None and not state.get("member", new_holder):
        raise Refused("member_id", "unknown member")
    # Valid votes to assign a range, by voting member and prefix: the member that shall get it, and the vote's end.
    wishes = {
        (key[1], wish.prefix): (wish.member_id, wish.until_ms)
        for key, entry in state.scan("wishes")
        for wish in entry.wishes
        if wish.until_ms > time_ms
    }
    # The changes are collected, so that each prefix is judged by the ranges from before the transaction.
    ranges: dict[str, Any] = {}
    for prefix in payload.prefixes:
        has_wished = wishes.pop((own, prefix), None) is not None
        entry = state.get("range", prefix)
        holder = entry.member_id if entry else None
        if holder == new_holder:
            if not has_wished:
                raise Refused("prefixes", "the number range already has this assignment")
        elif _holder_of_shorter_prefix(state, prefix) == own or (new_holder is None and holder == own):
            ranges[prefix] = RANGE_ENTRY(new_holder, 0, own) if new_holder else None
        else:
            wishes[own, prefix] = new_holder, time_ms + MONTH_MS
            names = {name for (name, about), wish in wishes.items() if about == prefix and wish[0] == new_holder}
            weights = {key[1]: member.weight for key, member in state.scan("member")}
            if 3 * sum(weights[name] for name in names) >= 2 * sum(weights.values()):
                ranges[prefix] = RANGE_ENTRY(new_holder, 0, None) if new_holder else None
    if sum(name == own for name, _ in wishes) > 100:
        raise Refused("prefixes", "too many open requests")
    _check_range_count(state, own, ranges)
    for prefix, entry in ranges.items():
        state.put(("range", prefix), entry)
    # The votes that have just been fulfilled are dropped.
    _put_wishes(state, {key: wish for key, wish in wishes.items() if key[1] not in ranges or wish[0] != new_holder})


def _holder_of_shorter_prefix(state: State, prefix: str) -> Any:
    entries = [state.get("range", prefix[:length]) for length in range(len(prefix))]
    holders = [entry.member_id for entry in entries if entry]
    return holders[-1] if holders else None


def _check_range_count(state: State, own: str, ranges: dict[str, Any]) -> None:
    entries = {key[1]: entry for key, entry in state.scan("range")} | ranges
    granted_by = [entry.granted_by for entry in entries.values() if entry]
    if len(granted_by) > 100_000 and granted_by.count(own) > 100_000:
        raise Refused("prefixes", "too many ranges")


def _put_wishes(state: State, wishes: dict[tuple[str, str], tuple[Any, int]]) -> None:
    for name in {name for name, _ in wishes} | {key[1] for key, _ in state.scan("wishes")}:
        own = [WISH(prefix, *wish) for (member, prefix), wish in sorted(wishes.items()) if member == name]
        state.put(("wishes", name), WISHES_ENTRY(own) if own else None)


def _set_announcing(state: State, own: str, payload: Any) -> None:
    entries = {prefix: state.get("range", prefix) for prefix in payload.prefixes}
    for entry in entries.values():
        if not entry or entry.member_id != own:
            raise Refused("prefixes", "the range does not belong to the sender")
        if entry.announces_all == payload.announces_all:
            raise Refused("announces_all", "the range already has these settings")
    for prefix, entry in entries.items():
        state.put(("range", prefix), entry._replace(announces_all=payload.announces_all))


def _change_warning(state: State, own: str, payload: Any, time_ms: int) -> None:
    entry = state.get("warning", own)
    warnings = {(w.prefix, w.reason): w for w in (entry.warnings if entry else []) if w.until_ms > time_ms}
    name = payload.prefix, payload.reason
    if payload.until_ms is None:
        if name not in warnings:
            raise Refused("prefix", "there is no such warning to withdraw")
        del warnings[name]
    elif not 0 < payload.until_ms - time_ms <= MONTH_MS:
        raise Refused("until_ms", "the expiry is in the past or too far in the future")
    else:
        warnings[name] = WARNED(*payload)
    if len(warnings) > 64:
        raise Refused("prefix", "too many warnings")
    state.put(("warning", own), WARNINGS_ENTRY([warnings[key] for key in sorted(warnings)]) if warnings else None)
