"""The version of this program, with the commit that it was built from: ``1.0.0+1a2b3c4d5e``.

Releases and Debian packages have the commit in the file ``ledgerd/commit.txt``. If pip installed the program from a
repository, pip has saved the commit. In a checkout, git returns it.
"""

import json
import subprocess
from functools import cache
from importlib.metadata import Distribution, PackageNotFoundError, distribution
from pathlib import Path
from typing import Final

COMMIT_DIGITS: Final = 10
GIT_TIMEOUT_S: Final = 5
_PACKAGE: Final = Path(__file__).parents[2]


@cache
def program_version() -> str:
    """Return the version, with the commit if that is known."""
    try:
        installed = distribution("ledgerd")
    except PackageNotFoundError:
        return "0+unknown"
    commit = _released_commit() or _installed_commit(installed) or _checked_out_commit()
    return f"{installed.version}+{commit[:COMMIT_DIGITS]}" if commit else installed.version


def _released_commit() -> str:
    try:
        return (_PACKAGE / "commit.txt").read_text("ascii").strip()
    except OSError, ValueError:
        return ""


def _installed_commit(installed: Distribution) -> str:
    """Return the commit that pip saved (PEP 610), empty if it saved none."""
    try:
        return str(json.loads(installed.read_text("direct_url.json") or "{}")["vcs_info"]["commit_id"])
    except KeyError, TypeError, ValueError:
        return ""


def _checked_out_commit() -> str:
    root = _PACKAGE.parent
    if not (root / ".git").exists():
        return ""
    command = ["git", "-C", str(root), "rev-parse", "HEAD"]
    try:
        done = subprocess.run(command, capture_output=True, text=True, timeout=GIT_TIMEOUT_S, check=True)  # noqa: S603
        return done.stdout.strip()
    except OSError, subprocess.SubprocessError:
        return ""
