"""Which member serves which telephone numbers, its points of interconnection, and warnings of numbers.

Numbers are granted as numbering authorities do it: the holder of a range may grant longer prefixes within it without a
vote. On all other prefixes the members vote: each names a member that should serve the numbers, and a member with two
thirds of the voting weight gets them. The longest matching prefix counts, so a block of numbers that moves to another
member gets a prefix of its own.

::

    ""  the members together -> registrar
        44   registrar -> ofcom
            4420     ofcom -> alpha
                442071   alpha -> bravo

Source: docs/spec/protocol.md, "Numbers".
"""

from collections.abc import Mapping, Sequence
from typing import Annotated, Any, Final

from msgspec import Meta
from msgspec.structs import replace

from ledger.codec import MemberId, TimeMs, Wire
from ledger.errors import InvalidTransaction, UnusableTransaction
from ledger.number_entries import (
    NUMBER_VOTES_MAX,
    WARNINGS_MAX,
    Flag,
    InterconnectionEntry,
    NumberRangeEntry,
    NumberVote,
    NumberVotesEntry,
    Points,
    Prefix,
    WarnedPrefix,
    WarningReason,
    WarningsEntry,
)
from ledger.state.agreements import check_member
from ledger.state.decision import has_two_thirds
from ledger.state.governance_payloads import TransactionContext
from ledger.state.state import State, StateKey
from ledger.util.time_units import DAY_MS

PREFIXES_MAX: Final = 100
"""Most prefixes in one transaction."""
GRANTED_MAX: Final = 100_000
"""Most ranges granted by one member. This many cost each node 70 MB of memory, and two seconds at its start."""
NUMBER_VOTE_MS: Final = 30 * DAY_MS
"""How long a vote on who should serve a number range counts."""
WARNING_MS_MAX: Final = 30 * DAY_MS

Prefixes = Annotated[list[Prefix], Meta(min_length=1, max_length=PREFIXES_MAX)]
NumberVotes = dict[str, dict[str, NumberVote]]
"""The votes of each member, by prefix."""


class Grant(Wire, frozen=True):
    """Payload of a ``grant`` transaction: assigns number ranges to a member, or votes for this."""

    prefixes: Prefixes
    """Ascending."""
    member_id: MemberId | None
    """Null: nobody; the next larger range then counts for these numbers."""


class AnnouncingChange(Wire, frozen=True):
    """Payload of an ``announcing`` transaction: whether the sender announces every call from some of its ranges.

    To announce a call is to tell the called carrier of it before it arrives.
    """

    prefixes: Prefixes
    """Ascending."""
    announces_all: Flag


class InterconnectionChange(Wire, frozen=True):
    """Payload of a ``points`` transaction: all points of interconnection at which the sender accepts calls."""

    points: Points
    """Ascending by name; empty: the sender accepts calls nowhere."""


class WarningChange(Wire, frozen=True):
    """Payload of a ``warning`` transaction: the sender warns of numbers, or withdraws a warning."""

    prefix: Prefix
    reason: WarningReason
    until_ms: TimeMs | None
    """Null: the warning is withdrawn."""


# -- by itself -----------------------------------------------------------------------------------------------------


def check_prefixes(payload: Grant | AnnouncingChange) -> None:
    """Check that prefixes are sorted and none is repeated. Raises InvalidTransaction."""
    # [REJECT] The prefixes are sorted, and none is repeated
    if payload.prefixes != sorted(set(payload.prefixes)):
        raise InvalidTransaction("values must be sorted and unique", where="prefixes")


def check_interconnection(payload: InterconnectionChange) -> None:
    """Check that points of interconnection are sorted, and no name is repeated. Raises InvalidTransaction."""
    names = [point.name for point in payload.points]
    # [REJECT] The points of interconnection are sorted by name, and no name is repeated
    if names != sorted(set(names)):
        raise InvalidTransaction("values must be sorted and unique", where="points.name")


# -- on the state --------------------------------------------------------------------------------------------------


