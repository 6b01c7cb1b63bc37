"""Finds the files in watched directories whose calls have not all been stored.

Source: docs/connect/import.md, "Files that were not read".
"""

import os
import re
import zlib
from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from fnmatch import fnmatchcase
from functools import lru_cache
from hashlib import file_digest
from itertools import islice
from pathlib import Path
from typing import Final, Literal, NamedTuple

from ledger.storage.durable_files import is_present, is_regular_file
from ledger.util.time_units import HOUR_MS, MINUTE_MS
from ledgerd.agent.sources.watched_files import (
    DONE,
    FAILED,
    REASON_SUFFIX,
    SOME_INVALID,
    FolderSettings,
    FollowedFileSettings,
)
from ledgerd.cdr.files.document_reader import GZIP_MAGIC

STREAMED_BYTES_MAX: Final = 64 * 1024
STREAMED_MS: Final = 30_000
"""A small file that has been complete for less than this is taken for that of a call which has just ended."""
STUCK_MS: Final = 10 * MINUTE_MS
ABANDONED_MS: Final = HOUR_MS
"""A file with a temporary name that has not changed for so long is no longer being written."""
SUBDIRECTORIES_MAX: Final = 400
DONE_FILES_MAX: Final = 50_000
USUAL_EMPTY_FILES: Final = 5
"""A switch with so many empty files writes one whenever it has had no calls."""
_CACHED_DIRECTORIES: Final = 64
SAMPLE_BYTES: Final = 64 * 1024
ROW_BYTES: Final = 150
"""Assumed for a file whose lines cannot be counted."""
_CACHED_FILES: Final = 16_384
_PACKED: Final = re.compile(r"(\.(gz|gzip|zip|bz2|xz|zst|lz4|7z|tar|tgz|[0-9]+)|-[0-9]{8,14})+\Z")
_TEMPORARY: Final = re.compile(r"\.(part|partial|filepart|tmp|temp|crdownload)\Z")
_CALL_FILE_SUFFIXES: Final = (".csv", ".tsv", ".xls", ".xlsx", ".ods", ".cdr")
_ARCHIVE_SUFFIXES: Final = (".zip", ".7z", ".tar", ".tgz", ".tar.gz")

Problem = Literal["waiting", "stuck", "failed", "unmatched", "empty"]


class UnreadFile(NamedTuple):
    """A file that may have calls which the service lacks."""

    watch: str
    problem: Problem
    path: str
    size: int
    modified_ms: int
    """Its calls began before this."""


def find_unread_files(watches: Sequence[FolderSettings | FollowedFileSettings], now_ms: int) -> list[UnreadFile]:
    """Return the unread files of all watched directories. Blocks. A watch itself reports a directory that fails."""
    by_directory: dict[Path, list[FolderSettings]] = {}
    for watch in watches:
        if isinstance(watch, FolderSettings):
            by_directory.setdefault(watch.directory.resolve(), []).append(watch)
    followed = [
        watch.file.parent.resolve() / watch.file.name for watch in watches if not isinstance(watch, FolderSettings)
    ]
    unread = list[UnreadFile]()
    for directory, own in by_directory.items():
        # In this order, because a file may move to ``failed`` meanwhile.
        files = [*_in_directory(directory, own, by_directory.keys(), now_ms), *_failed(directory / FAILED, own)]
        unread += [file for file in files if file.size and not file.path.startswith(tuple(map(str, followed)))]
        with suppress(OSError):
            exports = tuple(watch for watch in own if watch.profile is not None)
            unread += (
                _empty_exports(directory / DONE, exports, (directory / DONE).stat().st_mtime_ns) if exports else ()
            )
    return unread


def _in_directory(
    directory: Path, watches: Sequence[FolderSettings], watched: Collection[Path], now_ms: int
) -> Iterator[UnreadFile]:
    for folder, subdirectories, names in islice(os.walk(directory), SUBDIRECTORIES_MAX):
        is_top = folder == str(directory)
        subdirectories[:] = [
            name
            for name in sorted(subdirectories, reverse=True)
            if not (name.startswith(".") or name in {DONE, FAILED} or Path(folder, name) in watched)
        ]
        for path in (Path(folder, name) for name in names if not name.startswith(".")):
            with suppress(OSError):
                reader = _watch_of(path.name, watches) if is_top and not path.is_symlink() else None
                status = path.stat()
                age_ms = now_ms - status.st_ctime_ns // 1_000_000
                if reader is not None:
                    problem = _problem_of_waiting(path, status.st_size, age_ms - 1000 * reader.settle_s)
                    yield from [_describe(reader, problem, path, status)] if problem else ()
                elif (watch := _watch_for_unmatched(path.name, watches, age_ms)) is not None:
                    yield _describe(watch, "unmatched", path, status)


