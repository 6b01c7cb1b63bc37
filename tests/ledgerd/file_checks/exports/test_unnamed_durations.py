"""A column is not billed as the duration only because of its values."""

import pytest

from ledgerd.file_checks.exports.export_file import ExportFile
from ledgerd.file_checks.exports.questions import open_questions
from ledgerd.file_checks.verdict.choices import Choices, add_options
from tests.ledgerd.file_checks.exports.kit import at, row, write

SECONDS = [20 + 37 * serial % 90 for serial in range(30)]
CHOICES = Choices(timezone="UTC", duration_unit="seconds")


def export(folder, cells_of):
    rows = [row(serial, seconds=None, **cells_of(serial, seconds)) for serial, seconds in enumerate(SECONDS)]
    return write(folder / "calls.csv", rows)


def read(path, choices=CHOICES):
    with ExportFile(path, choices) as file:
        return file.talk_seconds(), open_questions(path, file)


def test_padded_seconds_are_preferred_to_a_price_and_confirmed_once(tmp_path):
    path = export(tmp_path, lambda _, seconds: {"Durata Secondi": f"{seconds:07}", "Prezzo in euro": f"0,{seconds:06}"})
    seconds, (question,) = read(path)
    assert (seconds, "Durata Secondi (0000020, " in question.reading) == (sum(SECONDS), True)
    assert read(path, add_options(CHOICES, question.confirm)) == (sum(SECONDS), [])


@pytest.mark.parametrize("name", ["Kosztorys", "X9"])
def test_the_only_column_of_figures_is_a_question_whatever_it_has(tmp_path, name):
    (question,) = read(export(tmp_path, lambda _, seconds: {name: f"{seconds / 7:.4f}"}))[1]
    assert f"taken from {name} (2.8571, " in question.reading


def test_a_column_that_agrees_with_the_times_is_no_question(tmp_path):
    def cells_of(serial, seconds):
        start = {"Connect Time": None, "Start": at(97 * serial)}
        return start | {"End": at(97 * serial + 6 + serial % 5 + seconds), "X9": seconds}

    assert read(export(tmp_path, cells_of), Choices(timezone="UTC")) == (sum(SECONDS), [])
