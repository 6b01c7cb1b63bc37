"""What speaks for a call that arrives, whatever others say of it."""

import pytest

from ledger.number_entries import NumberRangeEntry
from ledger.state.state import EMPTY_STATE
from ledgerd.call_verification.announcements import Announcements, IncomingCall
from ledgerd.call_verification.messages import CallAnnouncement, Verdict
from ledgerd.call_verification.numbering import Numbering
from ledgerd.call_verification.numbers import call_id_hash_of
from ledgerd.call_verification.verdicts import Assessment, assess

ANNA, SHOP = "442071838750", "4930901820"
NUMBERS = Numbering(
    EMPTY_STATE.changed(
        {("range", "44"): NumberRangeEntry("alfa", 1, None), ("range", "49"): NumberRangeEntry("bravo", 1, None)}
    )
)


def known(*said: tuple[str, int, str]) -> Announcements:
    """Return what members announced: each with a number for an id, and a Call-ID."""
    announcements = Announcements()
    for member_id, number, call_id in said:
        message = CallAnnouncement(number.to_bytes(16), ANNA, SHOP, call_id_hash_of(call_id), 0)
        assert announcements.add(member_id, message, now_ms=0)
    return announcements


def judged(announcements: Announcements, asked: IncomingCall) -> Assessment:
    return assess(asked, announcements, NUMBERS, now_ms=1)


@pytest.mark.parametrize("number", [0, 1, 2])
@pytest.mark.parametrize("call_id", ["a@alfa", "b2bua-1"])
@pytest.mark.parametrize("is_carrier_first", [True, False])
def test_callers_carrier_is_trusted_over_other_announcers(number, call_id, is_carrier_first):
    # A carrier between the two may tell of the call that it passes on, and anybody may claim to know of one.
    said = [("alfa", 1, "a@alfa"), ("charlie", 2, "a@alfa")]
    announcements = known(*(said if is_carrier_first else reversed(said)))
    asked = IncomingCall(ANNA, SHOP, call_id_hash_of(call_id), number.to_bytes(16) if number else b"")
    for _ in range(2):
        found = judged(announcements, asked)
        assert found.verdict is Verdict.ANNOUNCED
        assert found.match is not None
        assert found.match.member_id == "alfa"
        announcements.mark_arrived(found.match.announcement_id, asked.call_id_hash)


def test_carrier_that_does_not_serve_the_caller_is_not_trusted():
    assert judged(known(("charlie", 2, "a")), IncomingCall(ANNA, SHOP)) == Assessment(
        Verdict.UNKNOWN,
        known(("charlie", 2, "a")).find(IncomingCall(ANNA, SHOP), now_ms=1),
        "announced by charlie, but alfa serves the caller's number and does not confirm it",
        pending_member="alfa",
        may_be_denied=True,
    )


@pytest.mark.parametrize("order", [("alfa", "mallory"), ("mallory", "alfa"), ("mallory",)])
def test_carriers_confirmation_is_not_overridden_by_another_member(order):
    announcements = known(("charlie", 2, "a"))
    for member_id in order:
        announcements.add_confirmation(member_id, (2).to_bytes(16), now_ms=0)
    expected = Verdict.ANNOUNCED if "alfa" in order else Verdict.UNKNOWN
    assert judged(announcements, IncomingCall(ANNA, SHOP)).verdict is expected


def test_caller_hidden_in_transit_is_verified_only_by_its_own_carrier():
    announcements = known(("alfa", 1, "a"))
    assert judged(announcements, IncomingCall("", SHOP, call_id_hash_of("a"))).verdict is Verdict.ANNOUNCED
    assert judged(announcements, IncomingCall(None, SHOP, call_id_hash_of("a"))).verdict is Verdict.ANNOUNCED
    assert judged(known(("charlie", 1, "a")), IncomingCall("", SHOP, call_id_hash_of("a"))).verdict is Verdict.UNKNOWN


@pytest.mark.parametrize("call_id", ["a@alfa", "b"])
def test_withheld_number_revealed_in_transit_is_not_verified(call_id):
    """A network on the way may know the number that the caller withheld; or it may show a bank's."""
    announcements = Announcements()
    announcements.add("alfa", CallAnnouncement(bytes(16), "", SHOP, call_id_hash_of("a@alfa"), 0), now_ms=0)
    found = judged(announcements, IncomingCall(ANNA, SHOP, call_id_hash_of(call_id)))
    assert (found.verdict, found.pending_member, found.may_be_denied) == (Verdict.UNKNOWN, "alfa", True)


@pytest.mark.parametrize("announcement_id", [b"", (1).to_bytes(16)])
def test_verdict_applies_to_the_displayed_number_not_the_asserted_one(announcement_id):
    """Whoever has a number announced may show another one; often that is a company's own."""
    for bank, asked in (("442079460999", ""), ("4930901821", "bravo")):
        shown = IncomingCall(bank, SHOP, announcement_id=announcement_id, asserted=ANNA)
        found = judged(known(("alfa", 1, "a")), shown)
        assert (found.verdict, found.pending_member, found.may_be_denied) == (Verdict.UNKNOWN, asked, bool(asked))
        assert found.match is not None
        assert not found.match.is_altered
    # A number that the networks changed on the way is something else.
    if announcement_id:
        changed = IncomingCall(bank, SHOP, announcement_id=announcement_id)
        assert judged(known(("alfa", 1, "a")), changed).verdict is Verdict.ALTERED
