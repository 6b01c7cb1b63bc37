"""However much a copy differs from its call, a second source does not bill it again without a person being told."""

import math
from random import Random

import pytest

from tests.integration.carrier.sources.service.sources_kit import carrier, export, list_sources, undo
from tests.integration.legs.kit import ADDRESSES, DAY, MIDNIGHT_S, Call, amounts_of, deck, declare_trunk
from tests.integration.service.whole_way_kit import RefusedError

UTC = {"timezone": "UTC"}
NOON_S = MIDNIGHT_S + 12 * 3_600


def draw_calls(seed, count, seconds, since_s=NOON_S):
    draw, first = Random(seed), 2_000 * seed
    setups_s = sorted(since_s + draw.uniform(0, seconds) for _ in range(count))
    return [
        Call(serial, setup_s, draw.randint(5, 900), f"+4420{draw.randrange(10**8):08}")
        for serial, setup_s in enumerate(setups_s, start=first)
    ]


def disguise(calls, shift_s=0):
    """Return calls with other numbers, billed minutes and another clock."""
    return [
        Call(9_999 - call.serial, call.setup_s + shift_s, 60 * math.ceil(call.talk_s / 60), f"+4420{call.serial:08}")
        for call in calls
    ]


def read_questions(alpha):
    """Return the questions and the tasks about sources, once a statement has had the calls reviewed."""
    alpha.wait_until_idle()
    alpha.request("GET", f"/chains/gamma-own/v1/settlement/statements/gamma/{DAY}")
    tasks = alpha.request("GET", "/v1/chains")["tasks"]
    # A feed that has only some hours of one day is pointed out by itself.
    questions = [each for each in list_sources(alpha)["questions"] if "had only just started" not in each["text"]]
    return questions, [task["text"] for task in tasks if task["kind"] == "sources"]


def _is_held(item):
    return (item["kind"], item["partner"]) == ("dead_letters", "beta")


def test_disguised_copies_in_dense_traffic_stop_the_closing_until_their_import_is_undone(tmp_path):
    calls = draw_calls(0, 1_500, seconds=280)
    with carrier(tmp_path) as alpha:
        alpha.deliver(calls, "live")
        file_id = alpha.import_file(export(disguise(calls)), choices=UTC, name="sbc.csv")["file_id"]
        (question,), tasks = read_questions(alpha)
        assert (question["kind"], question["stops_closing"], tasks) == ("parallel_sources", True, [])
        # Among so many, the short hashes of two numbers may collide, and that row is held instead.
        held = [item["size"] for item in alpha.request("GET", "/v1/reconciliation")["items"] if _is_held(item)]
        sizes = {unit: sum(size[unit] for size in (question["size"], *held)) for unit in ("calls", "seconds")}
        assert sizes == {"calls": 1_500, "seconds": sum(call.talk_s for call in disguise(calls))}
        assert "exports like sbc.csv and kamailio have calls" in question["text"]
        with pytest.raises(RefusedError, match="two sources have probably both recorded"):
            alpha.close_day("beta")
        undo(alpha, file_id)
        assert read_questions(alpha) == ([], [])
        assert alpha.close_day() == amounts_of(calls)


@pytest.mark.parametrize(("count", "seconds", "shift_s"), [(1, 60, 0), (5, 3_000, 0), (5, 3_000, 40)])
def test_copies_that_look_like_separate_calls_are_pointed_out(tmp_path, count, seconds, shift_s):
    calls = draw_calls(0, count, seconds)
    with carrier(tmp_path) as alpha:
        alpha.deliver(disguise(calls, shift_s), "import")
        alpha.deliver(calls, "live")
        (question,), (task,) = read_questions(alpha)
        assert question["size"]["calls"] > count / 2
        assert question["worth"]["currency"] == "EUR"
        assert "may be billed twice" in task


@pytest.mark.parametrize(
    ("first", "count", "seconds", "shift_s"),
    [("live", 12, 30_000, -18_000), ("import", 60, 7_000, 3_600), ("matching", 200, 9_000, 25), ("last", 50, 900, 660)],
)
def test_disguised_copies_with_another_clock_stop_the_closing(tmp_path, first, count, seconds, shift_s):
    calls, earlier = draw_calls(0, count, seconds), draw_calls(1, 20, 900, NOON_S - 9 * 3_600)
    with carrier(tmp_path) as alpha:
        for source in ("live", "import") if first == "matching" else ():
            alpha.deliver(earlier, source)
        if first != "last":
            alpha.deliver(calls, "import" if first == "import" else "live")
        alpha.import_file(export(disguise(calls, shift_s)), choices=UTC, name="sbc.csv")
        if first == "last":
            assert read_questions(alpha) == ([], [])
            alpha.deliver(calls, "live")
        (question,) = [each for each in read_questions(alpha)[0] if each["kind"] == "parallel_sources"]
        assert question["size"]["calls"] > count / 2
        assert "apart. They are probably copies" in question["text"]
        assert "sbc.csv)" in question["text"]
        with pytest.raises(RefusedError, match="two sources have probably both recorded"):
            alpha.close_day("beta")


