"""A file that leaves failed/ is still missing, unless it was read or a person has decided."""

from contextlib import closing

import pytest

from ledgerd.agent.sources.watched_files import FolderSettings
from ledgerd.carrier.backoffice.imports.checks.removed_files import find_removed_files, note_moved_files
from ledgerd.carrier.backoffice.imports.checks.unread_files import find_unread_files, name_of_input
from ledgerd.carrier.mediation.routed_calls.router_tables import create_tables
from ledgerd.carrier.mediation.sources.file_log import FileLog
from ledgerd.cdr.files.file_summary import MovedFile
from ledgerd.records.vault.vault import Vault

NAME = "442079460123.csv"


@pytest.fixture
def log(tmp_path):
    with closing(Vault(tmp_path / "vault", bytes(32))) as vault:
        create_tables(vault)
        yield FileLog(vault)


@pytest.fixture
def failed(tmp_path, log):
    """A failed file that the service has listed."""
    for folder in ("done", "failed"):
        (tmp_path / "cdr" / folder).mkdir(parents=True)
    (path := tmp_path / "cdr" / "failed" / NAME).write_text("header\none\ntwo\n")
    assert find_removed(log, path) == []
    return path


def list_failed(path):
    unread = find_unread_files([FolderSettings("switch", "", path.parents[1])], 0)
    return [file for file in unread if file.problem == "failed"]


def find_removed(log, path, imported=()):
    return find_removed_files(log, list_failed(path), {"switch": path.parents[1]}, imported)


def test_a_deleted_file_is_missing_until_it_is_imported(log, failed):
    failed.unlink()
    (file,) = find_removed(log, failed)
    assert (file.name, file.rows) == ("************.csv", 2)
    assert find_removed(log, failed, {(file.size, file.digest)}) == log.failed_files() == []


@pytest.mark.parametrize("place", [NAME, f"done/{NAME}"])
def test_a_corrected_file_is_not_missing(log, failed, place):
    failed.unlink()
    (failed.parents[1] / place).write_text("corrected")
    assert find_removed(log, failed) == log.failed_files() == []


@pytest.mark.parametrize("is_moved_back", [False, True])
def test_other_files_with_the_same_name_do_not_replace_it(log, failed, is_moved_back):
    done = failed.parents[1] / "done"
    for name in (NAME, f"{NAME}.1"):
        (done / name).write_text("another day")
    failed.rename(done / f"{NAME}.2" if is_moved_back else done.parents[1] / NAME)
    assert len(find_removed(log, failed)) == (0 if is_moved_back else 1)


def test_a_dismissed_file_can_be_deleted(log, failed):
    log.ignore(map(name_of_input, list_failed(failed)))
    failed.unlink()
    assert find_removed(log, failed) == []


@pytest.mark.parametrize("is_corrected", [False, True])
def test_a_file_that_was_read_again_is_not_missing_after_done_was_emptied(log, failed, is_corrected):
    (listed,), directory = list_failed(failed), failed.parents[1]
    done = failed.rename(directory / "done" / NAME)
    if is_corrected:
        done.write_text("corrected")
    else:
        done.unlink()
    moved = MovedFile(NAME, len("corrected") if is_corrected else listed.size, listed.modified_ms, None)
    note_moved_files(log, "switch", directory, [moved])
    done.unlink(missing_ok=True)
    assert find_removed(log, failed) == []
