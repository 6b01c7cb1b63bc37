"""Prints the verdict of ``ledger-verify``, applies ``--max-age`` to it, and writes the report on every exit.

Source: docs/audit/audit.md, "Scheduled audits".
"""

import json
import re
import signal
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Annotated, Any, Final

import typer

from ledger.errors import ConfigError, LedgerError, StoreDamaged
from ledger.util.time_units import DAY_MS, HOUR_MS, MINUTE_MS
from ledgerd.audit.unchecked import Unchecked, add_unchecked
from ledgerd.base.runtime.clock import format_time, now_ms
from ledgerd.cli.common.input_protection import OutputRefused, is_same_file, is_same_new_file
from ledgerd.cli.common.report_files import describe_failure, is_stream, with_result, write_report
from ledgerd.cli.verify.auditor_files import SEEN_BYTES_MAX
from ledgerd.cli.verify.target_detection import NOT_OK, OK, UNREADABLE
from ledgerd.cli.verify.trust_anchor import REMEDY, OtherChain, is_anchor_missing
from ledgerd.cli.verify.verify_audit import print_message

CheckResult = tuple[int, str, dict[str, Any]]
"""The exit status, the verdict as text, and the report as JSON."""
MaxAge = Annotated[
    str,
    typer.Option(
        "--max-age", metavar="DURATION", help="Fail if the last final block is older than this, e.g. 30m, 36h or 7d."
    ),
]
_EARLIER_AUDIT: Final = Unchecked("That the chain extends an earlier audit, because the report had no block yet")
_CHAIN_IDENTITY: Final = Unchecked("Which chain this is, because its genesis came with the target")
_UNITS_MS: Final = {"s": 1_000, "m": MINUTE_MS, "h": HOUR_MS, "d": DAY_MS}


class AgeLimit:
    """The option ``--max-age``. The age counts from the start of the check, so that a long audit does not add to it."""

    def __init__(self, text: str) -> None:
        """text: empty for no limit. Raises ConfigError."""
        self._text = text
        self._earliest_ms: int | None = None
        if text:
            match = re.fullmatch(r"([0-9]{1,9}) ?([smhd])", text.lower())
            if match is None or not int(match[1]):
                raise ConfigError("invalid duration", where="--max-age", expected="e.g. 30m, 36h or 7d", actual=text)
            self._earliest_ms = now_ms() - int(match[1]) * _UNITS_MS[match[2]]

    @property
    def is_set(self) -> bool:
        """Whether the option was given."""
        return self._earliest_ms is not None

    def find_excess(self, time_ms: int, subject: str = "the last final block") -> str:
        """Return a sentence if a block of this time is too old; else an empty string."""
        if self._earliest_ms is None or time_ms >= self._earliest_ms:
            return ""
        return (
            f"{subject} is dated {format_time(time_ms)}, more than {self._text} ago. "
            "Audit a newer copy, or check whether the chain has halted"
        )

    def apply(self, result: CheckResult, time_ms: int, subject: str = "the last final block") -> CheckResult:
        """Return a result, which fails instead of passing if a block of this time is too old."""
        status, _, report = result
        if status != OK or not (excess := self.find_excess(time_ms, subject)):
            return result
        return NOT_OK, f"NOT OK: {excess}", report | {"ok": False, "is_too_old": True}


NO_AGE_LIMIT: Final = AgeLimit("")


def usable_references(since: Sequence[str] | None, json_file: Path | None) -> list[str]:
    """Return the values of ``--since``, without the audit's own report while that has no block yet."""
    from ledgerd.audit.light.seen_states import find_reference_point

    if json_file is None or not _is_among(json_file, since or ()):
        return list(since or ())
    has_block = find_reference_point(_read_report(json_file) or {}) is not None
    return [text for text in since or () if has_block or not _is_among(json_file, [text])]


