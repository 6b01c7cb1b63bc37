"""A long call in partial records is billed once with its whole duration, or visibly not at all."""

import random
from collections import Counter, defaultdict
from itertools import accumulate, count, product

import pytest
from msgspec.structs import replace

from ledgerd.agent.building.call_assembly import GROUP_MS, KEEP_MS, JoinTimeouts, assemble_calls, document_role
from ledgerd.agent.building.pending_documents import PendingDocument
from ledgerd.carrier.mediation.router.sorter import CallSorter
from ledgerd.cdr.joining import split_documents
from ledgerd.cdr.platforms.base import DocumentKind
from ledgerd.cdr.platforms.mapping.adapter import export_adapter
from ledgerd.cdr.platforms.parsed_calls import merge_key
from ledgerd.cdr.platforms.registry import Adapters
from ledgerd.cdr.rows.parts import AMBIGUOUS_DURATIONS, AMBIGUOUS_REPEAT, CONTRADICTION, MISSING_PART
from ledgerd.file_checks.calls.call_file_pricing import PricedFiles
from ledgerd.file_checks.exports.export_file import ExportFile
from ledgerd.file_checks.exports.questions import open_questions, settled_choices
from ledgerd.file_checks.verdict.choices import Choices
from tests.ledgerd.file_checks.exports.kit import calls_of, row, write

pytestmark = pytest.mark.slow
INTERVAL_S = 1800
TIMES = JoinTimeouts()
MARKS = {
    "numbered and flagged": lambda n, last: {"Sequence": n + 1, "Record": "final" if n == last else "partial"},
    "from zero": lambda n, last: {"Part No": n, "Partial": int(n < last)},
    "numbered": lambda n, _: {"Partial record number": n + 1},
    "sequence": lambda n, _: {"Seq": n + 1},
    "flagged": lambda n, last: {"Record type": "Stop" if n == last else "Interim-Update"},
    "final": lambda n, last: {"is_final": "yes" if n == last else "no"},
    "positions": lambda n, last: {"Type": "single" if not last else {0: "first", last: "last"}.get(n, "intermediate")},
}


def rows_of(serial, seconds, marks="numbered and flagged", *, is_cumulative=False, is_consecutive=False, **cells):
    """Return the records of a call, cut every 30 minutes."""
    own = [min(INTERVAL_S, seconds - begun) for begun in range(0, seconds, INTERVAL_S)]
    return [
        row(serial, seconds=written, after=n * INTERVAL_S * is_consecutive, **MARKS[marks](n, len(own) - 1) | cells)
        for n, written in enumerate(accumulate(own) if is_cumulative else own)
    ]


