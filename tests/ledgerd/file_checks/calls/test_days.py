"""Comparing whole days of two carriers with differing clocks finds the known differences."""

from collections.abc import Callable
from pathlib import Path

import pytest

from ledgerd.file_checks.calls.comparison import Comparison
from ledgerd.file_checks.calls.notes import comparison_notes
from tests.ledgerd.rating.days import DAY_MS, MIDNIGHT_MS, make_day, write_calls, write_deck

HOUR_MS = 3_600_000

CLOCKS: dict[str, Callable[[int], int]] = {
    "agree": lambda _: 0,
    "behind": lambda _: -97_000,
    "another time zone": lambda _: -5 * HOUR_MS + 12_000,
    "drifts by five minutes": lambda time_ms: -(time_ms - MIDNIGHT_MS) * 300_000 // DAY_MS,
    "summer time ends on one side": lambda time_ms: 2_000 if time_ms < MIDNIGHT_MS + 10 * HOUR_MS else HOUR_MS + 2_000,
    "summer time ends soon after the first calls": lambda time_ms: (
        HOUR_MS + 500 if time_ms < MIDNIGHT_MS + 7 * HOUR_MS // 4 else 500
    ),
    "was set right at noon": lambda time_ms: 90_000 if time_ms < MIDNIGHT_MS + 12 * HOUR_MS else 300,
}


@pytest.mark.slow
@pytest.mark.parametrize("with_ids", [True, False], ids=["Call-IDs", "no Call-IDs"])
@pytest.mark.parametrize("clock", CLOCKS)
def test_summary_of_a_generated_day_matches_the_known_totals(clock: str, with_ids: bool, tmp_path: Path) -> None:
    # Few numbers, called again and again, on every other day.
    day = make_day(seed=len(clock), ahead=CLOCKS[clock], numbers=25 if len(clock) % 2 else 400, calls=1000)
    ours = write_calls(tmp_path / "ours.csv", day.ours, with_ids=with_ids)
    theirs = write_calls(tmp_path / "theirs.csv", day.theirs, with_ids=with_ids)
    with Comparison(ours, theirs, write_deck(tmp_path / "deck.csv")) as comparison:
        assert comparison.summary._asdict() == day.truth()
        assert comparison_notes(comparison) == []


@pytest.mark.slow
def test_concurrent_calls_to_a_hotline_are_paired_correctly(tmp_path: Path) -> None:
    """Two numbers, a call every few seconds, no Call-IDs: ringing and talk tell one from another."""
    day = make_day(seed=3, ahead=CLOCKS["drifts by five minutes"], numbers=2, calls=4000, is_one_at_a_time=False)
    files = [
        write_calls(tmp_path / name, calls, with_ids=False) for name, calls in (("a", day.ours), ("b", day.theirs))
    ]
    with Comparison(*files, write_deck(tmp_path / "deck.csv")) as comparison:
        assert comparison.summary._asdict() == day.truth()
        pairs = comparison.db.execute("SELECT ours, theirs FROM pair").fetchall()
    # Ringing is the same on both sides to the millisecond, and so tells who belongs together.
    rang = [[(one.answer_ms or one.end_ms) - one.setup_ms for one in calls] for calls in (day.ours, day.theirs)]
    assert all(rang[0][ours] == rang[1][theirs] for ours, theirs in pairs)


@pytest.mark.slow
@pytest.mark.parametrize("call_id", ["one@a", ""], ids=["a Call-ID", "no Call-ID"])
def test_a_call_that_two_programs_recorded_counts_once(call_id: str, tmp_path: Path) -> None:
    names = "start,answer,end,called,call_id\n"
    first = f"2026-12-10T10:00:00.100Z,2026-12-10T10:00:09.100Z,2026-12-10T10:01:09.100Z,+442079460001,{call_id}\n"
    (tmp_path / "a.csv").write_text(names + first)
    (tmp_path / "b.csv").write_text(names + first + first.replace(".100", ".700"))
    (tmp_path / "c.csv").write_text(names + first.replace("one@a", "two@a").replace("60001", "60002"))
    for other, expected in (("a", (1, 0, 0, 0, 0, 1, 60, 60)), ("c", (0, 0, 1, 1, 0, 1, 60, 60))):
        with Comparison(tmp_path / f"{other}.csv", tmp_path / "b.csv") as comparison:
            assert comparison.summary[:8] == expected


def test_a_call_that_is_recorded_twice_without_its_ringing_counts_once(tmp_path: Path) -> None:
    first = "2026-12-10T10:00:09.100Z,2026-12-10T10:01:09.100Z,+442079460001\n"
    for name, rows in (("a", first), ("b", first + first.replace(".100", ".700"))):
        (tmp_path / name).write_text("answer,end,called\n" + rows)
    with Comparison(tmp_path / "a", tmp_path / "b") as comparison:
        assert comparison.summary[:8] == (1, 0, 0, 0, 0, 1, 60, 60)