def holder_of_larger_range(ranges: Mapping[str, NumberRangeEntry], prefix: str) -> str | None:
    """Return the member that serves the next larger range around ``prefix``; None if there is no such range."""
    for length in range(len(prefix) - 1, -1, -1):
        found = ranges.get(prefix[:length])
        if found is not None:
            return found.member_id
    return None


def may_grant_alone(ranges: Mapping[str, NumberRangeEntry], member_id: str, prefix: str, wanted: str | None) -> bool:
    """Return whether a member may assign the numbers with a prefix to the member ``wanted`` without a vote.

    wanted: None to take the numbers from their member; every member may give up its own ranges.
    """
    present = ranges.get(prefix)
    gives_up = wanted is None and present is not None and present.member_id == member_id
    return gives_up or holder_of_larger_range(ranges, prefix) == member_id


def apply_grant(state: State, payload: Grant, context: TransactionContext) -> State:
    """Return the state after the sender assigned number ranges to a member, or voted for such an assignment.

    The sender decides alone on smaller ranges within its own. For any other range, its transaction is a vote. Raises
    UnusableTransaction.
    """
    member_id = context.member_id
    time_ms = context.time_ms
    check_member(state, member_id)
    wanted = payload.member_id
    # [IGNORE] The carrier that is to serve the ranges is a member
    if wanted is not None and wanted not in state.members:
        raise UnusableTransaction("unknown member", "member_id", "a member of this chain", wanted)
    ranges: Mapping[str, NumberRangeEntry] = state.entries_of("range")
    wishes = open_votes(state, time_ms)
    own = wishes.setdefault(member_id, {})
    changes: dict[StateKey, Any] = {}
    for prefix in payload.prefixes:
        present = ranges.get(prefix)
        is_taken_back = own.pop(prefix, None) is not None
        if (present.member_id if present else None) == wanted:
            # [IGNORE] A sender that names the range's present holder has an open vote on the range, which this
            # withdraws
            if not is_taken_back:
                raise UnusableTransaction(
                    "the number range already has this assignment",
                    "prefixes",
                    f"a range that is not served by {wanted or 'a member'}",
                    prefix,
                )
        elif may_grant_alone(ranges, member_id, prefix, wanted):
            changes["range", prefix] = NumberRangeEntry(wanted, 0, member_id) if wanted else None
        else:
            own[prefix] = NumberVote(prefix, wanted, time_ms + NUMBER_VOTE_MS)
            if has_two_thirds(state, supporters(wishes, prefix, wanted)):
                changes["range", prefix] = NumberRangeEntry(wanted, 0, None) if wanted else None
    # [IGNORE] The sender stays within its limit of open votes on ranges
    if len(own) > NUMBER_VOTES_MAX:
        raise UnusableTransaction(
            "this member has too many open requests", "prefixes", f"<= {NUMBER_VOTES_MAX}", len(own)
        )
    _drop_fulfilled(wishes, [prefix for _, prefix in changes], wanted)
    state = state.changed({**changes, **_vote_changes(state, wishes)})
    _check_granted(state, member_id)
    return state


def open_votes(state: State, time_ms: int) -> NumberVotes:
    """Return the votes on number ranges that have not expired at ``time_ms``, by member and prefix."""
    entries: Mapping[str, NumberVotesEntry] = state.entries_of("wishes")
    return {
        name: {wish.prefix: wish for wish in entry.wishes if wish.until_ms > time_ms} for name, entry in entries.items()
    }


def supporters(wishes: NumberVotes, prefix: str, wanted: str | None) -> set[str]:
    """Return the members that vote for ``wanted`` to serve the numbers with a prefix; None means nobody."""
    found = ((name, of_member.get(prefix)) for name, of_member in wishes.items())
    return {name for name, wish in found if wish is not None and wish.member_id == wanted}


def _drop_fulfilled(wishes: NumberVotes, prefixes: Sequence[str | bytes], wanted: str | None) -> None:
    for of_member in wishes.values():
        for prefix in prefixes:
            wish = of_member.get(str(prefix))
            if wish is not None and wish.member_id == wanted:
                del of_member[wish.prefix]


