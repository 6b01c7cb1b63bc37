"""Number ranges are assigned by a vote or granted by their holder, and their state is bounded."""

from typing import Any

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from consensus.election import founding_state
from ledger.codec import decode, encode
from ledger.errors import InvalidTransaction, UnusableTransaction
from ledger.number_entries import (
    NUMBER_VOTES_MAX,
    WARNINGS_MAX,
    CallCapacity,
    InterconnectionPoint,
    NumberRangeEntry,
    WarningReason,
)
from ledger.state import numbering
from ledger.state.governance import apply_non_record_payload
from ledger.state.governance_payloads import Approval, TransactionContext
from ledger.state.numbering import (
    NUMBER_VOTE_MS,
    AnnouncingChange,
    Grant,
    InterconnectionChange,
    WarningChange,
    apply_announcing,
    apply_grant,
    apply_interconnection,
    apply_warning,
    check_interconnection,
    check_prefixes,
)
from ledger.state.protocol_versions import is_in_use
from ledger.state.state import State, state_changes
from ledger.state_entries import Proposal, ProposalAction, ProposalEntry
from ledger.transaction import Kind
from tests.ledger.ledger_samples import CHAIN_ID, GENESIS, NOW_MS

MEMBERS = ("alba", "bora", "cima", "dora")
"""Of one weight: three of them are two thirds."""
FOUNDED = founding_state(msgspec.structs.replace(GENESIS, version=2))


def at(member_id: str, now_ms: int) -> TransactionContext:
    """Return where a transaction of a member is carried out."""
    return TransactionContext(member_id, bytes(32), 1, now_ms, CHAIN_ID)


def granted(state: State, by: str, prefix: str, to: str | None, now_ms: int = NOW_MS) -> State:
    return apply_grant(state, Grant([prefix], to), at(by, now_ms))


def registered() -> State:
    """Return the state in which dora gives out all numbers."""
    state = FOUNDED
    for name in MEMBERS[:3]:
        state = granted(state, name, "", "dora")
    return state


def holders(state: State) -> dict[str, str]:
    return {prefix: entry.member_id for prefix, entry in state.entries_of("range").items()}


def test_two_thirds_decide_and_holders_grant_below() -> None:
    state = granted(granted(FOUNDED, "alba", "", "dora"), "bora", "", "dora")
    assert holders(state) == {}
    state = granted(state, "cima", "", "dora")
    assert state.entries_of("range")[""] == NumberRangeEntry("dora", 0, None)
    assert state.entries_of("wishes") == {}
    state = apply_grant(state, Grant(["44", "4420"], "alba"), at("dora", NOW_MS))
    assert state.entries_of("range")["4420"] == NumberRangeEntry("alba", 0, "dora")
    state = granted(state, "alba", "442071", "bora")
    # Only who holds the next shorter one takes it back: dora would have to take 4420 first.
    assert holders(granted(state, "dora", "442071", None))["442071"] == "bora"
    assert holders(granted(state, "alba", "442071", None)) == {"": "dora", "44": "alba", "4420": "alba"}


def test_member_vote_overrides_the_holder_of_a_range() -> None:
    state = granted(registered(), "dora", "44", "dora")
    for name in MEMBERS[:3]:
        assert holders(state)["44"] == "dora"
        state = granted(state, name, "44", "alba")
    assert holders(state)["44"] == "alba"


def test_contested_range_goes_to_the_claim_with_two_thirds() -> None:
    state = granted(granted(FOUNDED, "alba", "44", "alba"), "bora", "44", "bora")
    state = granted(granted(state, "cima", "44", "alba"), "dora", "44", "alba")
    assert holders(state) == {"44": "alba"}
    # What bora wishes stays open until it takes that back, or its time is over.
    assert set(state.entries_of("wishes")) == {"bora"}
    assert granted(state, "bora", "44", "alba").entries_of("wishes") == {}
    state = granted(state, "bora", "49", "bora", NOW_MS + NUMBER_VOTE_MS)
    assert [wish.prefix for wish in state.entries_of("wishes")["bora"].wishes] == ["49"]


