"""A file whose transfer broke off does not pass for a whole one."""

import pytest

from ledgerd.file_checks.exports.export_file import ExportFile
from ledgerd.file_checks.verdict.choices import Choices
from tests.ledgerd.file_checks.exports.kit import row, write


@pytest.mark.parametrize(
    ("cut", "footer", "fault"),
    [
        pytest.param(25, "", "a row at which the file is cut off", id="within the number"),
        pytest.param(0, "", "", id="only the line end is missing"),
        pytest.param(0, "\n(20 rows)", "", id="a total"),
    ],
)
def test_the_last_row(tmp_path, cut, footer, fault):
    path = write(tmp_path / "calls.csv", [row(serial) for serial in range(20)])
    path.write_text(path.read_text()[: -1 - cut] + footer)
    with ExportFile(path, Choices(timezone="UTC")) as export:
        assert [each.fault for each in export.rows("imported")] == [""] * 19 + [fault]
