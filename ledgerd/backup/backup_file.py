"""The file format of backups: a tar archive whose last member has the checksums of all others.

Source: docs/operate/backup.md, "Back up and restore".
"""

import io
import re
import tarfile
from collections.abc import Iterator
from contextlib import suppress
from hashlib import sha256
from pathlib import Path, PurePosixPath
from typing import IO, Final, cast

import msgspec

from ledger.errors import LedgerError, StoreDamaged, StoreVersion
from ledgerd.audit.frames import Readable

FORMAT: Final = 1
"""The data of one node or agent."""
WHOLE_FORMAT: Final = 2
"""Whole directories. A file's name is the number of its directory in ``BackupInfo.roots``, and its path in there."""
INFO_NAME: Final = "backup.json"
CHECKSUMS_NAME: Final = "end.json"
PIECE_BYTES: Final = 1 << 20
"""Size of the parts in which files are read."""
_NAME: Final = re.compile(r"(rows|segments|archive|vault|spool)(/[\w-][\w.-]*)+", re.ASCII)


class Root(msgspec.Struct, frozen=True):
    """A directory that was backed up, and the user other than root who owned it."""

    path: str
    user: str


class BackupInfo(msgspec.Struct, frozen=True, omit_defaults=True):
    """Describes a backup: the first file of the archive."""

    format: int
    kind: str
    """``node``, ``agent`` or ``installation``."""
    made_ms: int
    with_chain: bool
    roots: list[Root] = []
    nodes: list[str] = []
    """The names of the nodes' data directories. The files in their folder ``rows`` are rows of the store."""

    def is_valid_name(self, name: str) -> bool:
        """Return whether a name is one of this backup, and so cannot lead out of the restored directories."""
        if self.format == FORMAT:
            return _NAME.fullmatch(name) is not None
        number, *parts = name.split("/")
        return number in map(str, range(len(self.roots))) and not {"", ".", ".."} & set(parts) and "\0" not in name


class _TarStream:
    """Wraps a file or pipe with the only methods that ``tarfile`` needs to write an archive."""

    def __init__(self, file: IO[bytes]) -> None:
        self.write = file.write

    def tell(self) -> int:
        """Return 0: ``tarfile`` asks for the position only at the beginning of an archive."""
        return 0


class BackupWriter:
    """Writes a backup to a stream."""

    def __init__(self, file: IO[bytes], about: BackupInfo) -> None:
        # tarfile's own mode for streams would still write when an unfinished archive is garbage-collected.
        self._tar = tarfile.TarFile(fileobj=cast("IO[bytes]", _TarStream(file)), mode="w")
        self._about = about
        self._digests: dict[str, str] = {}
        self.damage: list[StoreDamaged] = []
        """What was found to be wrong with the data while it was copied."""
        self.add(INFO_NAME, msgspec.json.encode(about))

    def add(self, name: str, data: bytes) -> None:
        """Add a file with these contents to the archive."""
        self.copy(name, io.BytesIO(data), len(data))

    def copy(self, name: str, file: Readable, size: int) -> None:
        """Add the first ``size`` bytes of a file. Raises StoreDamaged if it is shorter."""
        member = tarfile.TarInfo(name)
        member.size = size
        member.mode = 0o600
        member.mtime = self._about.made_ms // 1000
        digested = _HashingFile(file, name)
        self._tar.addfile(member, cast("IO[bytes]", digested))
        self._digests[name] = digested.digest.hexdigest()

    def finish(self) -> None:
        """Write the checksums of all files, which end the backup."""
        end = msgspec.json.encode(self._digests)
        member = tarfile.TarInfo(CHECKSUMS_NAME)
        member.size = len(end)
        member.mode = 0o600
        self._tar.addfile(member, io.BytesIO(end))
        self._tar.close()


class _HashingFile:
    """A file whose checksum is computed while it is read."""

    def __init__(self, file: Readable, name: str) -> None:
        self.digest = sha256()
        self._file = file
        self._name = name

    def read(self, size: int) -> bytes:
        data = self._file.read(size)
        if len(data) != size:
            raise StoreDamaged("the file is truncated", where=self._name)
        self.digest.update(data)
        return data