def _vote_changes(state: State, wishes: NumberVotes) -> dict[StateKey, NumberVotesEntry | None]:
    """Return the changes of the state that replace all votes on number ranges by those in ``wishes``."""
    changes: dict[StateKey, NumberVotesEntry | None] = {}
    for name, of_member in wishes.items():
        entry = NumberVotesEntry([of_member[prefix] for prefix in sorted(of_member)]) if of_member else None
        if entry != state.entries_of("wishes").get(name):
            changes["wishes", name] = entry
    return changes


def _check_granted(state: State, member_id: str) -> None:
    ranges: Mapping[str, NumberRangeEntry] = state.entries_of("range")
    if len(ranges) <= GRANTED_MAX:
        return
    granted = sum(entry.granted_by == member_id for entry in ranges.values())
    # [IGNORE] The sender stays within its limit of ranges that it has assigned
    if granted > GRANTED_MAX:
        raise UnusableTransaction(
            "this member has assigned too many number ranges", "prefixes", f"<= {GRANTED_MAX}", granted
        )


def apply_announcing(state: State, payload: AnnouncingChange, context: TransactionContext) -> State:
    """Return the state after the sender declared whether it announces every call from some of its number ranges.

    Raises UnusableTransaction.
    """
    member_id = context.member_id
    check_member(state, member_id)
    ranges: Mapping[str, NumberRangeEntry] = state.entries_of("range")
    changes: dict[StateKey, NumberRangeEntry] = {}
    for prefix in payload.prefixes:
        present = ranges.get(prefix)
        # [IGNORE] The sender serves the range, and the transaction changes the range's setting
        if present is None or present.member_id != member_id:
            raise UnusableTransaction(
                "the range does not belong to this member", "prefixes", f"a range assigned to {member_id}", prefix
            )
        if present.announces_all == payload.announces_all:
            raise UnusableTransaction(
                "the range already has these settings",
                "announces_all",
                1 - payload.announces_all,
                payload.announces_all,
            )
        changes["range", prefix] = replace(present, announces_all=payload.announces_all)
    return state.changed(changes)


def apply_interconnection(state: State, payload: InterconnectionChange, context: TransactionContext) -> State:
    """Return the state with new points of interconnection of the sender. Raises UnusableTransaction."""
    member_id = context.member_id
    check_member(state, member_id)
    entry = InterconnectionEntry(payload.points) if payload.points else None
    # [IGNORE] The points of interconnection differ from those that the member has published
    if entry == state.entries_of("points").get(member_id):
        raise UnusableTransaction(
            "the member has already published these values", "points", "different values", len(payload.points)
        )
    return state.changed({("points", member_id): entry})


def apply_warning(state: State, payload: WarningChange, context: TransactionContext) -> State:
    """Return the state after a member warned of numbers, or withdrew a warning. Raises UnusableTransaction."""
    member_id = context.member_id
    time_ms = context.time_ms
    check_member(state, member_id)
    entry: WarningsEntry | None = state.entries_of("warning").get(member_id)
    present = {(one.prefix, one.reason): one for one in (entry.warnings if entry else []) if one.until_ms > time_ms}
    name = payload.prefix, payload.reason
    if payload.until_ms is None:
        # [IGNORE] The warning to be withdrawn exists
        if present.pop(name, None) is None:
            raise UnusableTransaction("there is no matching warning to withdraw", "prefix", "", payload.prefix)
    else:
        # [IGNORE] The warning ends in the future, and within the longest allowed time
        if not time_ms < payload.until_ms <= time_ms + WARNING_MS_MAX:
            expected = f"{time_ms + 1} to {time_ms + WARNING_MS_MAX}"
            raise UnusableTransaction(
                "the expiry is in the past or too far in the future", "until_ms", expected, payload.until_ms
            )
        present[name] = WarnedPrefix(*name, payload.until_ms)
    # [IGNORE] The sender stays within its limit of warnings
    if len(present) > WARNINGS_MAX:
        raise UnusableTransaction(
            "this member has issued too many warnings", "prefix", f"<= {WARNINGS_MAX}", len(present)
        )
    left = [present[key] for key in sorted(present)]
    return state.changed({("warning", member_id): WarningsEntry(left) if left else None})
