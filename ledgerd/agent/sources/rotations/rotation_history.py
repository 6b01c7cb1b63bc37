"""Remembers which rotations of a followed file have been read, and finds the next one.

Rotations are recognised by their beginnings. Names shift, inodes are reused, and compression may change a file's time.
The history has its own file, beside the position.

Source: docs/operate/sources.md, "Rotation".
"""

import zlib
from collections.abc import Sequence
from contextlib import closing, suppress
from functools import cache
from pathlib import Path
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from ledgerd.agent.sources.position_file import PositionFile
from ledgerd.agent.sources.rotations.rotated_files import (
    HEAD_BYTES,
    Rotation,
    describe_missing_rotation,
    list_rotations,
    open_rotation,
)

FINISHED_MAX: Final = 100
"""The most files that are remembered. Older ones are recognised by their time."""


class FinishedFile(msgspec.Struct, frozen=True, array_like=True):
    """A file that was read to its end after its rotation."""

    head_bytes: int
    head_check: int
    """CRC-32 of its first ``head_bytes``."""
    size: int
    modified_ns: int


class _History(msgspec.Struct, frozen=True):
    file: str
    oldest_ns: int
    """Rotations that were last changed before this are not read."""
    newest_ns: int
    """The time of the newest rotation that was read or passed."""
    finished: tuple[FinishedFile, ...] = ()
    has_old_rotation: bool = False
    """A rotation that needs no reading was in the directory at the last look."""


class Backlog(NamedTuple):
    """What the rotations still hold."""

    rotation: Rotation | None
    """The oldest one with unread text; None if there is none."""
    offset: int
    """Where that text begins."""
    unreadable: list[Rotation]
    """The new ones that cannot be decompressed."""
    has_old_rotation: bool
    first: Rotation | None
    """The oldest one in the directory, with or without text."""
    missing: str
    """Describes the gap in the numbers just before ``rotation``; empty if there is none."""
    empty: list[Rotation]
    """Those without text, unless there is unread text."""


