"""Names that show what a column of durations or charges contains."""

import pytest

from ledgerd.file_checks.exports.export_file import ExportFile
from ledgerd.file_checks.exports.stated_columns import sampler_for
from ledgerd.file_checks.verdict.choices import Choices
from tests.ledgerd.file_checks.exports.kit import at, calls_of, row, write


def test_connected_time_may_be_a_duration(tmp_path):
    rows = [
        {
            "Time": at(400 * n),
            "DNIS": f"+44207946{n:04}",
            "Total Time": f"00:01:{n + 19}",
            "Connected Time": f"00:01:1{n}",
        }
        for n in range(8)
    ]
    calls = calls_of(write(tmp_path / "calls.csv", rows))
    assert [call.end_ms - call.answer_ms for call in calls] == [1000 * (70 + n) for n in range(8)]


@pytest.mark.parametrize(("name", "cell"), [("cost_micros", "250000"), ("Cost (cents)", "25"), ("Cost", "0.25")])
def test_a_charge_is_read_in_the_unit_of_its_name(tmp_path, name, cell):
    path = write(tmp_path / "calls.csv", [row(n, **{name: cell}) for n in range(4)])
    calls = calls_of(path)
    with ExportFile(path, Choices(timezone="UTC")) as export:
        sampler = sampler_for(export.file, 4, 4)
        sampler.add(calls[0])
    assert float(sampler.sample.rows[0].amounts["supplier_charge"]) == 0.25
