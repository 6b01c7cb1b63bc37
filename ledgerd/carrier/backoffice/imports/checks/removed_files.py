"""Remembers the unread files in ``failed/``, so that deleting one does not end the question about its calls.

Source: docs/connect/import.md, "Files that were not read".
"""

import os
import re
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from ledger.errors import StoreError
from ledgerd.agent.sources.watched_files import DONE, FAILED
from ledgerd.carrier.backoffice.imports.checks.unread_files import (
    UnreadFile,
    digest_of,
    estimate_rows,
    has_only_dead_letters,
    name_of_input,
)
from ledgerd.carrier.mediation.sources.file_log import DIGEST_BYTES, FailedFile, FileLog, without_numbers
from ledgerd.cdr.files.file_summary import MovedFile

_NUMBER_SUFFIX: Final = re.compile(r"\.[0-9]{1,5}\Z")
"""A watch adds it to a name that is taken."""


def note_moved_files(log: FileLog, watch: str, directory: Path, files: Sequence[MovedFile]) -> None:
    """Remember the files that a watch could not read, and forget those that it has now read. Blocks.

    Raises:
        StoreError: the log cannot be read or written.
    """
    known = {file.key: file for file in log.failed_files()}
    directory = directory.resolve()
    new = list[FailedFile]()
    read = set[bytes]()
    for file in files:
        with suppress(OSError):
            path = file.failed_path and directory / FAILED / file.failed_path.name
            if path and not has_only_dead_letters(path, path.stat().st_ctime_ns):
                unread = UnreadFile(watch, "failed", str(path), file.size, file.modified_ms)
                key = log.short_hash(name := name_of_input(unread))
                if file.size and key not in known and not log.is_ignored(name):
                    new.append(_describe(key, unread, log.short_hash))
            elif known:
                read.update(_read_again(file, known.values(), directory, log.short_hash))
    if new or read:
        log.save_failed_files(new, forgotten=read)


def _read_again(
    file: MovedFile, failed: Iterable[FailedFile], directory: Path, short_hash: Callable[[bytes], bytes]
) -> Iterator[bytes]:
    """Yield the keys of the failed files that a file replaces. It may have been deleted, or be deleted soon."""
    name_hash = short_hash(_plain_name(file.name))
    for namesake in (each for each in failed if each.name_hash == name_hash):
        if (namesake.size, namesake.modified_ms) == (file.size, file.modified_ms):
            yield namesake.key
        elif file.failed_path is None and not _is_in_failed(namesake, directory):
            yield from _moved_back([namesake], directory, short_hash)


def _is_in_failed(file: FailedFile, directory: Path) -> bool:
    return any(path.lstat().st_ctime_ns == file.failed_ns for path in (directory / FAILED).iterdir())


def find_removed_files(
    log: FileLog, failed: Sequence[UnreadFile], directories: Mapping[str, Path], imported: Collection[tuple[int, bytes]]
) -> list[FailedFile]:
    """Remember the files that are in ``failed/``, and return those that have left it unread. Blocks.

    Args:
        log: where they are remembered.
        failed: the files that are there now.
        directories: the directory of each watch.
        imported: the sizes and digests of the files that were imported.

    Raises:
        StoreError: the log cannot be read.
    """
    known = {file.key: file for file in log.failed_files()}
    present = {log.short_hash(name_of_input(file)): file for file in failed}
    gone = [file for key, file in known.items() if key not in present]
    read = {file.key for file in gone if (file.size, file.digest) in imported}
    for watch, directory in directories.items():
        if own := [file for file in gone if file.watch == watch]:
            read.update(_moved_back(own, directory, log.short_hash))
    new = list[FailedFile]()
    for key in present.keys() - known.keys():
        with suppress(OSError):
            new.append(_describe(key, present[key], log.short_hash))
    if new or read:
        # The questions are also needed while the disk is full.
        with suppress(StoreError):
            log.save_failed_files(new, forgotten=read)
    return [file for file in gone if file.key not in read]


def _plain_name(name: str) -> bytes:
    return os.fsencode(_NUMBER_SUFFIX.sub("", name))


def _describe(key: bytes, file: UnreadFile, short_hash: Callable[[bytes], bytes]) -> FailedFile:
    path = Path(file.path)
    return FailedFile(
        key=key,
        watch=file.watch,
        name=without_numbers(path.name.encode(errors="replace").decode()),
        name_hash=short_hash(_plain_name(path.name)),
        size=file.size,
        digest=digest_of(file)[:DIGEST_BYTES],
        rows=estimate_rows(file),
        modified_ms=file.modified_ms,
        failed_ns=path.stat().st_ctime_ns,
    )


def _moved_back(files: Sequence[FailedFile], directory: Path, short_hash: Callable[[bytes], bytes]) -> Iterator[bytes]:
    """Yield the keys of the files that the watch has been given again under their names."""
    namesakes: dict[bytes, list[os.stat_result]] = defaultdict(list)
    wanted = {file.name_hash for file in files}
    # In this order, because the watch may move a file meanwhile.
    for folder in (directory, directory / DONE, directory / FAILED):
        with suppress(OSError), os.scandir(folder) as entries:
            for entry in entries:
                if (name_hash := short_hash(_plain_name(entry.name))) in wanted:
                    with suppress(OSError):
                        namesakes[name_hash].append(entry.stat())
    for file in files:
        statuses = namesakes[file.name_hash]
        is_unchanged = any((s.st_size, s.st_mtime_ns // 1_000_000) == (file.size, file.modified_ms) for s in statuses)
        # If a switch uses one name for all its files, the next one is not a corrected copy.
        is_corrected = len(statuses) == 1 and statuses[0].st_ctime_ns >= file.failed_ns
        if is_unchanged or is_corrected:
            yield file.key