@pytest.mark.parametrize(("first", "second", "late"), [("live", "import", "gamma"), ("import", "live", "beta")])
@pytest.mark.parametrize(("count", "more", "shift_s"), [(1_500, 0, 0), (600, 0, 25), (20, 3, -10 * 3_600)])
def test_a_trunk_that_was_declared_after_its_calls_changes_no_question(
    tmp_path, first, second, late, count, more, shift_s
):
    """The two sides of each call are then recorded in separate steps."""
    calls, are_copies = draw_calls(0, count, 280), not more
    others = disguise(calls if are_copies else draw_calls(1, count + more, 280), shift_s)
    with carrier(tmp_path, without_trunk=late) as alpha:
        alpha.deliver(calls, first)
        declare_trunk(alpha, late)
        alpha.wait_until_idle()
        alpha.deliver(others, second)
        (question,), _ = read_questions(alpha)
        assert question["stops_closing"] == are_copies
        # After a collision of hashes, one CDR is held. The question lacks it only if it is from the counted source.
        items = alpha.request("GET", "/v1/reconciliation")["items"]
        held = sum(item["size"]["calls"] for item in items if _is_held(item))
        assert held < count / 100
        assert count - held <= question["size"]["calls"] <= count


def test_a_question_counts_a_call_once_that_has_moved_to_another_partner(tmp_path):
    oak = {"partner": "oak", "prices": deck({"44": 5}), "terms": {"first_day": str(DAY), "cycle": "day"}}
    with carrier(tmp_path) as alpha:
        alpha.deliver(draw_calls(0, 20, 280), "live")
        alpha.request("POST", "/v1/partners", oak)
        trunk = {"partner": "oak", "direction": "incoming", "address": [ADDRESSES["beta"]]}
        alpha.request("PUT", "/v1/declared-trunks/beta", trunk | {"number_format": "international"})
        alpha.correct("beta", "reroute")
        alpha.wait_until_idle()
        alpha.deliver(disguise(draw_calls(1, 23, 280), -10 * 3_600), "import")
        (question,), _ = read_questions(alpha)
        assert question["size"]["calls"] == 20


def read_doubts(alpha):
    return alpha.request("GET", "/v1/rejected-calls")["groups"]


def decide_doubts(alpha):
    for group in read_doubts(alpha):
        action = "dismiss" if group["recorded"] else "discard"
        alpha.request(
            "POST", "/v1/rejected-calls", {"action": action, "cause": group["cause"], "last_ms": group["last_ms"]}
        )


@pytest.mark.parametrize("count", [0, 5, 40])
@pytest.mark.parametrize("others", ["matched", "held", "listed"])
def test_copies_that_are_accounted_for_hide_no_others(tmp_path, others, count):
    """In one hour, an export has copies that are recognised, copies that are disguised, and new calls."""
    known, hidden, new = draw_calls(0, 12, 3_000), draw_calls(1, count, 3_000), draw_calls(2, 3, 3_000)
    copies = {
        "matched": known,
        "held": [call._replace(talk_s=call.talk_s + 30) for call in known],
        "listed": [call._replace(serial=call.serial + 500) for call in known],
    }[others]
    with carrier(tmp_path) as alpha:
        alpha.deliver(known + hidden, "live")
        if others == "listed":
            for call in known:
                alpha.post_cdrs([call.cdr() | {"call_id": f"twin-{call.serial}@example.com"}])
                alpha.wait_until_idle()
        alpha.deliver((known if others == "listed" else copies) + disguise(hidden, 25) + new, "import")
        read_questions(alpha)
        assert bool(read_doubts(alpha)) == (others != "matched")
        decide_doubts(alpha)
        questions, _ = read_questions(alpha)
        assert [question["stops_closing"] for question in questions] == {0: [], 5: [False], 40: [True]}[count]


