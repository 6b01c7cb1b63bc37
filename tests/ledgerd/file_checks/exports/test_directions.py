"""A column that may give the direction of calls is understood or asked about, in imports and in file checks."""

import pytest

from ledger.errors import ConfigError
from ledgerd.file_checks.calls.call_file_pricing import rate_calls
from ledgerd.file_checks.calls.comparison import Comparison
from ledgerd.file_checks.exports.export_file import ExportFile
from ledgerd.file_checks.exports.questions import open_questions, settled_choices
from ledgerd.file_checks.verdict.choices import Choices, add_options
from tests.ledgerd.file_checks.exports.kit import row, write

IN_UTC = Choices(timezone="UTC")
ONE_TRUNK = {"Orig IP": None, "Term IP": None}


def export(folder, values, name="CallType", trunks=ONE_TRUNK):
    """Write twelve calls of a minute, which have the values in turn."""
    rows = [row(n, seconds=60, **trunks, **{name: values[n % len(values)]}) for n in range(12)]
    (folder / "deck.csv").write_text("prefix,rate (USD),increment\n44,0.10,60/60\n")
    return write(folder / "calls.csv", rows)


def imported(path, choices=IN_UTC):
    """Return the number of inbound calls, and the questions."""
    with ExportFile(path, choices) as file:
        return file.first_row("SELECT count(leg) FROM export_call")[0], open_questions(path, file)


def checked(path, choices=IN_UTC):
    """Return the amount in cents, and the questions."""
    with rate_calls(path, path.with_name("deck.csv"), choices) as files:
        return files.totals().amounts["our amount"] // 100, [guess for guess in files.guesses() if not guess.evidence]


@pytest.mark.parametrize("values", [("ByotIn", "ByotOut"), ("PstnIn", "PstnOut"), ("dr_in_bot", "dr_out_bot")])
def test_values_that_say_in_and_out_are_understood(tmp_path, values):
    path = export(tmp_path, values)
    assert (imported(path), checked(path)) == ((6, []), (60, []))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "values"),
    [("CallType", ("Origination", "Termination")), ("Kind", ("1", "2")), ("Service", ("Origination", "Termination"))],
)
def test_each_answer_about_unknown_values_is_applied(tmp_path, name, values):
    path = export(tmp_path, (values[0], values[1], values[1]), name)
    for read, results in ((imported, [0, 8, 4]), (checked, [120, 40, 80])):
        (question,) = read(path)[1]
        answers = [question.confirm, *(other.options for other in question.alternatives)]
        assert [read(path, add_options(IN_UTC, answer)) for answer in answers] == [(each, []) for each in results]


@pytest.mark.slow
def test_a_watch_keeps_the_answer_and_asks_only_about_new_values(tmp_path):
    path = export(tmp_path, ("A", "B"))
    (question,) = imported(path)[1]
    with ExportFile(path, add_options(IN_UTC, question.alternatives[0].options)) as file:
        profile = settled_choices(path, file)
    assert imported(export(tmp_path, ("A",)), profile) == (12, [])
    (question,) = imported(export(tmp_path, ("A", "B", "C")), profile)[1]
    assert imported(path, add_options(profile, question.alternatives[0].options)) == (8, [])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("values", "trunks"),
    [(("Mobile", "Fixed", "National"), ONE_TRUNK), (("call",), ONE_TRUNK), (("Origination", "Termination"), {})],
)
def test_destination_classes_and_transit_calls_raise_no_question(tmp_path, values, trunks):
    path = export(tmp_path, values, trunks=trunks)
    assert (imported(path), checked(path)) == ((0, []), (120, []))


@pytest.mark.slow
@pytest.mark.parametrize(("step", "questions"), [(1, 0), (2, 1)])
def test_a_comparison_asks_only_about_values_that_the_supplier_lacks(tmp_path, step, questions):
    theirs = write(tmp_path / "theirs.csv", [row(n, seconds=60, **ONE_TRUNK) for n in range(0, 12, step)])
    with Comparison(export(tmp_path, ("A", "B")), theirs, tmp_path / "deck.csv", IN_UTC) as files:
        assert [guess.subject for guess in files.guesses()].count("direction") == questions


def test_an_unknown_column_is_refused(tmp_path):
    with pytest.raises(ConfigError, match="no such column"):
        imported(export(tmp_path, ("A", "B")), Choices(inbound=("Way=A",)))


@pytest.mark.slow
@pytest.mark.parametrize(("name", "values"), [("Leg", ("A", "B")), ("Billing type", ("MT", "MO")), ("X7", ("1", "2"))])
def test_a_column_with_an_unrelated_name_is_asked_about_once(tmp_path, name, values):
    path = export(tmp_path, (values[0], values[1], values[1]), name)
    (question,) = imported(path)[1]
    assert f"{name} ({values[1]}: 8 calls, {values[0]}: 4 calls)" in question.reading
    answers = [add_options(IN_UTC, each) for each in (question.confirm, *(o.options for o in question.alternatives))]
    assert [imported(path, answer) for answer in answers] == [(0, []), (8, []), (4, [])]
    (question,) = imported(export(tmp_path, (values[0], "9"), name), answers[2])[1]
    assert "(9: 6 calls)" in question.reading


@pytest.mark.slow
@pytest.mark.parametrize(("name", "values"), [("Direction", "E"), ("Flow", ["Inbound"]), ("Kind", "ABCDEFGHJKLM")])
def test_a_single_value_and_many_values_are_asked_about(tmp_path, name, values):
    path = export(tmp_path, values, name)
    (question,) = imported(path)[1]
    assert all(f"{value}: " in question.reading for value in values)
    assert imported(path, add_options(IN_UTC, question.confirm)) == (0, [])
    assert imported(path, add_options(IN_UTC, question.alternatives[0].options))[0] == 12 // len(values)


@pytest.mark.slow
def test_a_profile_asks_when_a_constant_column_gets_a_second_value(tmp_path):
    path = export(tmp_path, "B", "Leg")
    with ExportFile(path, IN_UTC) as file:
        assert (open_questions(path, file), list(map(str, file.unused_labels))) == ([], ["Leg (B: 12 calls)"])
        profile = settled_choices(path, file)
    assert imported(export(tmp_path, "C", "Leg"), profile) == (0, [])
    (question,) = imported(export(tmp_path, "AB", "Leg"), profile)[1]
    assert imported(path, add_options(profile, question.alternatives[0].options)) == (6, [])
    assert imported(export(tmp_path, "ABC", "Leg"), add_options(profile, question.confirm)) == (0, [])


@pytest.mark.parametrize("name", ["bType", "Description"])
def test_destinations_are_not_taken_for_directions(tmp_path, name):
    assert imported(export(tmp_path, ("France Paris", "United Kingdom Mobile", "Spain"), name)) == (0, [])
    (question,) = imported(export(tmp_path, ("France Paris", "UK DID"), name))[1]
    assert "UK DID: 6 calls" in question.reading