def _problem_of_waiting(path: Path, size: int, complete_ms: int) -> Problem | None:
    """Return what it means that a watch has not moved a file away yet. One that is still growing is no problem."""
    if complete_ms >= STUCK_MS or not os.access(path, os.R_OK):
        return "stuck" if is_present(path) else None
    return "waiting" if complete_ms >= (STREAMED_MS if size <= STREAMED_BYTES_MAX else 0) else None


def _watch_of(name: str, watches: Sequence[FolderSettings]) -> FolderSettings | None:
    return next((watch for watch in watches if fnmatchcase(name, watch.pattern)), None)


def _watch_for_unmatched(name: str, watches: Sequence[FolderSettings], age_ms: int) -> FolderSettings | None:
    """Return the watch for which a file that is not read looks like a call file."""
    name = _TEMPORARY.sub("", name.lower()) if age_ms >= ABANDONED_MS else name.lower()
    if _TEMPORARY.search(name) or name.endswith(REASON_SUFFIX):
        return None
    unpacked = _PACKED.sub("", name)
    for watch in watches:
        if fnmatchcase(name, watch.pattern.lower()) or fnmatchcase(unpacked, _PACKED.sub("", watch.pattern.lower())):
            return watch
    return watches[0] if unpacked.endswith(_CALL_FILE_SUFFIXES) or name.endswith(_ARCHIVE_SUFFIXES) else None


def _failed(directory: Path, watches: Sequence[FolderSettings]) -> Iterator[UnreadFile]:
    for path in sorted(directory.glob("[!.]*")):
        with suppress(OSError):
            if path.suffix != REASON_SUFFIX and is_regular_file(path):
                status = path.stat()
                if not has_only_dead_letters(path, status.st_ctime_ns):
                    watch = _watch_of(path.name, watches) or _watch_of(path.stem, watches) or watches[0]
                    yield _describe(watch, "failed", path, status)


@lru_cache(_CACHED_DIRECTORIES)
def _empty_exports(directory: Path, watches: tuple[FolderSettings, ...], _version: int) -> list[UnreadFile]:
    """Return the exports without a single byte that a watch has read, unless its switch often writes such files."""
    empty = list[UnreadFile]()
    with os.scandir(directory) as entries:
        for entry in islice(entries, DONE_FILES_MAX):
            watch = _watch_of(entry.name, watches) or _watch_of(Path(entry.name).stem, watches)
            if watch is not None and not (status := entry.stat()).st_size:
                empty.append(_describe(watch, "empty", Path(entry.path), status))
    return empty if len(empty) < USUAL_EMPTY_FILES else []


@lru_cache(_CACHED_FILES)
def has_only_dead_letters(path: Path, _version: int) -> bool:
    """Return whether a failed file was read to its end. Its invalid rows stop a closing by themselves."""
    with suppress(OSError), path.with_name(path.name + REASON_SUFFIX).open("rb") as reasons:
        return SOME_INVALID.encode() in reasons.readline()
    return False


def _describe(watch: FolderSettings, problem: Problem, path: Path, status: os.stat_result) -> UnreadFile:
    return UnreadFile(watch.name, problem, str(path), status.st_size, status.st_mtime_ns // 1_000_000)


def name_of_input(file: UnreadFile) -> bytes:
    """Return the name by which a person's decision about a file is stored."""
    return ascii((file.path, file.size, file.modified_ms)).encode()


@lru_cache(_CACHED_FILES)
def estimate_rows(file: UnreadFile) -> int:
    """Return about how many rows a file has, by its first lines. Blocks."""
    rows = file.size // ROW_BYTES
    with suppress(OSError, zlib.error), Path(file.path).open("rb") as stream:
        begin = text = stream.read(SAMPLE_BYTES)
        if begin.startswith(GZIP_MAGIC):
            text = zlib.decompressobj(wbits=31).decompress(begin, 50 * SAMPLE_BYTES)
        if text and b"\0" not in text:
            rows = text.count(b"\n") * file.size // len(begin) - 1
    return max(rows, 1)


@lru_cache(_CACHED_FILES)
def digest_of(file: UnreadFile) -> bytes:
    """Return a file's SHA-256; empty if it cannot be read. Blocks."""
    with suppress(OSError), Path(file.path).open("rb") as stream:
        return file_digest(stream, "sha256").digest()
    return b""
