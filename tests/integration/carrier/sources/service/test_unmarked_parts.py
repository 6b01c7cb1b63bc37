"""A switch that cuts long calls without marking the parts does not have each billed as a call unnoticed."""

import math
from datetime import UTC, datetime
from random import Random
from typing import NamedTuple

import pytest

from tests.integration.carrier.sources.service.sources_kit import HEADER, carrier, undo
from tests.integration.carrier.sources.service.test_parallel_sources import read_questions
from tests.integration.legs.kit import ADDRESSES, MIDNIGHT_S, Call, amounts_of
from tests.integration.service.whole_way_kit import RefusedError

DAY_S = int(MIDNIGHT_S)
ONE_TIME_HEADER = HEADER.replace("Answer Time,", "")


class Row(NamedTuple):
    serial: int
    """That of its call, which decides the numbers."""
    setup_s: int
    ring_s: int
    talk_s: int

    @property
    def called(self):
        return f"+442079460{self.serial:03}"

    @property
    def end_s(self):
        return self.setup_s + self.ring_s + self.talk_s

    def text(self, *, has_answer):
        times_s = [self.setup_s, self.setup_s + self.ring_s][: 1 + has_answer]
        times = [f"{datetime.fromtimestamp(time_s, UTC):%F %T}" for time_s in times_s]
        return (
            ",".join([*times, f"+3319900{self.serial:04}", self.called, str(self.talk_s), *ADDRESSES.values()]) + "\n"
        )

    def cdr(self):
        cdr = Call(self.serial, self.setup_s + self.ring_s - 5, self.talk_s, self.called).cdr()
        return cdr | {"call_id": f"{self.serial}-{self.setup_s}@example.com", "setup_time": f"{self.setup_s}.000"}


def draw_calls(seed, count, mean_s):
    draw = Random(seed)
    setups_s = sorted(draw.sample(range(DAY_S + 600, DAY_S + 15 * 3_600), count))
    return [
        Row(serial, setup_s, draw.randint(4, 25), min(5 + int(draw.expovariate(1 / mean_s)), 7_000))
        for serial, setup_s in enumerate(setups_s)
    ]


def cut(calls, next_cut_s):
    """Return the records of calls, given when the switch next cuts one that was answered at some time."""
    rows = []
    for call in calls:
        row = call
        while (cut_s := next_cut_s(row.setup_s + row.ring_s)) < call.end_s:
            rows.append(row._replace(talk_s=cut_s - row.setup_s - row.ring_s))
            row = Row(call.serial, cut_s, 0, call.end_s - cut_s)
        rows.append(row)
    return sorted(rows, key=lambda row: row.setup_s)


def read_doubts(alpha):
    """Return the questions, apart from those about the days after the last call."""
    return [question for question in read_questions(alpha)[0] if question["kind"] != "silent_days"]


def send(alpha, rows, way):
    if way == "live":
        alpha.post_cdrs([row.cdr() for row in rows])
        return None
    header = HEADER if way == "export" else ONE_TIME_HEADER
    text = header + "".join(row.text(has_answer=way == "export") for row in rows)
    return alpha.import_file(text, choices={"timezone": "UTC"}, name="switch.csv")["file_id"]


@pytest.mark.parametrize(
    ("way", "next_cut_s", "described"),
    [
        ("live", lambda answer_s: answer_s + 1_800, "after 30 minutes"),
        ("export", lambda answer_s: answer_s + 600, "after 10 minutes"),
        ("setup times", lambda answer_s: answer_s + 1_190, "after 1,190 seconds"),
        ("setup times", lambda answer_s: answer_s + 900, "after 15 minutes"),
        ("export", lambda answer_s: (answer_s // 3_600 + 1) * 3_600, "at the same time of day"),
    ],
)
def test_unmarked_parts_stop_the_closing_once_for_their_source(tmp_path, way, next_cut_s, described):
    calls = draw_calls(1, 60, mean_s=900)
    rows, later = cut(calls[:45], next_cut_s), cut(calls[45:], next_cut_s)
    with carrier(tmp_path) as alpha:
        send(alpha, rows, way)
        (question,) = read_doubts(alpha)
        assert (question["kind"], question["stops_closing"]) == ("misread", True)
        assert f"end {described}, and a record with the same numbers follows" in question["text"]
        assert 0.8 * (len(rows) - 45) <= question["size"]["calls"] <= len(rows) - 45
        with pytest.raises(RefusedError, match="whose durations or charges are in doubt"):
            alpha.close_day("beta")
        alpha.request("POST", f"/v1/sources/questions/{question['id']}/confirmation", {})
        alpha.restart()
        send(alpha, later, way)
        assert read_doubts(alpha) == []
        assert alpha.close_day() == amounts_of(rows + later)


@pytest.mark.parametrize("step", [1, -1], ids=["in order", "reversed"])
def test_one_call_whose_parts_are_in_two_files_is_enough_until_one_is_undone(tmp_path, step):
    first, rest = cut([Row(1, DAY_S + 4_007, 9, 3 * 3_600 + 77)], lambda answer_s: answer_s + 3 * 3_600)
    with carrier(tmp_path) as alpha:
        for row in [first, rest][::step]:
            assert read_doubts(alpha) == []
            file_id = send(alpha, [row], "export")
        (question,) = read_doubts(alpha)
        assert question["size"] == {"calls": 1, "seconds": 77}
        undo(alpha, file_id)
        assert read_doubts(alpha) == []


@pytest.mark.parametrize("first_s", [47, 1_790])
def test_one_call_that_goes_on_under_its_call_id_is_enough_at_any_length(tmp_path, first_s):
    first, other = Row(1, DAY_S + 4_007, 9, first_s), Row(2, DAY_S + 4_100, 9, 1_000)
    rows = [first, other, Row(1, first.end_s, 0, 33)]
    text = "".join(f"call-{row.serial}@example.com,{row.text(has_answer=True)}" for row in rows)
    with carrier(tmp_path) as alpha:
        alpha.import_file(f"Call-ID,{HEADER}{text}", choices={"timezone": "UTC"})
        assert [question["size"] for question in read_doubts(alpha)] == [{"calls": 1, "seconds": 33}]


@pytest.mark.parametrize("way", ["export", "setup times"])
@pytest.mark.parametrize("habit", ["billed minutes", "a limit", "test calls"])
def test_redials_are_no_parts(tmp_path, way, habit):
    draw, calls = Random(2), draw_calls(2, 150, mean_s=500)
    if habit == "a limit":
        calls = [call._replace(talk_s=min(call.talk_s, 900)) for call in calls]
    redialled = (call for call in calls if draw.random() < 0.4)
    rows = [*calls, *(Row(call.serial, call.end_s + draw.randint(3, 40), 8, 50) for call in redialled)]
    if habit == "billed minutes":
        rows = [row._replace(talk_s=60 * math.ceil(row.talk_s / 60)) for row in rows]
    if habit == "test calls":
        rows = [Row(1, DAY_S + 300 * step, 0, 300) for step in range(1, 30)]
    with carrier(tmp_path) as alpha:
        send(alpha, rows, way)
        assert read_doubts(alpha) == []
        assert alpha.close_day() == amounts_of(rows)
