"""Rows with a duration are not billed without a question if an unknown status sets them apart."""

import pytest

from ledgerd.file_checks.exports.export_file import ExportFile
from ledgerd.file_checks.verdict.choices import Choices
from tests.ledgerd.file_checks.exports.kit import row, write


def doubted(folder, name, values, seconds=(60, 60), **choices):
    rows = [row(serial, seconds=seconds[serial % 2], **{name: values[serial % 2]}) for serial in range(12)]
    with ExportFile(write(folder / "calls.csv", rows), Choices(timezone="UTC", **choices)) as file:
        return [(doubt.calls, doubt.seconds) for doubt in file.doubts() if doubt.subject == "outcomes"]


@pytest.mark.parametrize(
    ("name", "values", "calls"),
    [
        ("Status", ("OK", "KO"), 6),
        ("Call Result", ("A", "N"), 12),
        ("Disposition", ("ANSWERED", "VOICEMAIL"), 6),
        ("Record Type", ("STOP", "ATTEMPT"), 6),
    ],
)
def test_an_unknown_value_beside_another_is_a_doubt_unless_it_is_filtered_out(tmp_path, name, values, calls):
    assert doubted(tmp_path, name, values) == [(calls, 60 * calls)]
    assert doubted(tmp_path, name, values, where=(f"{name}={values[0]}",)) == []


@pytest.mark.parametrize(
    ("values", "seconds"), [(("A", "N"), (60, 0)), (("200", "BYE"), (60, 60)), (("Completed", "Answered"), (60, 60))]
)
def test_known_values_and_those_of_calls_without_a_duration_are_none(tmp_path, values, seconds):
    assert doubted(tmp_path, "Status", values, seconds) == []