def test_duration_is_correct_across_the_end_of_summer_time(tmp_path: Path) -> None:
    (tmp_path / "a").write_text(
        "start,answer,end,called\n2026-10-25T00:59:00Z,2026-10-25T00:59:10Z,2026-10-25T01:01:10Z,+442079460001\n"
    )
    (tmp_path / "b").write_text(
        "start,answer,end,called\n2026-10-25 02:59:00,2026-10-25 02:59:10,2026-10-25 02:01:10,+442079460001\n"
    )
    with Comparison(tmp_path / "a", tmp_path / "b") as comparison:
        assert comparison.summary[:8] == (1, 0, 0, 0, 0, 0, 120, 120)


def test_duration_is_correct_across_the_start_of_summer_time(tmp_path: Path) -> None:
    """The other calls show that the duration includes 10 s of ringing; by the clock, the last one took an hour more."""
    ours, theirs = "start,answer,end,called\n", "start,answer,end,duration,called\n"
    for number, (begun, ended) in enumerate([("0:10", "0:12"), ("0:20", "0:22"), ("0:30", "0:32"), ("0:59", "1:01")]):
        local_begun, local_ended = "01" + begun[1:], ("03" if ended == "1:01" else "01") + ended[1:]
        called = f"+44207946000{number}"
        ours += f"2026-03-29T0{begun}:00Z,2026-03-29T0{begun}:10Z,2026-03-29T0{ended}:10Z,{called}\n"
        theirs += f"2026-03-29 {local_begun}:00,2026-03-29 {local_begun}:10,2026-03-29 {local_ended}:10,130,{called}\n"
    (tmp_path / "a").write_text(ours)
    (tmp_path / "b").write_text(theirs)
    with Comparison(tmp_path / "a", tmp_path / "b") as comparison:
        assert comparison.summary[:8] == (4, 0, 0, 0, 0, 0, 480, 480)


def test_talk_times_may_differ_by_two_seconds(tmp_path: Path) -> None:
    call = "2026-12-10T1{}:00:00Z,2026-12-10T1{}:00:05Z,2026-12-10T1{}:01:{}Z,+44207946000{}\n"
    for name, ends in (("a", ("05", "05", "05")), ("b", ("07.000", "07.001", "02.999"))):
        rows = [call.format(*[hour] * 3, end, hour) for hour, end in enumerate(ends)]
        (tmp_path / name).write_text("start,answer,end,called\n" + "".join(rows))
    with Comparison(tmp_path / "a", tmp_path / "b") as comparison:
        assert [(one.why, one.called[-1]) for one in comparison.differences()] == [("talk", "1"), ("talk", "2")]


def test_two_alike_calls_of_one_second_are_two_if_both_sides_have_two(tmp_path: Path) -> None:
    names = "start,answer,end,called\n"
    call = "2026-12-10 10:00:00,,2026-12-10 10:00:10,+442079460001\n"
    for name, times in (("a", 2), ("b", 2), ("c", 1)):
        (tmp_path / name).write_text(names + call * times)
    for name, expected in (("b", (2, 0, 0, 0, 0, 0)), ("c", (1, 0, 0, 0, 1, 0))):
        with Comparison(tmp_path / "a", tmp_path / name) as comparison:
            assert comparison.summary[:6] == expected


@pytest.mark.slow
def test_outcomes_and_destinations_add_up_to_the_totals(tmp_path: Path) -> None:
    day = make_day(seed=5, ahead=CLOCKS["behind"], calls=600)
    files = write_calls(tmp_path / "a.csv", day.ours), write_calls(tmp_path / "b.csv", day.theirs)
    with Comparison(*files, write_deck(tmp_path / "deck.csv")) as comparison:
        outcomes, destinations = comparison.outcomes(), comparison.destinations()
        assert [one.calls for one in outcomes] == list(comparison.summary[:6])
        assert sum(one.price_ours for one in outcomes) == sum(one.price_ours for one in destinations)
        assert sum(one.price_theirs for one in outcomes) == sum(one.price_theirs for one in destinations)
        assert sum(one.seconds_theirs for one in destinations) == comparison.summary.seconds_theirs
        differences = list(comparison.differences())
        assert len(differences) == sum(comparison.summary[1:6])
        for one in outcomes[1:]:
            found = [each for each in differences if each.outcome == one.outcome]
            assert one.price_ours == sum(each.price_ours or 0 for each in found)
            assert one.price_theirs == sum(each.price_theirs or 0 for each in found)
        worth = [abs(one.price_difference) for one in differences]
        assert worth == sorted(worth, reverse=True)