class RotationHistory:
    """That of one followed file. Methods block, and raise RotationMoved or OSError.

    Attributes:
        is_begun: it is decided which rotations are too old to be read.
    """

    def __init__(self, path: Path, followed: Path) -> None:
        self._file = PositionFile(path, _History)
        self._followed = followed
        self.is_begun = False
        self._history = _History(str(followed), 0, 0)
        self._heads: dict[Rotation, bytes | None] = {}

    @property
    def had_old_rotation(self) -> bool:
        """Whether the directory had a rotation that needs no reading when it was last found to have no others."""
        return self._history.has_old_rotation

    def load(self) -> bool:
        """Read the history; return whether this file has one."""
        saved = self._file.read()
        if saved is None or saved.file != str(self._followed):
            return False
        self._history = saved
        self.is_begun = True
        return True

    def begin(self, oldest_ns: int, passed: Sequence[Rotation] = ()) -> None:
        """Start a history in which neither rotations from before ``oldest_ns`` nor the ``passed`` ones are read."""
        finished = []
        for rotation in passed:
            with suppress(PermissionError):
                if rotation.modified_ns >= oldest_ns and (head := self._read_head(rotation)):
                    size = len(head) if rotation.is_packed else rotation.size
                    finished.append(FinishedFile(len(head), zlib.crc32(head), size, rotation.modified_ns))
        self._save(_History(str(self._followed), oldest_ns, oldest_ns, tuple(finished), bool(passed)))

    def is_new(self, rotation: Rotation) -> bool:
        """Return whether a rotation was changed after all those that were read or passed."""
        return self.is_begun and rotation.has_usual_name and rotation.modified_ns > self._history.newest_ns

    def is_finished(self, head_bytes: int, head_check: int, size: int) -> bool:
        """Return whether a file was read to its end, at ``size``, after its rotation."""
        wanted = head_bytes, head_check, size
        return any((file.head_bytes, file.head_check, file.size) == wanted for file in self._history.finished)

    def finish(self, head: bytes, size: int, modified_ns: int) -> None:
        """Note that a rotated file was read to its end."""
        history = self._history
        if not head or self.is_finished(len(head), zlib.crc32(head), size):
            return
        finished = (*history.finished, FinishedFile(len(head), zlib.crc32(head), size, modified_ns))
        oldest_ns = max([history.oldest_ns, *(file.modified_ns + 1 for file in finished[:-FINISHED_MAX])])
        newest_ns = max(history.newest_ns, modified_ns)
        # The file is now an old rotation itself, even if it was deleted while it was open.
        self._save(_History(history.file, oldest_ns, newest_ns, finished[-FINISHED_MAX:], has_old_rotation=True))

    def find_backlog(self) -> Backlog:
        """Return the next rotation to read."""
        history = self._history
        rotations = [rotation for rotation in list_rotations(self._followed) if rotation.has_usual_name]
        self._heads = {rotation: self._heads[rotation] for rotation in rotations if rotation in self._heads}
        unread: list[tuple[Rotation, int]] = []
        unreadable = []
        empty = []
        has_old_rotation = False
        for rotation in rotations:
            is_old = not self.is_new(rotation)
            if rotation.modified_ns < history.oldest_ns:
                has_old_rotation = True
                continue
            try:
                head = self._read_head(rotation)
            except PermissionError:
                if not is_old:
                    raise
                head = None
            if head is None and not is_old:
                unreadable.append(rotation)
            elif not head:
                has_old_rotation |= is_old
                empty.append(rotation)
            else:
                offset = self._count_read(head)
                has_old_rotation |= offset > 0
                # The length of a long compressed text is unknown, but it has stopped growing.
                if offset < (len(head) if rotation.is_packed else rotation.size):
                    unread.append((rotation, offset))
        oldest, offset = unread[0] if unread else (None, 0)
        # Leftovers from before the first start may have any number.
        since_start = [rotation for rotation in rotations if rotation.modified_ns > history.oldest_ns]
        return Backlog(
            rotation=oldest,
            offset=offset,
            unreadable=unreadable,
            has_old_rotation=has_old_rotation,
            first=rotations[0] if rotations else None,
            missing="" if oldest is None or offset else describe_missing_rotation(oldest, since_start),
            empty=[] if unread else empty,
        )

    def note_look(self, backlog: Backlog) -> None:
        """Pass the unreadable and the empty rotations of a backlog, once its losses are recorded."""
        passed = [*backlog.unreadable, *backlog.empty]
        newest_ns = max([self._history.newest_ns, *(rotation.modified_ns for rotation in passed)])
        has_old_rotation = backlog.has_old_rotation or bool(backlog.empty)
        history = replace(self._history, newest_ns=newest_ns, has_old_rotation=has_old_rotation)
        if history != self._history:
            self._save(history)

    def _count_read(self, head: bytes) -> int:
        """Return how much was read of the file with this beginning. It may have grown since."""
        check = cache(lambda count: zlib.crc32(head[:count]))
        sizes = [0]
        for file in self._history.finished:
            # A part of a row may well be how another file begins.
            is_distinctive = file.head_bytes in {len(head), HEAD_BYTES} or b"\n" in head[: file.head_bytes]
            if is_distinctive and file.head_bytes <= len(head) and check(file.head_bytes) == file.head_check:
                sizes.append(file.size)
        return max(sizes)

    def _read_head(self, rotation: Rotation) -> bytes | None:
        """Return the beginning of a rotation; None if it cannot be decompressed."""
        if rotation not in self._heads:
            with closing(open_rotation(rotation)) as file:
                head = file.read_head()
                self._heads[rotation] = None if file.is_damaged and not head else head
        return self._heads[rotation]

    def _save(self, history: _History) -> None:
        self._file.write(history)
        self._history = history
        self.is_begun = True
