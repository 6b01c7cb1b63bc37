"""An export without a byte is reported, unless its switch writes such files whenever it is idle."""

from pathlib import Path

import pytest

from ledgerd.agent.sources.watched_files import FolderSettings
from ledgerd.carrier.backoffice.imports.checks.unread_files import find_unread_files


@pytest.mark.parametrize(("empty", "profile", "reported"), [(1, "a.toml", 1), (5, "a.toml", 0), (1, None, 0)])
def test_empty_files(tmp_path, empty, profile, reported):
    (done := tmp_path / "done").mkdir()
    (done / "full.csv").write_text("Called,Billsec\n")
    for number in range(empty):
        (done / f"{number}.csv").touch()
    watch = FolderSettings("switch", "", tmp_path, "*.csv", profile=profile and Path(profile))
    assert [file.problem for file in find_unread_files([watch], 0)] == ["empty"] * reported