def test_two_attempts_of_one_call_id_are_two_calls(tmp_path: Path) -> None:
    """A proxy that tries the next gateway keeps the Call-ID."""
    names = "start,answer,end,called,call_id,sip_code\n"
    first = "2026-12-10T10:00:00Z,,2026-12-10T10:00:04Z,+442079460001,one@a,503\n"
    second = "2026-12-10T10:00:05Z,2026-12-10T10:00:09Z,2026-12-10T10:01:09Z,+442079460001,one@a,200\n"
    (tmp_path / "a.csv").write_text(names + first + second)
    (tmp_path / "b.csv").write_text(names + second + first)
    with Comparison(tmp_path / "a.csv", tmp_path / "b.csv") as comparison:
        assert comparison.summary[:6] == (2, 0, 0, 0, 0, 0)
        assert comparison.summary.seconds_ours == 60


def test_call_answered_on_one_side_and_busy_on_the_other_differs(tmp_path: Path) -> None:
    names = "start,answer,end,called,sip_code\n"
    (tmp_path / "a.csv").write_text(names + "2026-12-10T10:00:00Z,,2026-12-10T10:00:30Z,+442079460001,486\n")
    (tmp_path / "b.csv").write_text(
        names + "2026-12-10T10:00:00Z,2026-12-10T10:00:02Z,2026-12-10T10:00:30Z,+442079460001,200\n"
    )
    with Comparison(tmp_path / "a.csv", tmp_path / "b.csv") as comparison:
        (one,) = comparison.differences()
        assert (one.outcome, one.why, one.seconds_ours, one.seconds_theirs) == ("differs", "answered", 0, 28)


def test_a_call_whose_time_is_late_matches_if_all_else_agrees(tmp_path: Path) -> None:
    """Their times are right in ten calls, and 20 s late in four more."""

    def row(hour: int, late_s: int, rang_s: int = 5, talk_s: int = 25) -> str:
        times = (7 + late_s, 7 + late_s + rang_s, 7 + late_s + rang_s + talk_s)
        start, answer, end = (f"2026-12-10 {hour}:{second // 60:02}:{second % 60:02}" for second in times)
        return f"{start},{answer},{end},+4420794600{hour}\n"

    usual = "start,answer,end,called\n" + "".join(row(hour, 0) for hour in range(10, 20))
    # Nobody answered the last one, and how long it rang is unknown: the caller may have tried twice.
    (tmp_path / "a").write_text(usual + row(20, 0) + row(21, 0) + row(22, 0) + "2026-12-10 23:00:07,,,+442079460023\n")
    (tmp_path / "b").write_text(
        usual + row(20, 20) + row(21, 20, rang_s=12) + row(22, 20, talk_s=55) + "2026-12-10 23:00:27,,,+442079460023\n"
    )
    with Comparison(tmp_path / "a", tmp_path / "b") as comparison:
        assert comparison.summary[:6] == (11, 0, 3, 3, 0, 0)
        assert {one.called[-2:] for one in comparison.differences()} == {"21", "22", "23"}


def test_calls_missing_on_one_side_are_priced_by_outcome(tmp_path: Path) -> None:
    """Their file has no duration of the first call, but the time of its end, and a row that is no call."""
    call = "2026-12-10 10:{0:02}:07,2026-12-10 10:{1:02}:07,{2},+4420794600{0:02}\n"
    minutes = (1, 1, 1, 1, 2, 3, 4)
    ours = [call.format(place, place + length, 60 * length) for place, length in enumerate(minutes[:5])]
    theirs = [call.format(place, place + minutes[place], 60 * minutes[place]) for place in (1, 2, 5, 6)]
    theirs += [call.format(0, 1, ""), "Total,,600,\n"]
    for name, rows in (("a", ours), ("b", theirs)):
        (tmp_path / name).write_text("answer,end,duration,called\n" + "".join(rows))
    (tmp_path / "deck.csv").write_text("prefix,rate\n44,0.10\n")
    with Comparison(tmp_path / "a", tmp_path / "b", tmp_path / "deck.csv") as comparison:
        assert [one[:4] for one in comparison.outcomes()] == [
            ("matched", 3, 3_000, 3_000),
            ("differs", 0, 0, 0),
            ("only_ours", 2, 3_000, 0),
            ("only_theirs", 2, 0, 7_000),
            ("duplicate_ours", 0, 0, 0),
            ("duplicate_theirs", 0, 0, 0),
        ]
        assert comparison_notes(comparison) == [
            "unreadable rows excluded from b: 1 row with neither a time nor a called number"
        ]