def test_expired_range_votes_do_not_count() -> None:
    state = granted(granted(FOUNDED, "alba", "44", "alba"), "bora", "44", "alba")
    assert holders(granted(state, "cima", "44", "alba", NOW_MS + NUMBER_VOTE_MS)) == {}
    assert holders(granted(state, "cima", "44", "alba", NOW_MS + NUMBER_VOTE_MS - 1)) == {"44": "alba"}


def test_holder_may_release_a_range_but_not_transfer_it() -> None:
    state = granted(registered(), "dora", "44", "alba")
    assert holders(granted(state, "alba", "44", "bora"))["44"] == "alba"
    assert holders(granted(state, "alba", "44", None)) == {"": "dora"}


def test_announcing_flag_is_reset_when_the_holder_changes() -> None:
    state = apply_announcing(registered(), AnnouncingChange([""], 1), at("dora", NOW_MS))
    assert state.entries_of("range")[""].announces_all == 1
    for name in MEMBERS[:3]:
        state = granted(state, name, "", "alba")
    assert state.entries_of("range")[""] == NumberRangeEntry("alba", 0, None)


@pytest.mark.parametrize(
    ("payload", "where"),
    [
        (Grant(["44"], "nobody"), "member_id"),
        (Grant(["44"], None), "prefixes"),
        (AnnouncingChange(["44"], 1), "prefixes"),
        (InterconnectionChange([]), "points"),
        (WarningChange("44", WarningReason.FORGED, None), "prefix"),
        (WarningChange("44", WarningReason.FORGED, NOW_MS), "until_ms"),
        (WarningChange("44", WarningReason.FORGED, NOW_MS + numbering.WARNING_MS_MAX + 1), "until_ms"),
    ],
)
def test_inapplicable_payload_is_refused(payload: Any, where: str) -> None:
    with pytest.raises(UnusableTransaction) as caught:
        apply(FOUNDED, "alba", payload, NOW_MS)
    assert caught.value.where == where
    with pytest.raises(UnusableTransaction, match="unknown member"):
        apply(FOUNDED, "nobody", payload, NOW_MS)


def test_malformed_payload_is_refused() -> None:
    for prefixes in (["49", "44"], ["44", "44"]):
        with pytest.raises(InvalidTransaction, match="sorted"):
            check_prefixes(Grant(prefixes, None))
    point = InterconnectionPoint("lon", "sip:gw.example.net", "GB", CallCapacity.HUNDREDS)
    with pytest.raises(InvalidTransaction, match="sorted"):
        check_interconnection(InterconnectionChange([point, point]))


def test_numbering_transactions_require_version_2() -> None:
    for kind in (Kind.GRANT, Kind.ANNOUNCING, Kind.POINTS, Kind.WARNING):
        assert (is_in_use(kind, 1), is_in_use(kind, 2)) == (False, True)


def test_removing_a_member_clears_its_numbering_entries() -> None:
    state = granted(granted(registered(), "dora", "44", "alba"), "alba", "4420", "bora")
    state = granted(granted(state, "alba", "49", "alba"), "bora", "49", "alba")
    state = granted(state, "bora", "33", "bora")
    state = apply_interconnection(
        state,
        InterconnectionChange([InterconnectionPoint("lon", "sip:gw.example.net", "GB", CallCapacity.HUNDREDS)]),
        at("alba", NOW_MS),
    )
    state = apply_warning(state, WarningChange("44", WarningReason.FORGED, NOW_MS + 1), at("alba", NOW_MS))
    remove = Proposal(ProposalAction.REMOVE, "alba", 0, [], 0, NOW_MS + 1)
    state = state.changed({("proposal", bytes(32)): ProposalEntry("bora", remove, ["bora", "cima"])})
    state = apply_non_record_payload(
        state, Approval(bytes(32)), member_id="dora", tx_id=bytes(32), height=1, time_ms=NOW_MS
    )
    assert "alba" not in state.members
    assert holders(state) == {"": "dora", "4420": "bora"}
    assert [wish.prefix for wish in state.entries_of("wishes")["bora"].wishes] == ["33"]
    assert "alba" not in {*state.entries_of("points"), *state.entries_of("warning"), *state.entries_of("wishes")}