class BackupMember:
    """A file in a backup. It must be read before the next one is requested."""

    def __init__(self, name: str, file: IO[bytes]) -> None:
        self.name = name
        self.digest = sha256()
        self._file = file

    def read_pieces(self) -> Iterator[bytes]:
        """Yield the contents. Raises StoreDamaged."""
        while data := self._read():
            self.digest.update(data)
            yield data

    def _read(self) -> bytes:
        try:
            return self._file.read(PIECE_BYTES)
        except tarfile.TarError, EOFError:
            raise _truncated_error(self.name) from None


def _truncated_error(where: str) -> StoreDamaged:
    return StoreDamaged("the backup is truncated", where=where, hint="Copy it again, or use another backup")


def has_contents_of(backup: Path, path: Path) -> bool:
    """Return whether a backup file has a file that is not empty at or below a path. It reads only the names."""
    with suppress(OSError, LedgerError, tarfile.TarError, EOFError), backup.open("rb") as file:
        roots = BackupReader(file, name=str(backup)).about.roots
        prefixes = tuple(
            f"{PurePosixPath(str(number), path.relative_to(root.path))}/"
            for number, root in enumerate(roots)
            if path.is_relative_to(root.path)
        )
        file.seek(0)
        with tarfile.open(fileobj=file, mode="r:") as archive:
            return any(member.size and f"{member.name}/".startswith(prefixes) for member in archive)
    return False


class BackupReader:
    """Reads a backup from a stream."""

    def __init__(self, file: IO[bytes], *, name: str) -> None:
        """Read the backup's description. Raises StoreDamaged if it is no backup, StoreVersion for another format."""
        self._name = name
        self._digests: dict[str, str] = {}
        try:
            self._tar = tarfile.open(fileobj=file, mode="r|")  # noqa: SIM115 - nothing to release
            first = self._tar.next()
            begin = self._tar.extractfile(first) if first is not None and first.name == INFO_NAME else None
            data = begin.read(PIECE_BYTES) if begin is not None else b""
            self.about = msgspec.json.decode(data, type=BackupInfo)
        except tarfile.TarError, msgspec.DecodeError, UnicodeDecodeError, EOFError:
            raise StoreDamaged("invalid backup file", where=name) from None
        self._digests[INFO_NAME] = sha256(data).hexdigest()
        if self.about.format not in {FORMAT, WHOLE_FORMAT}:
            hint = "Use the ledgerd release that wrote the backup, or a later one"
            raise StoreVersion(
                "unsupported backup format",
                where=name,
                expected=WHOLE_FORMAT,
                actual=self.about.format,
                hint=hint,
            )
        is_whole = self.about.format == WHOLE_FORMAT
        if is_whole != bool(self.about.roots) or not all(map(self.about.is_valid_name, self.about.nodes)):
            raise StoreDamaged("the backup's list of directories is invalid", where=name)

    def members(self) -> Iterator[BackupMember]:
        """Yield all files, then verify their checksums. Raises StoreDamaged."""
        try:
            while (info := self._tar.next()) is not None:
                file = self._tar.extractfile(info) if info.isreg() else None
                if file is None or not (self.about.is_valid_name(info.name) or info.name == CHECKSUMS_NAME):
                    raise StoreDamaged("the backup contains an unexpected entry", where=self._name)
                if info.name == CHECKSUMS_NAME:
                    self._check_digests(file.read())
                    return
                member = BackupMember(info.name, file)
                yield member
                for _ in member.read_pieces():
                    pass
                self._digests[info.name] = member.digest.hexdigest()
        except (tarfile.TarError, EOFError) as error:
            raise StoreDamaged(f"the backup cannot be read: {error}", where=self._name) from None
        raise _truncated_error(self._name)

    def _check_digests(self, end: bytes) -> None:
        try:
            expected = msgspec.json.decode(end, type=dict[str, str])
        except msgspec.DecodeError:
            expected = {}
        wrong = sorted(name for name, _ in expected.items() ^ self._digests.items())
        if wrong:
            raise StoreDamaged(
                "the backup is damaged or has been modified",
                where=f"{self._name}, {wrong[0]}",
                hint="Use another backup",
            )
