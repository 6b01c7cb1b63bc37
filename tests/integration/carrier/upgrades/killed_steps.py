"""Converts copies of a directory, and kills the first conversion of each at another of its syncs.

Run as a module, with the directory and a folder for the copies. The copy with the highest number was not interrupted.
"""

import itertools
import os
import shutil
import signal
import sys
from pathlib import Path

from ledgerd.carrier.installation.directory import Carrier
from ledgerd.carrier.upgrades.steps import convert_directory


def convert_until(home, last_sync):
    """Return whether the conversion had that many syncs."""
    if not (child := os.fork()):
        numbers = itertools.count(1)
        os.fsync = os.fdatasync = lambda _: next(numbers) == last_sync and os.kill(os.getpid(), signal.SIGKILL)
        convert_directory(Carrier.open(home))
        os._exit(0)
    status = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
    assert status in {0, -signal.SIGKILL}
    return bool(status)


if __name__ == "__main__":
    for number in itertools.count(1):
        copy = shutil.copytree(sys.argv[1], Path(sys.argv[2], f"{number:03}"))
        if not convert_until(copy, number):
            break
        convert_until(copy, 0)
