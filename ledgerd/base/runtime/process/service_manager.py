"""Tells systemd when a program is ready, and the journal which of its lines are errors. Both do nothing elsewhere.

Source: docs/operate/service.md, "Start it"; systemd's sd_notify(3) and systemd.exec(5).
"""

import os
import socket
import sys
from contextlib import suppress
from typing import Final

_PRIORITIES: Final = {"critical": 2, "error": 3, "warning": 4, "info": 6, "debug": 7}
"""Those of syslog, by log level."""


def report_ready() -> None:
    """Let ``systemctl start`` return. Repeating it is harmless."""
    if not (address := os.environ.get("NOTIFY_SOCKET")):
        return
    # A program that runs is worth more than one that has told of it.
    with suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.settimeout(1)
        manager.sendto(b"READY=1", f"\0{address[1:]}" if address.startswith("@") else address)


def logs_to_journal() -> bool:
    """Return whether standard error is the journal. A child inherits the variable, but may have another stream."""
    if not (stream := os.environ.get("JOURNAL_STREAM")):
        return False
    try:
        status = os.fstat(sys.stderr.fileno())
    except OSError, ValueError:
        return False
    return stream == f"{status.st_dev}:{status.st_ino}"


def with_priority(text: str, level: str) -> str:
    """Return lines with the prefix from which the journal takes their priority, and which it removes."""
    return "\n".join(f"<{_PRIORITIES.get(level, 3)}>{line}" for line in text.split("\n"))


def print_fatal(text: str) -> None:
    """Write the error that ends a program to standard error."""
    sys.stderr.write(f"{with_priority(text, 'error') if logs_to_journal() else text}\n")
    sys.stderr.flush()