def print_verdict(
    status: int,
    line: str,
    report: dict[str, Any],
    json_file: Path | None,
    since: Sequence[str] | None = None,
    *,
    judges_members: bool = False,
) -> int:
    """Print the verdict, then write the report; return the exit status.

    since: the files of ``--since``. judges_members: a failure is about the members' calls, and not about damage, so it
    needs an anchor as much as a success does.
    """
    if usable_references(since, json_file) != list(since or ()):
        report = report | {"not_checked": [*report.get("not_checked", ()), _EARLIER_AUDIT]}
        line = add_unchecked(line, _EARLIER_AUDIT) if status == OK else line
    if is_anchor_missing() and (status == OK or (status == NOT_OK and judges_members)):
        status = UNREADABLE
        line = f"No verdict: no damage was found, but anyone can make a chain that matches its own genesis. {REMEDY}"
        report = report | {"ok": False, "not_checked": [_CHAIN_IDENTITY, *report.get("not_checked", ())]}
        if "chain" in report:
            report["chain"] = report["chain"] | {"ok": False}
    if status == UNREADABLE:
        print_message(line)
    else:
        typer.echo(line)
    if json_file is not None:
        _write(json_file, status, line.partition("\n")[0], report, since or ())
    return status


def _write(path: Path, status: int, message: str, report: dict[str, Any], since: Sequence[str]) -> None:
    from ledgerd.audit.light.seen_states import LAST_GOOD, find_reference_point

    document = with_result(report, exit_status=status, message=message)
    document.setdefault("not_checked", [])
    if _is_among(path, since) and find_reference_point(document) is None:
        # Otherwise one failure would leave the next run without anything to compare the chain with.
        document[LAST_GOOD] = find_reference_point(_read_report(path) or {})
    # The report may contain private fields that the receipt reveals.
    write_report(path, document, is_private=bool(report.get("revealed")))


@contextmanager
def reporting_errors(arguments: Sequence[str]) -> Iterator[None]:
    """Write the report that a command line names, if the ``with`` block ends with an error instead of a verdict.

    The arguments are searched and not parsed, because they may be what is wrong.
    """
    named = _values_of("--json", arguments)
    if not named:
        yield
        return
    path = Path(named[-1])
    since = _values_of("--since", arguments)
    has_content = is_stream(path) or (path.is_file() and path.stat().st_size > 0)
    if _is_among(path, since) and has_content and _read_report(path) is None:
        hint = "Choose another name for the output"
        raise OutputRefused("the output would overwrite an input file", where=str(path), hint=hint)
    try:
        with _interrupted_by_sigterm():
            yield
    except typer.Exit, OutputRefused:
        raise
    except (Exception, KeyboardInterrupt) as error:
        # After a usage error, nothing has checked that the file is not one of the inputs.
        is_usage_error = hasattr(error, "format_message")
        if not is_usage_error or not path.exists() or _read_report(path) is not None:
            message = error.format_message() if hasattr(error, "format_message") else describe_failure(error)
            # The first error is the one to report.
            with suppress(LedgerError):
                _write(path, NOT_OK if isinstance(error, StoreDamaged | OtherChain) else UNREADABLE, message, {}, since)
        raise


@contextmanager
def _interrupted_by_sigterm() -> Iterator[None]:
    """Treat SIGTERM like Ctrl-C, because that is how a scheduler ends an audit that takes too long."""
    if threading.current_thread() is not threading.main_thread():
        yield
        return
    earlier = signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        yield
    finally:
        signal.signal(signal.SIGTERM, earlier)


def _values_of(option: str, arguments: Sequence[str]) -> list[str]:
    values = []
    for argument, following in zip(arguments, [*arguments[1:], ""], strict=False):
        name, has_value, value = argument.partition("=")
        if name == option:
            values.append(value if has_value else following)
    return [value for value in values if value and not value.startswith("--")]


def _is_among(path: Path, files: Sequence[str]) -> bool:
    return any(is_same_file(str(path), file) or is_same_new_file(str(path), file) for file in files)


def _read_report(path: Path) -> dict[str, Any] | None:
    """Return the report of an earlier run; None if the file is anything else."""
    if is_stream(path):
        return None
    with suppress(OSError, ValueError, RecursionError), path.open("rb") as file:
        document = json.loads(file.read(SEEN_BYTES_MAX))
        if isinstance(document, dict) and isinstance(document.get("ok"), bool):
            return document
    return None
