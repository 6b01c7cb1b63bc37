"""Erases a person from the files that the agent keeps in ``done/`` and ``failed/``, and searches all others it watches.

Source: docs/operate/privacy.md, "Erase personal data".
"""

import codecs
import gzip
import io
import os
import re
import sqlite3
import stat
import zipfile
import zlib
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, contextmanager, nullcontext
from dataclasses import dataclass, field
from fnmatch import fnmatchcase
from pathlib import Path
from typing import IO, Any, Final, cast

from ledger.storage.durable_files import is_present, is_regular_file, replacing_file, sync_directory
from ledgerd.agent.sources.erasure.proxy_dialogs import link_to_dialogs, read_dialog_values
from ledgerd.agent.sources.rotations.rotated_files import RotationMoved, list_rotations, open_rotation
from ledgerd.agent.sources.watched_files import DONE, FAILED, FolderSettings, parse_file_watch_settings
from ledgerd.cdr.mentions import MentionFinder

REDACTED: Final = "redacted"
"""The subdirectory of ``done/`` for changed files. In ``done/`` itself, the next start would take them for unread."""
IN_DIALOGS: Final = (
    "has the data of a current or recent call. Erase again when the proxy has run for 20 minutes after its end"
)
_PIECE_BYTES: Final = 1024 * 1024
_HEAD_BYTES: Final = 64 * 1024
_GZIP: Final = b"\x1f\x8b"
_READ_ERRORS: Final = (
    OSError,
    EOFError,
    UnicodeError,
    zlib.error,
    zipfile.BadZipFile,
    RuntimeError,
    RotationMoved,
    sqlite3.Error,
)


