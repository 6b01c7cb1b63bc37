"""Unpacks archives that tests bring along, and earlier versions of the program."""

from __future__ import annotations

import io
import subprocess
import sysconfig
import tarfile
import tomllib
import venv
from pathlib import Path

import pytest


def unpack(archive: tarfile.TarFile, folder: Path) -> None:
    """Unpack an archive of our own; Debian 12's Python has no filters yet, and later ones ask for one."""
    if hasattr(tarfile, "data_filter"):
        archive.extractall(folder, filter="data")
    else:
        archive.extractall(folder)


def unpack_commit(commit: str, folder: Path, *parts: str) -> Path:
    """Unpack an earlier commit of this repository, or only ``parts`` of it, into a folder, and return that.

    Skips the test if this checkout has no history.
    """
    command = ["git", "-C", str(Path(__file__).parents[1]), "archive", commit, *parts]
    found = subprocess.run(command, capture_output=True, check=False)
    if found.returncode:
        pytest.skip("this checkout has no history")
    with tarfile.open(fileobj=io.BytesIO(found.stdout)) as archive:
        unpack(archive, folder)
    return folder


def install_release(commit: str, folder: Path) -> Path:
    """Install an earlier release without its C modules, in an environment that has the libraries of this one."""
    unpack_commit(commit, folder, ":!tests", ":!docs")
    venv.create(folder / ".venv", symlinks=True)
    (site,) = folder.glob(".venv/lib/python*/site-packages")
    (site / "release.pth").write_text(f"{folder}\n{sysconfig.get_path('purelib')}\n")
    for name, entry in tomllib.loads((folder / "pyproject.toml").read_text())["project"]["scripts"].items():
        module, function = entry.split(":")
        (folder / ".venv" / "bin" / name).write_text(f"from {module} import {function}\n{function}()\n")
    return folder
