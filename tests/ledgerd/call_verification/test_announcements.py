"""Which announcement a call is known by, on every way that it may take."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ledgerd.call_verification.announcements import (
    LIFETIME_MS,
    RINGING_MS,
    SAME_KEY_MAX,
    Announcements,
    IncomingCall,
    Match,
)
from ledgerd.call_verification.messages import CallAnnouncement
from ledgerd.call_verification.numbers import NO_CALL_ID, call_id_hash_of

ANNA, BERTA, SHOP, FAX = "442071838750", "442071838751", "4930901820", "4930901821"


def announced(
    number: int, caller: str = ANNA, callee: str = SHOP, call_id: str = "", now_ms: int = 1_798_761_600_000
) -> CallAnnouncement:
    return CallAnnouncement(number.to_bytes(16), caller, callee, call_id_hash_of(call_id), now_ms)


class Known:
    """Announcements of alfa, and a clock."""

    def __init__(self, *messages: CallAnnouncement) -> None:
        self.now_ms = 1_000
        self.announcements = Announcements()
        for message in messages:
            assert self.announcements.add("alfa", message, now_ms=self.now_ms)

    def find(self, caller: str | None, callee: str | None, call_id: str = "", number: int = 0) -> Match | None:
        asked = IncomingCall(caller, callee, call_id_hash_of(call_id), number.to_bytes(16) if number else b"")
        return self.announcements.find(asked, now_ms=self.now_ms)

    def arrive(self, caller: str | None, callee: str | None, call_id: str = "", number: int = 0) -> int:
        """Return by which announcement a call is known that then takes it; negative where it was altered."""
        match = self.find(caller, callee, call_id, number)
        assert match is not None
        found = int.from_bytes(match.announcement_id)
        if match.is_altered:
            return -found
        self.announcements.mark_arrived(match.announcement_id, call_id_hash_of(call_id))
        return found

    def answer(self, number: int) -> None:
        self.announcements.mark_answered(number.to_bytes(16))


def test_call_is_matched_by_its_numbers_when_the_call_id_changed():
    known = Known(announced(1, call_id="a@alfa"))
    match = known.find(ANNA, SHOP, "b2bua-1")
    assert match == Match((1).to_bytes(16), "alfa", ANNA, is_altered=False, confirmed_by=frozenset(), is_shared=False)
    assert known.find(BERTA, SHOP, "b2bua-1") is None
    assert known.find(ANNA, FAX) is None


def test_another_caller_or_callee_is_an_altered_call():
    known = Known(announced(1, call_id="a@alfa"))
    assert known.arrive(BERTA, SHOP, "a@alfa") == -1
    assert known.arrive(ANNA, FAX, "a@alfa") == -1
    assert known.arrive(BERTA, SHOP, "other", number=1) == -1
    # The genuine one is none the worse for it.
    assert known.arrive(ANNA, SHOP, "a@alfa") == 1


def test_two_callers_to_one_busy_number_are_not_mistaken_for_each_other():
    known = Known(announced(1, ANNA, call_id="a"), announced(2, BERTA, call_id="b"))
    assert known.arrive(BERTA, SHOP, "x") == 2
    assert known.arrive(ANNA, SHOP, "y") == 1


def test_repeated_query_matches_the_same_announcement():
    known = Known(announced(1, call_id="a"), announced(2, call_id="b"))
    assert [known.arrive(ANNA, SHOP, "x"), known.arrive(ANNA, SHOP, "x"), known.arrive(ANNA, SHOP, "y")] == [1, 1, 2]
    known.answer(1)
    assert known.arrive(ANNA, SHOP, "x") == 1


def test_the_same_numbers_again_are_told_apart_by_the_call_id_that_came_through():
    known = Known(announced(1, call_id="a"), announced(2, call_id="b"))
    assert [known.arrive(ANNA, SHOP, "b"), known.arrive(ANNA, SHOP, "a")] == [2, 1]


def test_call_may_arrive_by_several_routes_until_it_is_answered():
    known = Known(announced(1, call_id="a"))
    assert [known.arrive(ANNA, SHOP, "way 1"), known.arrive(ANNA, SHOP, "way 2")] == [1, 1]
    found = known.find(ANNA, SHOP, "way 3")
    assert found is not None
    assert found.is_shared
    known.answer(1)
    assert known.find(ANNA, SHOP, "way 3") is None
    assert known.find(ANNA, SHOP, "way 3", number=1) is None


def test_calls_that_share_a_call_id_are_distinguished_by_callee():
    known = Known(announced(1, ANNA, SHOP, "a"), announced(2, ANNA, FAX, "a"))
    assert [known.arrive(ANNA, FAX, "a"), known.arrive(ANNA, SHOP, "a")] == [2, 1]


def test_call_may_be_forwarded_after_it_reached_its_callee():
    known = Known(announced(1, call_id="a"))
    assert known.arrive(ANNA, FAX, "a") == -1
    assert known.arrive(ANNA, SHOP, "a") == 1
    assert known.arrive(ANNA, FAX, "a") == 1
    assert known.arrive(ANNA, FAX, "b", number=1) == 1
    # But nobody may put another caller in.
    assert known.arrive(BERTA, FAX, "a") == -1


def test_caller_hidden_in_transit_is_matched_by_call_id():
    known = Known(announced(1, call_id="a"), announced(2, "", SHOP, "b"))
    assert known.arrive("", SHOP, "a") == 1
    assert known.arrive(ANNA, SHOP, "b") == 1
    # Without its Call-ID one anonymous call is like another.
    assert known.find("", SHOP, "x") is None
    assert known.arrive("", SHOP, "b") == 2


def test_unreadable_number_is_not_treated_as_an_alteration():
    known = Known(announced(1, call_id="a"))
    assert known.arrive(None, SHOP, "a") == 1
    assert known.arrive(ANNA, None, "a") == 1
    assert known.find(None, None, "x") is None


def test_an_announcement_lives_for_a_minute_at_most():
    known = Known(announced(1))
    known.now_ms += LIFETIME_MS - 1
    assert known.find(ANNA, SHOP) is not None
    known.now_ms += 1
    assert known.find(ANNA, SHOP) is None
    assert len(known.announcements) == 0


def test_repeated_announcement_extends_its_lifetime_and_keeps_its_state():
    known = Known(announced(1, call_id="a"), announced(2, BERTA, call_id="b"))
    assert known.arrive(ANNA, SHOP, "way 1") == 1
    for _ in range(5):
        known.now_ms += LIFETIME_MS // 3
        assert known.announcements.add("alfa", announced(1, call_id="a"), now_ms=known.now_ms)
    assert len(known.announcements) == 1
    assert known.find(BERTA, SHOP, "b") is None
    assert [known.arrive(ANNA, SHOP, way) for way in ("way 2", "a")] == [1, 1]
    known.answer(1)
    known.now_ms += LIFETIME_MS // 2
    assert known.announcements.add("alfa", announced(1, call_id="a"), now_ms=known.now_ms)
    assert known.find(ANNA, SHOP, "way 3") is None
    assert [known.arrive(ANNA, SHOP, way) for way in ("way 1", "way 2")] == [1, 1]
    known.now_ms += LIFETIME_MS
    known.announcements.expire(known.now_ms, 1_000)
    assert (len(known.announcements), known.announcements._buckets, known.announcements._expired) == (0, [], [])


def test_replay_protection_lasts_as_long_as_a_call_may_ring():
    known = Known(announced(1))
    known.announcements.extend_expiry()
    known.now_ms += LIFETIME_MS
    assert known.announcements.add("alfa", announced(2, BERTA), now_ms=known.now_ms)
    known.now_ms += LIFETIME_MS
    assert known.find(BERTA, SHOP) is None
    assert known.find(ANNA, SHOP) is not None
    known.now_ms += RINGING_MS - 2 * LIFETIME_MS
    assert known.find(ANNA, SHOP) is None


def test_announcement_id_cannot_be_reused_by_another_member():
    known = Known(announced(1))
    assert not known.announcements.add("mallory", announced(1, BERTA), now_ms=known.now_ms)
    assert known.find(BERTA, SHOP) is None


def test_a_flood_of_one_member_is_not_noticed_by_others():
    announcements = Announcements(member_max=50, total_max=100)
    kept = [announcements.add("mallory", announced(number), now_ms=5) for number in range(1, 1_000)]
    assert sum(kept) == 50
    assert announcements.add("alfa", announced(5_000, BERTA), now_ms=6)
    match = announcements.find(IncomingCall(BERTA, SHOP), now_ms=7)
    assert match is not None
    assert match.member_id == "alfa"


def test_full_table_still_accepts_members_below_their_share():
    announcements = Announcements(member_max=90, total_max=100)
    for number in range(1, 91):
        assert announcements.add("mallory", announced(number), now_ms=5)
    for number in range(91, 141):
        assert announcements.add("alfa", announced(number), now_ms=5)
    assert not announcements.add("alfa", announced(141), now_ms=5)
    assert announcements.add("bravo", announced(142), now_ms=5)


def test_flood_with_the_same_numbers_does_not_evict_another_members_call():
    announcements = Announcements()
    announcements.add("alfa", announced(1, call_id="a"), now_ms=5)
    for number in range(2, 10 * SAME_KEY_MAX):
        announcements.add("mallory", announced(number, call_id="a"), now_ms=5)
    match = announcements.find(IncomingCall(ANNA, SHOP), now_ms=6)
    assert match is not None
    assert match.member_id == "alfa"


@given(st.lists(st.tuples(st.sampled_from(["alfa", "bravo"]), st.integers(0, 30_000)), max_size=60))
def test_only_the_last_minute_is_kept(steps):
    announcements, now_ms, sent = Announcements(), 0, []
    for number, (member_id, wait_ms) in enumerate(steps, 1):
        now_ms += wait_ms
        assert announcements.add(member_id, announced(number, str(1000 + number)), now_ms=now_ms)
        sent.append((number, now_ms))
    for number, at_ms in sent:
        found = announcements.find(IncomingCall(str(1000 + number), SHOP, NO_CALL_ID), now_ms=now_ms)
        if now_ms >= at_ms + LIFETIME_MS:
            assert found is None
        elif now_ms < at_ms + LIFETIME_MS - 4_000:
            assert found is not None
    announcements.expire(now_ms + LIFETIME_MS, 1_000)
    assert len(announcements) == 0
    assert announcements._expired == []


@pytest.mark.parametrize("call_id", ["", "  "])
def test_empty_call_ids_do_not_match_each_other(call_id):
    known = Known(announced(1, call_id=call_id))
    assert known.find(BERTA, SHOP, call_id) is None
