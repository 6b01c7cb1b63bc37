"""Two layouts with the same partners and days, but without a call in common, are pointed out."""

import math

import pytest

from tests.integration.carrier.backoffice.imports.sources_kit import (
    NOON_S,
    carrier,
    draw_calls,
    export,
    list_sources,
    read_notice,
    review,
    undo,
)
from tests.integration.legs.kit import Call, amounts_of, declare_trunk

UTC = {"timezone": "UTC"}
STEADY_CALLS = [call._replace(setup_s=NOON_S + 20 * call.serial) for call in draw_calls(0, 200, 1)]


def disguise(calls, shift_s=0):
    """Return calls with other numbers, billed minutes and another clock."""
    return [
        Call(9_999 - call.serial, call.setup_s + shift_s, 60 * math.ceil(call.talk_s / 60), f"+4420{call.serial:08}")
        for call in calls
    ]


def read_questions(alpha):
    """Return the questions, apart from those about the days after the last call."""
    alpha.wait_until_idle()
    return [question for question in list_sources(alpha)["questions"] if question["kind"] != "silent_days"]


def test_disguised_copies_are_a_notice_until_their_import_is_undone(tmp_path):
    calls = draw_calls(0, 12, 30_000)
    with carrier(tmp_path) as alpha:
        alpha.deliver(calls, "live")
        file_id = alpha.import_file(export(disguise(calls, 25)), choices=UTC, name="sbc.csv")["file_id"]
        (question,) = read_questions(alpha)
        assert (question["kind"], question["stops_closing"], question["size"]["calls"]) == (
            "parallel_sources",
            False,
            12,
        )
        assert "the file sbc.csv and kamailio have calls with the same partners" in read_notice(alpha)
        undo(alpha, file_id)
        assert (read_questions(alpha), review(alpha)["notices"]) == ([], [])
        assert alpha.close_day() == amounts_of(calls)


@pytest.mark.parametrize("late", ["beta", "gamma"])
def test_a_trunk_that_was_declared_after_its_calls_changes_no_notice(tmp_path, late):
    with carrier(tmp_path, without_trunk=late) as alpha:
        alpha.deliver(draw_calls(0, 20, 3_000), "live")
        declare_trunk(alpha, late)
        alpha.wait_until_idle()
        alpha.deliver(draw_calls(1, 23, 3_000), "import")
        assert "This concerns 20 calls" in read_notice(alpha, partner=late)


@pytest.mark.parametrize("overlap", [1, 40])
def test_an_export_that_fills_a_gap_and_repeats_some_calls_is_no_question(tmp_path, overlap):
    with carrier(tmp_path) as alpha:
        alpha.deliver(STEADY_CALLS[:80] + STEADY_CALLS[120:], "live")
        alpha.deliver(STEADY_CALLS[80 - overlap : 120 + overlap], "import")
        assert read_questions(alpha) == []
        assert alpha.close_day() == amounts_of(STEADY_CALLS)


@pytest.mark.parametrize("answer", ["confirm", "overlap"])
def test_sources_without_a_common_call_can_close_and_are_asked_about_once(tmp_path, answer):
    gap = STEADY_CALLS[80:120]
    later = draw_calls(1, 5, 600, NOON_S + 3 * 3_600)
    with carrier(tmp_path) as alpha:
        alpha.deliver(STEADY_CALLS[:80] + STEADY_CALLS[120:], "live")
        alpha.deliver(gap, "import")
        (question,) = read_questions(alpha)
        assert "This concerns 40 calls" in read_notice(alpha)
        assert alpha.close_day("beta") == {"beta": amounts_of(STEADY_CALLS)["beta"]}
        if answer == "confirm":
            alpha.command("sources", "confirm", question["id"])
            alpha.deliver(later, "import")
        else:
            alpha.deliver(later + STEADY_CALLS[-3:], "import")
        alpha.restart()
        assert read_questions(alpha) == []
        assert alpha.close_day("gamma") == {"gamma": amounts_of(STEADY_CALLS + later)["gamma"]}


def test_sources_that_both_match_a_third_are_no_question(tmp_path):
    calls = draw_calls(0, 60, 3_000)
    with carrier(tmp_path) as alpha:
        alpha.deliver(calls[:20], "live")
        alpha.deliver(calls[15:45], "import")
        alpha.import_file(export(calls[40:]).replace("Billsec", "Talk Time"), choices=UTC)
        assert read_questions(alpha) == []
        assert alpha.close_day() == amounts_of(calls)


def test_sources_with_different_days_are_no_question(tmp_path):
    with carrier(tmp_path) as alpha:
        alpha.deliver(draw_calls(0, 20, 3_000), "live")
        alpha.deliver(draw_calls(1, 20, 3_000, NOON_S - 30 * 3_600), "import")
        assert read_questions(alpha) == []
