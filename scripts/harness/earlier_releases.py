"""Installs earlier releases from the history of this repository, for upgrade tests and benchmarks."""

import io
import re
import subprocess
import sysconfig
import tarfile
import tomllib
import venv
from importlib.metadata import distributions
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).parents[2]
RELEASES: Final = {
    "protocol-1": "4fea4c1",
    "protocol-2": "33aa0435",
    "1.0.0": "ff634c10",
    "1.1.0": "c325b518",
    "1.2.0": "51e9c22a",
    "1.3.0": "80ba2d86",
    "68334170": "68334170",  # released after 1.3.0, without a version number of its own
    "1.4.0": "6fa99744",
    "1.5.0": "03a2f134",
    "1.6.0": "4dc33968",
    "1.7.0": "f3007e969",
    "1.8.0": "07b90bf36",
    "1.9.0": "59c0bf536",
}
"""The commits of the earlier releases, oldest first."""
LATEST_RELEASE: Final = next(reversed(RELEASES))


class UnknownCommitError(Exception):
    """The history of this checkout has no such commit."""


def commit_of(release: str) -> str:
    """Return the full commit ID of a version, commit or branch. Raises UnknownCommitError."""
    return _git("rev-parse", "--verify", "--end-of-options", f"{RELEASES.get(release, release)}^{{commit}}").decode()[
        :-1
    ]


def unpack_commit(commit: str, folder: Path, *parts: str) -> Path:
    """Unpack a commit, or only ``parts`` of it, into a folder, and return that. Raises UnknownCommitError."""
    with tarfile.open(fileobj=io.BytesIO(_git("archive", commit, *parts))) as archive:
        archive.extractall(folder, filter="data")
    return folder


def install_release(commit: str, folder: Path) -> Path:
    """Install a commit without its compiled modules, in an environment that has the libraries of this one.

    Raises UnknownCommitError.
    """
    unpack_commit(commit, folder, ":!tests", ":!docs")
    venv.create(folder / ".venv", symlinks=True)
    (site,) = folder.glob(".venv/lib/python*/site-packages")
    (site / "release.pth").write_text(f"{folder}\n{sysconfig.get_path('purelib')}\n")
    project = tomllib.loads((folder / "pyproject.toml").read_text())["project"]
    # Without metadata of its own, the release would report the version that this environment has installed.
    metadata = site / f"ledgerd-{project['version']}.dist-info"
    metadata.mkdir()
    (metadata / "METADATA").write_text(f"Metadata-Version: 2.1\nName: ledgerd\nVersion: {project['version']}\n")
    for name, entry in project["scripts"].items():
        module, function = entry.split(":")
        (folder / ".venv" / "bin" / name).write_text(f"from {module} import {function}\n{function}()\n")
    return folder


def build_release(commit: str) -> Path:
    """Return the folder in ``build/releases`` that has a commit with its compiled modules; install it on first use.

    Raises UnknownCommitError, and CalledProcessError if the build fails.
    """
    folder = ROOT / "build" / "releases" / f"{commit[:12]}-{sysconfig.get_python_version()}"
    built = folder / ".built"
    if not built.exists():
        install_release(commit, folder)
        _install_dropped_libraries(folder)
        setup = ["setup.py"] if (folder / "setup.py").exists() else ["-c", "import setuptools; setuptools.setup()"]
        command = [python_of(folder), "-Wignore", *setup, "build_ext", "--inplace"]
        subprocess.run(command, cwd=folder, stdout=subprocess.DEVNULL, check=True)
        built.touch()
    return folder


def _install_dropped_libraries(folder: Path) -> None:
    """Install the libraries in a release's lock file that this environment lacks, because its speed depends on them."""
    installed = {re.sub(r"[_.]", "-", library.name.lower()) for library in distributions()}
    entries = re.findall(r"^(([\w.-]+)==.*(?:\n +--hash.*)*)", (folder / "requirements.lock").read_text(), re.MULTILINE)
    if dropped := [entry for entry, name in entries if name not in installed]:
        lock = folder / "dropped.lock"
        lock.write_text("\n".join(dropped))
        options = ["--quiet", "--disable-pip-version-check", "--no-deps", "--only-binary", ":all:"]
        subprocess.run([python_of(folder), "-m", "pip", "install", *options, "-r", lock], check=True)


def python_of(folder: Path) -> str:
    """Return the interpreter that imports the release installed in a folder."""
    return str(folder / ".venv" / "bin" / "python")


def _git(*arguments: str) -> bytes:
    done = subprocess.run(["git", "-C", str(ROOT), *arguments], capture_output=True, check=False)
    if done.returncode:
        raise UnknownCommitError(done.stderr.decode(errors="replace").strip())
    return done.stdout
