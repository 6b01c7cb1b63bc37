"""Notices what a test on a virtual machine should not need, through the interpreter's audit events."""

import sys
from contextlib import contextmanager

EVENTS = frozenset({"socket.__new__", "subprocess.Popen", "os.fork", "time.sleep"})
_lists = []


def _note(event, arguments):
    if _lists and event in EVENTS and (event, arguments) != ("time.sleep", (0,)):
        _lists[-1].append(f"{event} {arguments[1:]}")


sys.addaudithook(_note)


@contextmanager
def real_resources():
    """Yield a list of the real sockets, processes and sleeps that any thread begins meanwhile."""
    _lists.append([])
    try:
        yield _lists[-1]
    finally:
        _lists.pop()
