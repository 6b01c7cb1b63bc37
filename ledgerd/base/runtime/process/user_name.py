"""The name of the user who runs this process."""

import getpass
import os


def user_name() -> str:
    """Return the login name, or the user ID if it has no name, as in many containers."""
    try:
        return getpass.getuser()
    except KeyError, OSError:
        return f"user {os.getuid()}"
