"""A file in a watched directory counts as unread if it may have calls that the watch has not stored."""

import time

import pytest

from ledgerd.agent.intake.watched_files import FolderSettings
from ledgerd.carrier_service.intake.unread_files import find_unread_files


@pytest.mark.parametrize(
    ("name", "age_s", "problems"),
    [
        ("calls.csv", 0, []),
        ("calls.csv", 120, ["waiting"]),
        ("calls.csv", 900, ["stuck"]),
        *((name, 0, ["unmatched"]) for name in ("a.csv.gz", "A.CSV", "a.csv.1", "a.xlsx", "a.zip", "2027/a.csv")),
        ("calls.csv.part", 60, []),
        ("calls.csv.part", 7_200, ["unmatched"]),
        ("failed/calls.csv", 0, ["failed"]),
        *((name, 7_200, []) for name in ("README.txt", ".calls.csv", "done/calls.csv")),
    ],
)
def test_problems(tmp_path, name, age_s, problems):
    (tmp_path / name).parent.mkdir(exist_ok=True)
    (tmp_path / name).write_text("a,b\n1,2\n")
    watches = [FolderSettings("switch", "kamailio", tmp_path, "*.csv")]
    assert [file.problem for file in find_unread_files(watches, int(1000 * (time.time() + age_s)))] == problems
