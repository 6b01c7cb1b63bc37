"""Unpacks earlier releases."""

from contextlib import suppress
from pathlib import Path

import pytest
from harness import earlier_releases
from harness.earlier_releases import UnknownCommitError

BYTECODE = earlier_releases.ROOT / "build" / "release-bytecode"


def unpack_commit(commit: str, folder: Path, *parts: str) -> Path:
    """Unpack an earlier commit, or only ``parts`` of it; skip the test if this checkout has no history."""
    try:
        return earlier_releases.unpack_commit(commit, folder, *parts)
    except UnknownCommitError:
        pytest.skip("this checkout has no history")


def install_release(commit: str, folder: Path) -> Path:
    """Install an earlier release without its compiled modules; skip the test if this checkout has no history."""
    try:
        earlier_releases.install_release(commit, folder)
    except UnknownCommitError:
        pytest.skip("this checkout has no history")
    _share_bytecode(folder, BYTECODE / earlier_releases.commit_of(commit))
    return folder


def _share_bytecode(folder: Path, shared: Path) -> None:
    """Have a release compiled only once. Its bytecode is valid for every copy, whose files have the commit's time."""
    for package in {file.parent for file in folder.rglob("__init__.py")}:
        cache = shared / package.relative_to(folder) / "__pycache__"
        with suppress(OSError):  # in a read-only checkout
            cache.mkdir(parents=True, exist_ok=True)
            (package / cache.name).symlink_to(cache)