@dataclass(slots=True)
class FileErasure:
    """One person's data in the watched files.

    Attributes:
        is_dry_run: nothing is changed.
        erased: by watch, the number of files from which the data was or would be erased.
        left: a sentence for each file that still has the data, or could not be searched.
        notes: a sentence for each watch whose files had to be deleted whole.
    """

    finder: MentionFinder
    is_dry_run: bool
    erased: dict[str, int] = field(default_factory=dict)
    left: list[str] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)

    def visit(self, watches: Mapping[str, Any]) -> None:
        """Visit the files of all ``[watch]`` tables. Raises ConfigError."""
        for name, table in watches.items() if self.finder.is_searchable else ():
            if "follow" in table or "directory" in table:
                settings = parse_file_watch_settings(name, table)
                if isinstance(settings, FolderSettings):
                    self._visit_folder(settings)
                else:
                    self._visit_followed(name, settings.file, is_spool=settings.is_deleted)

    def _visit_folder(self, settings: FolderSettings) -> None:
        directory = settings.directory
        # In the order in which a file moves, so that none is missed.
        for path in self._list(settings.name, directory):
            if fnmatchcase(path.name, settings.pattern) and not path.name.startswith("."):
                self._report(settings.name, path, "Erase again when it has been read")
        for folder in (directory / FAILED, directory / DONE / REDACTED, directory / DONE):
            for path in self._list(settings.name, folder, may_be_missing=True):
                with self._attempt(settings.name, path):
                    if self._is_in_name(path) or self._is_in(path):
                        self._erase(settings.name, path)

    def _visit_followed(self, watch: str, file: Path, *, is_spool: bool) -> None:
        advice = "Let the agent read it and write to it" if is_spool else "Rotate it, and delete it once it was read"
        # Kamailio keeps each CDR in this directory until it is delivered or in the file.
        for path in (*self._list(watch, Path(f"{file}.queue"), may_be_missing=True), file):
            self._report(watch, path, f"{advice}, and erase again")
        if (link := link_to_dialogs(file)).is_symlink():
            with self._attempt(watch, store := link.resolve()):
                if any(map(self.finder.find, read_dialog_values(store))):
                    self._leave(watch, store, IN_DIALOGS)
        with self._attempt(watch, file.parent):
            for rotation in list_rotations(file):
                with self._attempt(watch, rotation.path), closing(open_rotation(rotation)) as opened:
                    if self._is_in_stream(_reader_of(opened.read)):
                        self._leave(watch, rotation.path, "has the data. Delete it once it was read")
                    elif opened.is_damaged:
                        self._leave(watch, rotation.path, "could not be decompressed")

    def _list(self, watch: str, folder: Path, *, may_be_missing: bool = False) -> list[Path]:
        try:
            return sorted(path for path in folder.iterdir() if is_regular_file(path) and not path.is_symlink())
        except OSError as error:
            if not (may_be_missing and isinstance(error, FileNotFoundError)):
                self._leave(watch, folder, f"could not be searched: {error.strerror}")
            return []

    def _report(self, watch: str, path: Path, advice: str) -> None:
        with self._attempt(watch, path):
            if self._is_in_name(path) or self._is_in(path):
                self._leave(watch, path, f"has the data. {advice}")

    @contextmanager
    def _attempt(self, watch: str, path: Path) -> Iterator[None]:
        try:
            yield
        except FileNotFoundError:
            pass
        except _READ_ERRORS as error:
            reason = getattr(error, "strerror", None) or "it is damaged or has moved"
            self._leave(watch, path, f"could not be searched or changed: {reason}")

    def _leave(self, watch: str, path: Path, what: str) -> None:
        self.left.append(f"watch {watch}: {path.with_name(self._masked_name(path))} {what}")

    def _is_in_name(self, path: Path) -> bool:
        return bool(self.finder.find(path.name.encode(errors="replace")))

    def _masked_name(self, path: Path) -> str:
        return re.sub(r"[0-9]", "x", path.name) if self._is_in_name(path) else path.name

    def _is_in(self, path: Path) -> bool:
        with path.open("rb") as file:
            is_zip = file.read(4) == b"PK\x03\x04"
        if not is_zip:
            with _open_unpacked(path) as file:
                return self._is_in_stream(file.read)
        with zipfile.ZipFile(path) as archive:
            for name in archive.namelist():
                with archive.open(name) as member:
                    if self._is_in_stream(member.read):
                        return True
        return False

    def _is_in_stream(self, read: Callable[[int], bytes]) -> bool:
        rest = b""
        while piece := read(_PIECE_BYTES):
            # A number that is cut in two might pass for another, so a piece ends with a line or an XML tag.
            end = max(piece.rfind(b"\n"), piece.rfind(b">")) + 1 or len(piece)
            if self.finder.find(rest + piece[:end]):
                return True
            rest = piece[end:]
        return bool(self.finder.find(rest))

    def _erase(self, watch: str, path: Path) -> None:
        """Remove the person's rows. A file without rows is deleted, unless it has calls that are not stored."""
        is_failed = path.parent.name == FAILED
        encoding = _encoding_of_rows(path)
        if is_failed and (encoding is None or self._is_in_name(path)):
            self._leave(watch, path, "has the data. Delete it once you have dealt with its other calls")
            return
        if encoding is None:
            verb = "would be" if self.is_dry_run else "was"
            shown = path.with_name(self._masked_name(path))
            self.notes.append(f"{shown} {verb} deleted whole, because it does not have one call on each line")
        if not self.is_dry_run:
            target = path if is_failed else self._redacted_path(path)
            if encoding is not None:
                self._copy_other_rows(path, target, encoding)
            if encoding is None or target != path:
                path.unlink()
                sync_directory(path.parent)
        self.erased[watch] = self.erased.get(watch, 0) + 1

    def _redacted_path(self, path: Path) -> Path:
        folder = path.parent if path.parent.name == REDACTED else path.parent / REDACTED
        target = folder / self._masked_name(path)
        while target != path and is_present(target):
            target = target.with_name(f"{target.name}.1")
        return target

    def _copy_other_rows(self, path: Path, target: Path, encoding: str) -> None:
        target.parent.mkdir(mode=0o700, exist_ok=True)
        with _open_unpacked(path) as source, replacing_file(target, mode=stat.S_IMODE(path.stat().st_mode)) as file:
            is_packed = isinstance(source, gzip.GzipFile)
            with gzip.GzipFile("", "wb", fileobj=file) if is_packed else nullcontext(file) as output:
                lines = io.TextIOWrapper(source, encoding, newline="")
                for line in (text.encode(encoding) for text in lines):
                    if not self.finder.find(line):
                        output.write(line)
                lines.detach()
        if os.geteuid() == 0:
            # The agent must be able to erase from them later.
            owner = path.parent.stat()
            for written in (target.parent, target):
                os.chown(written, owner.st_uid, owner.st_gid, follow_symlinks=False)


def _reader_of(read_at: Callable[[int, int], bytes]) -> Callable[[int], bytes]:
    offset = 0

    def read(count: int) -> bytes:
        nonlocal offset
        piece = read_at(offset, count)
        offset += len(piece)
        return piece

    return read


def _open_unpacked(path: Path) -> IO[bytes]:
    with path.open("rb") as file:
        is_packed = file.read(len(_GZIP)) == _GZIP
    return cast("IO[bytes]", gzip.open(path)) if is_packed else path.open("rb")


def _encoding_of_rows(path: Path) -> str | None:
    """Return an encoding that preserves a file's bytes, if it has one call on each line; otherwise None."""
    with _open_unpacked(path) as file:
        head = file.read(_HEAD_BYTES)
    marks = {codecs.BOM_UTF16_LE: "utf-16-le", codecs.BOM_UTF16_BE: "utf-16-be"}
    encoding = marks.get(head[:2], "latin-1")
    text = head.removeprefix(codecs.BOM_UTF8).decode(encoding, "replace").lstrip("\ufeff \t\r\n")
    first_line = text.partition("\n")[0].rstrip()
    is_one_document = text.startswith(("<", "[")) or (text.startswith("{") and not first_line.endswith("}"))
    return None if is_one_document or "\0" in text else encoding