class Joiner:
    """Keeps waiting documents as the router does."""

    def __init__(self):
        self.waiting, self.calls, self.rejected, self.now_ms, self._numbers = defaultdict(dict), [], [], 0, count()

    def add(self, calls):
        for call in calls:
            if not TIMES.call_wait_ms(call):
                self.calls.append(call)
            elif all(other.raw != call.raw for _, other in self.waiting[merge_key(call)].values()):
                waiter = PendingDocument(next(self._numbers), b"", document_role(call), 0, self.now_ms, b"")
                self.waiting[merge_key(call)][waiter.number] = waiter, call
        return self.wait(GROUP_MS)

    def wait(self, time_ms=KEEP_MS):
        self.now_ms += time_ms
        for waiting in self.waiting.values():
            result = assemble_calls(list(waiting.values()), times=TIMES, now_ms=self.now_ms)
            self.calls += [each.call for each in result.calls]
            self.rejected += [reason for _, reason in result.dead]
            for number in waiting.keys() - dict(result.postponed).keys():
                del waiting[number]
        return self

    @property
    def seconds(self):
        return sorted((call.end_ms - call.answer_ms) // 1000 for call in self.calls)


def check(path, **choices):
    """Return the durations that a file check finds, and its open questions."""
    with PricedFiles({"ours": path}, None, Choices(timezone="UTC", **choices), has_details=False) as files:
        assert files.reconciliations()
        seconds = [talk for (talk,) in files.db.execute("SELECT talk_ms // 1000 FROM ours ORDER BY 1").fetchall()]
        return seconds, [g.reading for g in files.guesses() if g.subject == "partial records" and not g.evidence]


def questions(path, **choices):
    with ExportFile(path, Choices(timezone="UTC", **choices)) as export:
        return [guess for guess in open_questions(path, export) if guess.subject == "partial records"]


@pytest.mark.parametrize(
    ("marks", "has_call_id"), [*((marks, marks != "numbered") for marks in MARKS), ("flagged", False)]
)
def test_account_and_file_check_have_each_call_once_with_its_whole_duration(tmp_path, marks, has_call_id):
    dice, cells = random.Random(marks), {} if has_call_id else {"Call ID": None}
    for is_cumulative, is_consecutive in product((False, True), repeat=2):
        seconds = [dice.randrange(1, INTERVAL_S) + INTERVAL_S * (n % 4) for n in range(12)]
        forms = {"is_cumulative": is_cumulative, "is_consecutive": is_consecutive, **cells}
        rows = [each for serial, talk in enumerate(seconds) for each in rows_of(serial, talk, marks, **forms)]
        rows += rows_of(3, seconds[3], marks, **forms, **{"Orig IP": "192.0.2.9"})
        dice.shuffle(rows)
        path, expected = write(tmp_path / "calls.csv", rows), sorted([*seconds, seconds[3]])
        # Only equal rows without a number or a time of their own leave a doubt.
        is_open = marks in {"flagged", "final", "positions"} and not (is_cumulative or is_consecutive)
        assert len(questions(path)) == is_open
        answer = {"part_durations": "incremental"} if is_open else {}
        joiner = Joiner().add(calls_of(path, **answer)).wait()
        assert (joiner.seconds, joiner.rejected) == (expected, [])
        assert check(path, **answer) == (expected, [])


@pytest.mark.parametrize("marks", ["numbered and flagged", "from zero", "numbered", "flagged"])
def test_parts_in_overlapping_files_are_billed_correctly_or_rejected(tmp_path, marks):
    dice, outcomes = random.Random(marks), Counter()
    for is_cumulative, is_consecutive in product((False, True), repeat=2):
        seconds = [dice.randrange(1, INTERVAL_S) + INTERVAL_S * (1 + n % 3) for n in range(15)]
        forms = {"is_cumulative": is_cumulative, "is_consecutive": is_consecutive}
        files = [rows_of(20, 4000, marks, **forms), rows_of(21, 4000, marks, **forms)]
        for serial, talk in enumerate(seconds):
            rows = rows_of(serial, talk, marks, **forms)
            cut = dice.randrange(1, len(rows))
            files[0] += rows[:cut]
            files[1] += rows[cut - dice.randrange(2) :]
        joiner, durations = Joiner(), "cumulative" if is_cumulative else "incremental"
        for rows in files:
            joiner.add(calls_of(write(tmp_path / "calls.csv", rows), part_durations=durations))
        billed = [(call.callee, (call.end_ms - call.answer_ms) // 1000) for call in joiner.wait().calls]
        expected = {(f"+44207946{n:04}", talk) for n, talk in [*enumerate(seconds), (20, 4000), (21, 4000)]}
        assert len(set(billed)) == len(billed)
        assert set(billed) == expected or (set(billed) < expected and set(joiner.rejected) == {AMBIGUOUS_REPEAT})
        outcomes[bool(joiner.rejected)] += 1
    assert outcomes[True] == (marks == "flagged")


@pytest.mark.parametrize(
    ("marks", "missing"),
    [*product(["numbered and flagged", "positions"], range(3)), ("flagged", 1), ("flagged", 2), ("numbered", 2)],
)
def test_call_with_a_missing_part_waits_for_it_and_is_then_rejected(tmp_path, marks, missing):
    rows, others = rows_of(0, 4000, marks, is_consecutive=True), rows_of(1, 2000, marks) + rows_of(2, 60, marks)
    late = rows.pop(missing)
    path = write(tmp_path / "calls.csv", rows + others)
    assert check(path)[1] == ["the partial records of 1 call in calls.csv are incomplete or inconsistent"]
    joiner = Joiner().add(calls_of(path)).wait()
    assert (joiner.seconds, joiner.rejected) == ([60, 2000], [MISSING_PART] * 2)
    joiner = Joiner().add(calls_of(path)).wait(KEEP_MS // 2).add(calls_of(write(path, [late]))).wait()
    assert (joiner.seconds, joiner.rejected) == ([60, 2000, 4000], [])


@pytest.mark.parametrize("is_marked", [True, False])
def test_durations_that_can_be_read_in_two_ways_are_asked_about(tmp_path, is_marked):
    rows = rows_of(0, 2200, is_cumulative=True) if is_marked else [row(seconds=1800), row(seconds=2200)]
    path = write(tmp_path / "calls.csv", rows)
    (question,) = questions(path)
    assert check(path)[1] == [question.reading]
    for durations, expected in (("incremental", 4000), ("cumulative", 2200)):
        assert {"part_durations": durations} in [question.confirm, question.alternatives[0].options]
        assert questions(path, part_durations=durations) == []
        assert Joiner().add(calls_of(path, part_durations=durations)).seconds == [expected]
        assert check(path, part_durations=durations) == ([expected], [])


@pytest.mark.parametrize("is_cumulative", [False, True])
def test_unmarked_parts_with_one_answer_time_make_the_whole_call_whatever_its_length(tmp_path, is_cumulative):
    durations = "cumulative" if is_cumulative else "incremental"
    for talks in ([5400], [3600, 90], [1801], [1799, 1800, 1801, 1802, 1803, 3599, 3600, 3601, 4000, 7200]):
        marks = {"Sequence": None, "Record": None, "is_cumulative": is_cumulative}
        rows = [each for serial, talk in enumerate(talks) for each in rows_of(serial, talk, **marks)]
        path = write(tmp_path / "calls.csv", rows)
        assert len(questions(path)) == 1
        joiner = Joiner().add(calls_of(path, part_durations=durations)).wait()
        assert (joiner.seconds, joiner.rejected) == (sorted(talks), [])


@pytest.mark.parametrize("seconds", [[1800, 77], [590], [600, 700]], ids=["with others", "no timer", "not the longest"])
def test_repeated_rows_are_no_parts(tmp_path, seconds):
    rows = [row(serial, seconds=talk) for serial, talk in enumerate(seconds)]
    path = write(tmp_path / "calls.csv", rows + rows[: 1 + (77 in seconds)])
    assert questions(path) == []
    assert not any(call.has_more_parts for call in calls_of(path, part_durations="incremental"))


def test_unmarked_parts_that_a_file_has_twice_are_not_added_up(tmp_path):
    path = write(tmp_path / "calls.csv", 2 * rows_of(0, 4000, Sequence=None, Record=None))
    joiner = Joiner().add(calls_of(path, part_durations="incremental")).wait()
    assert (joiner.seconds, set(joiner.rejected)) == ([], {AMBIGUOUS_REPEAT})


def test_setup_long_before_the_answer_shows_that_the_first_part_is_missing(tmp_path):
    first, *later = calls_of(write(tmp_path / "calls.csv", rows_of(1, 4100, "flagged", is_consecutive=True)))
    joiner = Joiner().add([replace(call, setup_ms=first.setup_ms) for call in later]).wait()
    assert (joiner.seconds, set(joiner.rejected)) == ([], {MISSING_PART})


def test_unclear_parts_from_several_files_are_rejected(tmp_path):
    joiner = Joiner()
    for each in rows_of(0, 2200, is_cumulative=True):
        joiner.add(calls_of(write(tmp_path / "calls.csv", [each])))
    assert (joiner.seconds, joiner.rejected) == ([], [AMBIGUOUS_DURATIONS] * 2)


def test_repeated_numbered_part_counts_once_unless_it_differs(tmp_path):
    repeated, differing = rows_of(0, 4000), rows_of(1, 4000)
    rows = [*repeated, *repeated[:2], *differing, differing[1] | {"Duration (sec)": 900}]
    joiner = Joiner().add(calls_of(write(tmp_path / "calls.csv", rows)))
    assert (joiner.seconds, joiner.rejected) == ([4000], [CONTRADICTION] * 4)


def test_profile_keeps_the_kind_of_durations(tmp_path):
    path = write(tmp_path / "calls.csv", rows_of(0, 4000, is_cumulative=True))
    with ExportFile(path, Choices(timezone="UTC")) as export:
        assert settled_choices(path, export).part_durations == "cumulative"


@pytest.mark.parametrize("first", [1, 48211])
def test_column_that_numbers_the_rows_makes_no_parts(tmp_path, first):
    rows = [row(n, Sequence=first + n, Record="final") for n in range(5)]
    joiner = Joiner().add(calls_of(write(tmp_path / "calls.csv", rows)))
    assert joiner.seconds == [600] * 5


def test_joined_call_has_the_identity_that_release_1_3_recorded_and_can_be_read_again(tmp_path):
    final, second, first = rows_of(0, 4000)[::-1]
    calls = calls_of(write(tmp_path / "calls.csv", [final, second, first]))
    (alone,) = calls_of(write(tmp_path / "calls.csv", [second]))
    (joined,) = Joiner().add(calls).calls
    assert joined.from_tag == alone.from_tag
    documents = [
        (DocumentKind.MAPPED, export_adapter().document_of(raw)) for raw in split_documents(joined.raw.encode())
    ]
    assert CallSorter(Adapters().by_kind, None, TIMES).join(documents) == joined
