"""Places for archives: a folder, and a store of fsspec's that can be made to fail."""

import builtins
import errno
import os
import threading
import time
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

import fsspec
import pytest

from ledger.errors import ConfigError, StoreDamaged, StoreError
from ledgerd.audit.archive import storage
from ledgerd.audit.archive.storage import ArchiveStorage, open_storage
from tests.kits.waiting import wait_until


@pytest.fixture(params=["folder", "memory"])
def place(request: pytest.FixtureRequest, tmp_path: Path) -> ArchiveStorage:
    if request.param == "folder":
        return open_storage(str(tmp_path / "archive"))
    return open_storage(f"memory://{tmp_path.name}/archive")


def put(place: ArchiveStorage, name: str, data: bytes, work: Path) -> Path:
    draft = place.draft_path(name, work)
    draft.write_bytes(data)
    place.put(draft, name)
    return draft


def test_stored_file_is_listed_readable_and_replaceable(place: ArchiveStorage, tmp_path: Path) -> None:
    assert (place.names(), place.exists("a.archive")) == ([], False)
    draft = put(place, "a.archive", b"12345", tmp_path)
    assert (place.names(), place.exists("a.archive"), draft.exists()) == (["a.archive"], True, False)
    with place.open_file("a.archive") as file:
        file.seek(-3, 2)
        assert file.read(10) == b"345"
    put(place, "a.archive", b"other", tmp_path)
    with place.open_file("a.archive") as file:
        assert file.read(10) == b"other"


def test_missing_object_is_reported(place: ArchiveStorage) -> None:
    with pytest.raises(StoreError, match="not found"), place.open_file("a.archive"):
        pass


def test_corrupted_upload_is_detected(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    place = open_storage(f"memory://{tmp_path.name}")
    kind: Any = fsspec.get_filesystem_class("memory")
    monkeypatch.setattr(kind, "put_file", lambda self, source, target, **_: self.pipe_file(target, b"half"))
    with pytest.raises(StoreDamaged, match="differs from the data written"):
        put(place, "a.archive", b"whole", tmp_path)


def test_unreachable_store_is_reported_in_one_sentence(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    place = open_storage(f"memory://{tmp_path.name}")

    def refuse(*_args: object, **_options: object) -> None:
        raise TimeoutError("no answer\nfrom the store")

    monkeypatch.setattr(fsspec.get_filesystem_class("memory"), "put_file", refuse)
    with pytest.raises(StoreError, match="rejected the request: no answer"):
        put(place, "a.archive", b"whole", tmp_path)
    assert not place.exists("a.archive")


def test_object_store_upload_is_one_put_and_creates_no_bucket(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The user may write and read, but not delete."""
    kind: Any = fsspec.get_filesystem_class("memory")
    buckets, uploads = {f"/{tmp_path.name}"}, []

    def put_file(self: Any, source: str, target: str) -> None:
        if target.rpartition("/")[0] not in buckets:
            raise FileNotFoundError("The specified bucket does not exist")
        uploads.append(target)
        self.pipe_file(target, Path(source).read_bytes())

    monkeypatch.setattr(kind, "protocol", ("s3", "s3a"))
    monkeypatch.setattr(kind, "put_file", put_file)
    for refused in ("makedirs", "mkdir", "mv", "rm", "rm_file"):
        monkeypatch.setattr(kind, refused, None)
    put(open_storage(f"memory://{tmp_path.name}"), "a.archive", b"12345", tmp_path)
    assert uploads == [f"/{tmp_path.name}/a.archive"]
    with pytest.raises(StoreError, match="bucket or container mistyped does not exist"):
        put(open_storage("memory://mistyped"), "a.archive", b"12345", tmp_path)


def test_unresponsive_store_is_reported_and_retried_later(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    place, asked, over = open_storage(f"memory://{tmp_path.name}"), [], threading.Event()

    def hang(_self: object, path: str) -> bool:
        asked.append(path)
        over.wait(60)
        return True

    monkeypatch.setattr(storage, "TIMEOUT_S", 0.01)
    with monkeypatch.context() as patch:
        patch.setattr(fsspec.get_filesystem_class("memory"), "exists", hang)
        for _ in range(2):
            with pytest.raises(StoreError, match="the storage service is not responding"):
                place.exists("a.archive")
        wait_until("the request's thread reaches the store", lambda: asked)
    over.set()
    assert len(asked) == 1
    monkeypatch.setattr(storage, "TIMEOUT_S", 60)
    monkeypatch.setattr(storage, "time", SimpleNamespace(monotonic=lambda: time.monotonic() + storage.RETRY_PAUSE_S))
    assert not place.exists("a.archive")


def test_a_file_that_another_node_added_is_seen(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Many stores go by what they listed before, and a list may lack what is new."""
    place, listed = open_storage(f"memory://{tmp_path.name}"), {"a.archive": False}
    kind: Any = fsspec.get_filesystem_class("memory")
    monkeypatch.setattr(kind, "exists", lambda _self, path: listed.get(path.rpartition("/")[2], True))
    monkeypatch.setattr(kind, "invalidate_cache", lambda _self, _path=None: listed.clear())
    assert place.exists("a.archive")


def test_nodes_sharing_a_folder_use_separate_draft_files(tmp_path: Path) -> None:
    place = open_storage(str(tmp_path / "archive"))
    first, second = (place.draft_path("a.archive", tmp_path) for _ in range(2))
    first.write_bytes(b"whole")
    second.write_bytes(b"half")
    place.put(first, "a.archive")
    with place.open_file("a.archive") as file:
        assert file.read(10) == b"whole"
    assert (place.names(), second.exists()) == (["a.archive"], True)
    os.utime(second, (0, 0))
    place.draft_path("b.archive", tmp_path)
    assert not second.exists()


def test_directory_on_a_failing_disk_is_reported(tmp_path: Path) -> None:
    """Whoever archives tries again then; another kind of error would end that for good."""

    def fail(*_: object) -> None:
        raise OSError(errno.EIO, "Input/output error")

    place = open_storage(str(tmp_path))
    put(place, "a.archive", b"12345", tmp_path)
    with pytest.raises(StoreError, match="disk write failed"), place.open_file("a.archive"):
        fail()
    with patch.object(Path, "stat", fail), pytest.raises(StoreError, match="disk write failed"):
        place.exists("a.archive")


def test_unusable_storage_location_is_rejected_on_opening(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "file").write_text("")
    with pytest.raises(ConfigError, match="not a directory"):
        open_storage(str(tmp_path / "file"))
    with pytest.raises(ConfigError, match="unsupported storage URL"):
        open_storage("nowhere://bucket")
    real = builtins.__import__

    def without_fsspec(name: str, *rest: Any) -> Any:
        if name == "fsspec":
            raise ImportError(name)
        return real(name, *rest)

    monkeypatch.setattr(builtins, "__import__", without_fsspec)
    with pytest.raises(ConfigError, match="requires fsspec"):
        open_storage("s3://bucket")
