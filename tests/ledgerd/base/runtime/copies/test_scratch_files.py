"""Copies of killed processes are deleted, and those of running ones are not."""

import shutil

from ledgerd.base.runtime.copies.scratch_files import OWN_PREFIX, remove_abandoned, scratch_directory, scratch_stem


def test_only_abandoned_copies_are_deleted_wherever_they_were_made(tmp_path):
    own, other = tmp_path / "live/own", tmp_path / "live/other"
    for directory in (own, other):
        directory.mkdir(parents=True)
        (directory / "copy-of-rates.csv").touch()
    before = set(tmp_path.rglob("*"))
    with scratch_stem(own, OWN_PREFIX, elsewhere=[other]) as stem, scratch_directory(other) as restored:
        stem.with_suffix(".duckdb.wal").touch()
        (restored / "secret").touch()
        during = set(tmp_path.rglob("*"))
        remove_abandoned(own)
        assert set(tmp_path.rglob("*")) == during
        # A kill leaves the same files, without their locks.
        shutil.copytree(tmp_path / "live", tmp_path / "killed")
    assert set((tmp_path / "live").rglob("*")) < before
    shutil.rmtree(tmp_path / "live")
    (tmp_path / "killed").rename(tmp_path / "live")
    assert set(tmp_path.rglob("*")) == during
    assert remove_abandoned(own)
    assert set(tmp_path.rglob("*")) == before
