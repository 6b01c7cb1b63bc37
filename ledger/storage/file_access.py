"""Explains why this user was denied access to a file: whose it is, and what to do."""

import errno
import os
import pwd
import shlex
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple


class Denial(NamedTuple):
    """A file or directory that belongs to another user."""

    path: Path
    owner: str
    user: str
    is_stray: bool
    """Whether it is in a directory of ``user``. Anything else, such as /etc, should keep its owner."""

    @property
    def remedy(self) -> str:
        """A hint that begins with the owner."""
        ownership = f"{self.path} belongs to {self.owner}"
        if self.is_stray:
            return f"{ownership}. As root, run: chown -R {self.user}: {shlex.quote(str(self.path))}"
        return f"{ownership}. Run this as that user, or give {self.user} access to it"


def name_of_user(user_id: int) -> str:
    """Return a user's name, or the number if there is none."""
    try:
        return pwd.getpwuid(user_id).pw_name
    except KeyError:
        return str(user_id)


def find_denial(error: OSError) -> Denial | None:
    """Return the other user's file that has caused an error; None if that is not its cause."""
    if error.errno not in {errno.EACCES, errno.EPERM} or not isinstance(error.filename, str | os.PathLike):
        return None
    path = Path(error.filename).absolute()
    # A file that is new, or in a closed directory, cannot be examined. The nearest directory that can is the cause.
    for candidate in (path, *path.parents):
        with suppress(OSError):
            owner = candidate.stat().st_uid
            user = os.geteuid()
            is_stray = candidate.parent.stat().st_uid == user
            return None if owner == user else Denial(candidate, name_of_user(owner), name_of_user(user), is_stray)
    return None
