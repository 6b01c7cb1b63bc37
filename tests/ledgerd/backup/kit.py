"""Samples and helpers that several test files share."""

from collections.abc import Iterator
from pathlib import Path

from ledger.storage.leveldb import LevelStore


def files(path: Path) -> dict[str, bytes]:
    return {
        str(file.relative_to(path)): file.read_bytes()
        for file in path.rglob("*")
        if file.is_file() and file.parent.name != "db" and file.name != "LOCK"
    }


def rows(path: Path) -> Iterator[tuple[bytes, bytes]]:
    store = LevelStore(path)
    yield from store.scan(b"\x01", b"\xff")
    store.close()