def test_range_requests_grants_and_warnings_are_limited_per_member(monkeypatch: pytest.MonkeyPatch) -> None:
    prefixes = [str(number) for number in range(100, 100 + NUMBER_VOTES_MAX)]
    state = apply_grant(FOUNDED, Grant(prefixes, "alba"), at("alba", NOW_MS))
    with pytest.raises(UnusableTransaction, match="too many open requests"):
        granted(state, "alba", "99", "alba")
    monkeypatch.setattr(numbering, "GRANTED_MAX", 3)
    state = apply_grant(registered(), Grant(["1", "2", "3"], "alba"), at("dora", NOW_MS))
    with pytest.raises(UnusableTransaction, match="too many number ranges"):
        granted(state, "dora", "4", "alba")
    # The others have room all the same.
    state = apply_grant(state, Grant(["11", "12", "13"], "bora"), at("alba", NOW_MS))
    state = granted(granted(state, "dora", "1", None), "dora", "4", "alba")
    assert len(holders(state)) == 7
    for number in range(WARNINGS_MAX):
        state = apply_warning(
            state, WarningChange(str(number + 1), WarningReason.FORGED, NOW_MS + 9), at("alba", NOW_MS)
        )
    with pytest.raises(UnusableTransaction, match="too many warnings"):
        apply_warning(state, WarningChange("99", WarningReason.FORGED, NOW_MS + 99), at("alba", NOW_MS))
    state = apply_warning(state, WarningChange("99", WarningReason.FORGED, NOW_MS + 99), at("alba", NOW_MS + 9))
    assert len(state.entries_of("warning")["alba"].warnings) == 1


def apply(state: State, member_id: str, payload: Any, now_ms: int) -> State:
    match payload:
        case Grant():
            return apply_grant(state, payload, at(member_id, now_ms))
        case AnnouncingChange():
            return apply_announcing(state, payload, at(member_id, NOW_MS))
        case InterconnectionChange():
            return apply_interconnection(state, payload, at(member_id, NOW_MS))
    return apply_warning(state, payload, at(member_id, now_ms))


deeds = st.tuples(
    st.sampled_from(MEMBERS),
    st.lists(st.sampled_from(["", "4", "44", "442", "49"]), min_size=1, max_size=3, unique=True).map(sorted),
    st.sampled_from([*MEMBERS, None]),
    st.sampled_from([0, 0, 1, NUMBER_VOTE_MS // 2]),
)


@given(st.lists(deeds, max_size=40))
def test_whatever_they_grant(course: list[tuple[str, list[str], str | None, int]]) -> None:
    state, now_ms = FOUNDED, NOW_MS
    for by, prefixes, to, waited_ms in course:
        now_ms += waited_ms
        before, above = (
            state,
            {prefix: numbering.holder_of_larger_range(state.entries_of("range"), prefix) for prefix in prefixes},
        )
        try:
            state = apply_grant(state, Grant(prefixes, to), at(by, now_ms))
        except UnusableTransaction:
            continue
        for name, entry in state_changes(before, state).items():
            if name[0] == "range":
                # Nobody's numbers go to others but by who is above, by who has them, or by two thirds.
                present = before.entries_of("range").get(name[1])
                is_own = to is None and present is not None and present.member_id == by
                if above[str(name[1])] != by and not is_own:
                    wished = numbering.open_votes(before, now_ms)
                    assert len(numbering.supporters(wished, str(name[1]), to) | {by}) >= 3
            elif entry is not None:
                assert decode(encode(entry), type(entry)) == entry
        for wishes in state.entries_of("wishes").values():
            for wish in wishes.wishes:
                held = state.entries_of("range").get(wish.prefix)
                assert wish.until_ms > now_ms
                assert wish.member_id != (held and held.member_id)
