"""Unpacks test archives and earlier releases."""

from __future__ import annotations

from pathlib import Path

import pytest
from harness import earlier_releases
from harness.earlier_releases import UnknownCommitError, unpack

__all__ = ["install_release", "unpack", "unpack_commit"]


def unpack_commit(commit: str, folder: Path, *parts: str) -> Path:
    """Unpack an earlier commit, or only ``parts`` of it; skip the test if this checkout has no history."""
    try:
        return earlier_releases.unpack_commit(commit, folder, *parts)
    except UnknownCommitError:
        pytest.skip("this checkout has no history")


def install_release(commit: str, folder: Path) -> Path:
    """Install an earlier release without its C modules; skip the test if this checkout has no history."""
    try:
        return earlier_releases.install_release(commit, folder)
    except UnknownCommitError:
        pytest.skip("this checkout has no history")
