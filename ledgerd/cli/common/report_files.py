"""Writes the ``--json`` report of a check, so that the file never keeps the result of an earlier run.

Source: docs/audit/audit.md, "Scheduled audits".
"""

import os
import stat
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from ledger.errors import LedgerError, config_errors
from ledger.storage.durable_files import replacing_file
from ledgerd.base.runtime.clock import format_time, now_ms
from ledgerd.cli.common.output import write_new_file

_STREAMS: Final = ("/dev/std", "/dev/fd/", "/proc/")
"""These lead to a regular file if the stream is redirected, and that file must stay the one that is open."""


def is_stream(path: Path) -> bool:
    """Return whether a path is a pipe, a device or an open stream, which is written but cannot be replaced."""
    return str(path.absolute()).startswith(_STREAMS) or (path.exists() and not path.is_file())


def with_result(report: Mapping[str, Any], *, exit_status: int, message: str) -> dict[str, Any]:
    """Return a report with the fields that every report has. message: the verdict's line, or the error."""
    result = {"exit_status": exit_status, "message": message, "checked_at": format_time(now_ms())}
    return {"ok": exit_status == 0, **report, **result}


def describe_failure(error: BaseException) -> str:
    """Return why a command has ended without a result, for its report."""
    if isinstance(error, LedgerError):
        return error.sentence()
    if isinstance(error, OSError):
        return f"{error.filename or 'system error'}: {error.strerror or error}"
    return "interrupted" if isinstance(error, KeyboardInterrupt) else f"{type(error).__name__}: {error}"


def write_report(path: Path, report: Mapping[str, Any], *, is_private: bool = False) -> None:
    """Write a report as JSON. A regular file is replaced atomically, and keeps its mode. Raises ConfigError."""
    import msgspec

    data = msgspec.json.format(msgspec.json.encode(report), indent=2) + b"\n"
    target = Path(os.path.realpath(path))
    if is_stream(path) or not os.access(target.parent, os.W_OK):
        write_new_file(str(path), data, force=True, is_private=is_private)
        return
    with (
        config_errors("cannot be written", str(path)),
        replacing_file(target, mode=0o600 if is_private else 0o666) as file,
    ):
        if not is_private:
            with suppress(FileNotFoundError):
                os.fchmod(file.fileno(), stat.S_IMODE(target.stat().st_mode))
        file.write(data)
