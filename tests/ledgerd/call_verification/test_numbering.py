"""Looking up who serves a number, where calls go, and what members warn of."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ledger.number_entries import (
    CallCapacity,
    InterconnectionEntry,
    InterconnectionPoint,
    NumberRangeEntry,
    WarnedPrefix,
    WarningReason,
    WarningsEntry,
)
from ledger.state.state import EMPTY_STATE, State
from ledger.state_entries import MemberEntry
from ledgerd.call_verification.announcements import Announcements, IncomingCall
from ledgerd.call_verification.messages import CallAnnouncement, Verdict
from ledgerd.call_verification.numbering import HeldRange, Numbering, NumberWarning
from ledgerd.call_verification.numbers import NO_CALL_ID
from ledgerd.call_verification.service import number_lookup
from ledgerd.call_verification.verdicts import assess

POINT = InterconnectionPoint("lon", "sip:gw.example.net", "GB", CallCapacity.HUNDREDS)


def state_with(ranges: dict[str, str]) -> State:
    return EMPTY_STATE.changed({("range", prefix): NumberRangeEntry(name, 1, None) for prefix, name in ranges.items()})


@pytest.mark.parametrize(
    ("digits", "held"),
    [
        ("442071838750", HeldRange("442071", "bravo", True)),
        ("442081838750", HeldRange("44", "alfa", True)),
        ("4930", HeldRange("", "registrar", True)),
        ("", None),  # who withholds the number calls from nobody's range
    ],
)
def test_the_longest_range_counts(digits: str, held: HeldRange | None) -> None:
    assert Numbering(state_with({"": "registrar", "44": "alfa", "442071": "bravo"})).holder_of(digits) == held


digit_strings = st.text("123", max_size=12)


@given(st.dictionaries(st.text("123", max_size=10), st.sampled_from(["alfa", "bravo"])), digit_strings)
def test_overlapping_ranges(ranges: dict[str, str], digits: str) -> None:
    found = Numbering(state_with(ranges)).holder_of(digits)
    longest = max((prefix for prefix in ranges if digits.startswith(prefix)), key=len, default=None)
    assert found == (HeldRange(longest, ranges[longest], True) if digits and longest is not None else None)


def test_warnings_are_found_by_prefix_and_points_by_member() -> None:
    forged, pumped = WarnedPrefix("44", WarningReason.FORGED, 10), WarnedPrefix("442", WarningReason.PUMPED, 20)
    state = EMPTY_STATE.changed(
        {
            ("warning", "alfa"): WarningsEntry([forged, pumped]),
            ("warning", "bravo"): WarningsEntry([forged]),
            ("points", "alfa"): InterconnectionEntry([POINT]),
        }
    )
    numbering = Numbering(state)
    assert numbering.warnings_for("4420", 9) == [
        NumberWarning("alfa", "442", WarningReason.PUMPED, 20),
        NumberWarning("alfa", "44", WarningReason.FORGED, 10),
        NumberWarning("bravo", "44", WarningReason.FORGED, 10),
    ]
    assert [one.prefix for one in numbering.warnings_for("4420", 10)] == ["442"]
    assert numbering.warnings_for("49", 0) == numbering.warnings_for("", 0) == []
    assert (numbering.points_of("alfa"), numbering.points_of("bravo")) == ([POINT], ())


def test_table_is_rebuilt_only_when_numbers_change() -> None:
    state = state_with({"44": "alfa"})
    numbering = Numbering(state)
    assert numbering.has_same_entries(state.changed({("member", "alfa"): MemberEntry(1)}))
    assert not numbering.has_same_entries(state.changed({("range", "44"): None}))


def test_call_in_flight_stays_announced_when_its_range_moves() -> None:
    before, after = state_with({"44": "registrar", "4420": "alfa"}), state_with({"44": "registrar"})
    announcements = Announcements()
    announcements.add("alfa", CallAnnouncement(bytes(16), "442071838750", "4930901820", NO_CALL_ID, 0), now_ms=0)
    asked = IncomingCall("442071838750", "4930901820")

    def verdict(numbering: Numbering) -> Verdict:
        return assess(asked, announcements, numbering, now_ms=1).verdict

    assert verdict(Numbering(before)) is Verdict.ANNOUNCED
    # The one to whom the range falls back knows nothing of this one.
    assert verdict(Numbering(after)) is Verdict.UNKNOWN
    assert verdict(Numbering(after, Numbering(before))) is Verdict.ANNOUNCED


def test_previous_carrier_is_accepted_for_another_minute(monkeypatch: pytest.MonkeyPatch) -> None:
    clock = {"ms": 1_000_000}
    monkeypatch.setattr(number_lookup, "steady_ms", lambda: clock["ms"])
    states = [state_with({"4420": "alfa"})]
    book = number_lookup.NumberingCache(lambda: states[-1])
    assert not book().served_recently("alfa", "4420")
    for holder in ("bravo", "charlie"):
        states.append(state_with({"4420": holder}))
        assert book().served_recently("alfa", "4420")
    states.append(states[-1].changed({("member", "alfa"): MemberEntry(1)}))
    clock["ms"] += number_lookup.MOVED_MS
    assert not book().served_recently("alfa", "4420")
    assert book().holder_of("4420") == HeldRange("4420", "charlie", True)
