"""Remembers the unread files in ``failed/``, so that deleting one does not end the question about its calls.

Source: docs/connect/import.md, "Files that were not read".
"""

from __future__ import annotations

import os
import re
from collections import defaultdict
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from ledger.errors import StoreError
from ledgerd.agent.intake.watched_files import DONE, FAILED
from ledgerd.agent.routing.sources.file_log import FailedFile, FileLog, without_numbers
from ledgerd.carrier_service.intake.import_progress import DIGEST_BYTES
from ledgerd.carrier_service.intake.unread_files import UnreadFile, digest_of, estimate_rows, name_of_input

_NUMBER_SUFFIX: Final = re.compile(r"\.[0-9]{1,5}\Z")
"""A watch adds it to a name that is taken."""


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
