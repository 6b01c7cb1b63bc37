"""A table's lost progress is told apart from a first run, which may skip the existing rows."""

import os

import pytest

from ledgerd.agent.sources.table_progress import ReadPosition, open_progress


@pytest.mark.parametrize("kept", [None, 0, 0.5, 1])
def test_a_damaged_progress_file_is_replaced_and_reported(tmp_path, kept):
    path = tmp_path / "watch" / "db.cdr.sqlite"
    progress, is_lost = open_progress(path, "cdr")
    assert (progress.is_new, is_lost) == (True, False)
    progress.begin_at_key("7", ReadPosition(1, "7", b""))
    progress.close()
    if kept is None:
        path.unlink()
    else:
        os.truncate(path, int(kept * path.stat().st_size))
    progress, is_lost = open_progress(path, "cdr")
    progress.close()
    assert (progress.is_new, is_lost) == (kept != 1, kept != 1)
