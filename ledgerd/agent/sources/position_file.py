"""Stores how far a source was read in the spool's directory, so that a restored spool resumes from its own position.

Source: docs/operate/backup.md, "After a restore".
"""

import threading
from pathlib import Path

import msgspec
import structlog

from ledger.storage.durable_files import replace_file


class PositionFile[T]:
    """A JSON file with a read position. Methods block, and raise OSError.

    Attributes:
        is_damaged: whether ``read`` has found invalid contents.
    """

    def __init__(self, path: Path, kind: type[T]) -> None:
        self.path = path
        self._kind = kind
        self.is_damaged = False
        self._writing = threading.Lock()

    def read(self) -> T | None:
        """Return the position; None if the file is missing, or damaged, which is logged."""
        try:
            return msgspec.json.decode(self.path.read_bytes(), type=self._kind)
        except FileNotFoundError:
            return None
        except msgspec.DecodeError, UnicodeDecodeError:
            self.is_damaged = True
            log_damaged_position(self.path)
            return None

    def write(self, position: T) -> None:
        """Replace the position, durably."""
        self.path.parent.mkdir(mode=0o700, exist_ok=True)
        with self._writing:
            replace_file(self.path, msgspec.json.encode(position) + b"\n")


def log_damaged_position(path: Path) -> None:
    """Log that a source is read again because its position is unusable."""
    structlog.get_logger().warning("read position is damaged, rereading the source", part="watch", file=str(path))