def test_two_switches_that_share_the_traffic_can_close_and_are_asked_about_once(tmp_path):
    first, second, third, fourth = (draw_calls(seed, 300, 3_600, NOON_S + 3_600 * (seed // 2)) for seed in range(4))
    with carrier(tmp_path) as alpha:
        alpha.deliver(first, "live")
        alpha.deliver(second, "import")
        (question,), (_,) = read_questions(alpha)
        assert not question["stops_closing"]
        assert alpha.close_day("beta")["beta"] == amounts_of(first + second)["beta"]
        alpha.request("POST", f"/v1/sources/questions/{question['id']}/confirmation", {})
        alpha.restart()
        alpha.deliver(third, "live")
        alpha.deliver(fourth, "import")
        assert read_questions(alpha) == ([], [])
        alpha.deliver(disguise(third, 25), "import")
        (question,), () = read_questions(alpha)
        assert question["stops_closing"]


@pytest.mark.parametrize("overlap", [1, 40])
def test_an_export_that_fills_a_gap_and_repeats_some_calls_is_no_question(tmp_path, overlap):
    calls = [call._replace(setup_s=NOON_S + 20 * call.serial) for call in draw_calls(0, 200, 1)]
    with carrier(tmp_path) as alpha:
        alpha.deliver(calls[:80] + calls[120:], "live")
        alpha.deliver(calls[80 - overlap : 120 + overlap], "import")
        assert read_questions(alpha) == ([], [])
        assert alpha.close_day() == amounts_of(calls)


@pytest.mark.parametrize("answer", ["confirm", "overlap", "undo"])
def test_sources_without_a_common_call_can_close_and_are_asked_about_once(tmp_path, answer):
    calls = [call._replace(setup_s=NOON_S + 20 * call.serial) for call in draw_calls(0, 200, 1)]
    gap, later = calls[80:120], draw_calls(1, 5, 600, NOON_S + 3 * 3_600)
    with carrier(tmp_path) as alpha:
        alpha.deliver(calls[:80] + calls[120:], "live")
        file_id = alpha.import_file(export(gap), choices=UTC, name="gap.csv")["file_id"]
        (question,), (task,) = read_questions(alpha)
        assert (question["stops_closing"], question["size"]["calls"]) == (False, len(gap))
        assert "exports like gap.csv and kamailio have calls with the same partners within a day" in task
        if answer == "confirm":
            alpha.request("POST", f"/v1/sources/questions/{question['id']}/confirmation", {})
        if answer == "undo":
            undo(alpha, file_id)
            alpha.deliver(gap + later, "live")
        else:
            alpha.import_file(export(later + calls[-3:] * (answer == "overlap")), choices=UTC, name="later.csv")
        alpha.restart()
        assert read_questions(alpha) == ([], [])
        assert alpha.close_day() == amounts_of(calls + later)


@pytest.mark.parametrize("order", [("live", "import"), ("import", "live")])
@pytest.mark.parametrize(("copies", "shift_s"), [(1, 3_600), (4, 9_000), (3, -10 * 3_600)])
def test_a_few_disguised_copies_at_the_end_of_a_source_are_pointed_out(tmp_path, order, copies, shift_s):
    calls = draw_calls(0, 40, 3_000)
    written = {"live": calls[:20], "import": disguise(calls[20 - copies :], shift_s)}
    with carrier(tmp_path) as alpha:
        for source in order:
            alpha.deliver(written[source], source)
            questions, tasks = read_questions(alpha)
        assert [(question["size"]["calls"], question["worth"]["currency"]) for question in questions] == [(20, "EUR")]
        assert ["could not be checked for duplicates" in task for task in tasks] == [True]


def test_sources_that_both_match_a_third_are_no_question(tmp_path):
    calls = draw_calls(0, 60, 3_000)
    with carrier(tmp_path) as alpha:
        alpha.deliver(calls[:20], "live")
        alpha.deliver(calls[15:45], "import")
        alpha.import_file(export(calls[40:]).replace("Billsec", "Talk Time"), choices=UTC)
        assert read_questions(alpha) == ([], [])
        assert alpha.close_day() == amounts_of(calls)


def test_sources_that_are_days_apart_are_no_question(tmp_path):
    with carrier(tmp_path) as alpha:
        alpha.deliver(draw_calls(0, 20, 3_000), "live")
        alpha.deliver(draw_calls(1, 20, 3_000, NOON_S - 30 * 3_600), "import")
        assert [each for each in read_questions(alpha)[0] if each["kind"] == "parallel_sources"] == []
