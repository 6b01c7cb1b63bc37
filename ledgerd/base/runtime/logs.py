"""Structured logs, as text on a terminal or as JSON, without private data.

The message of an exception may contain what a platform or peer has sent, such as ``KeyError: '+442071838750'``. So
tracebacks contain only types and locations. Messages are logged for errors of the disk, and for errors of this project
that quote no input.

Source: docs/reference/messages.md, "Logs".
"""

import asyncio
import logging
import re
import sys
import threading
import traceback
from collections.abc import Coroutine
from contextlib import suppress
from typing import Any, Final, TextIO, cast

import structlog
from aiohttp.http_exceptions import HttpProcessingError

from ledger.errors import ConfigError, EncodingError, LedgerError, RuleViolation
from ledgerd.base.runtime.process.service_manager import logs_to_journal, with_priority
from ledgerd.base.runtime.repeated_log_events import RepeatFilter

_debugging = False


class _FaultTolerantStream:
    """An output stream that ignores write errors, because the log may be on the disk that is full."""

    def __init__(self, stream: TextIO) -> None:
        self._stream = stream

    def write(self, text: str) -> None:
        """Write a text; errors are ignored."""
        with suppress(OSError):
            self._stream.write(text)

    def flush(self) -> None:
        """Write the buffered text; if that fails, it stays in the buffer for the next time."""
        with suppress(OSError):
            self._stream.flush()


def set_up_logs(level: str, form: str) -> None:
    """Log events of ``level`` and above to standard error, as ``text`` or ``json``; ``auto``: text on a terminal."""
    global _debugging  # noqa: PLW0603 - the level belongs to the process, as structlog's configuration does
    _debugging = level == "debug"
    is_json = form == "json" or (form == "auto" and not sys.stderr.isatty())
    renderer: Any = (
        structlog.processors.JSONRenderer()
        if is_json
        else structlog.dev.ConsoleRenderer(
            colors=sys.stderr.isatty(),
            sort_keys=False,
            # One event stays one short line: a terminal is 80 to 120 characters wide.
            pad_event_to=0,
        )
    )
    structlog.configure(
        processors=[
            RepeatFilter(),
            structlog.contextvars.merge_contextvars,
            structlog.processors.add_log_level,
            structlog.processors.TimeStamper(fmt="iso", utc=True),
            structlog.processors.StackInfoRenderer(),
            structlog.processors.ExceptionRenderer(lambda info: format_traceback(info[1])),
            renderer,
            *([_add_priority] if logs_to_journal() else []),
        ],
        wrapper_class=structlog.make_filtering_bound_logger(getattr(logging, level.upper())),
        logger_factory=structlog.PrintLoggerFactory(cast("TextIO", _FaultTolerantStream(sys.stderr))),
        cache_logger_on_first_use=False,
    )
    logging.basicConfig(level=logging.WARNING, handlers=[_LibraryLogHandler()], force=True)
    # By default, Python prints uncaught exceptions with their messages, which may contain private data.
    sys.excepthook = lambda _kind, error, _trace: _log_uncaught("ended", error)
    threading.excepthook = lambda caught: _log_uncaught("a thread ended", caught.exc_value)
    sys.unraisablehook = lambda caught: _log_uncaught("lost", caught.exc_value)


def _add_priority(_logger: Any, level: str, line: Any) -> str:
    return with_priority(line, level)


def is_debugging() -> bool:
    """Return whether the log level is ``debug``.

    Code that runs for each request or block asks this first, so that it builds no event that nobody reads.
    """
    return _debugging


def run_in_background(work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
    """Run a coroutine as a task until it is cancelled; an error that ends it is logged at once."""

    def tell(task: asyncio.Task[None]) -> None:
        if not task.cancelled() and task.exception() is not None:
            _log_uncaught("a task ended", task.exception())

    task = asyncio.create_task(work)
    task.add_done_callback(tell)
    return task


def _log_uncaught(how: str, error: BaseException | None) -> None:
    if not isinstance(error, SystemExit):
        get_log("python").error(how, exc_info=error)


class _LibraryLogHandler(logging.Handler):
    """Converts log messages of libraries to events of one line."""

    def emit(self, record: logging.LogRecord) -> None:
        """Log one message."""
        log = get_log("library").bind(logger=record.name)
        error = record.exc_info[1] if record.exc_info else None
        if isinstance(error, HttpProcessingError):
            # Anybody who reaches the port can send invalid HTTP as often as they like, which must not fill the log.
            log.debug("not HTTP", kind=type(error).__name__)
            return
        # After the first line, asyncio shows the running call with its arguments.
        message = record.getMessage().partition("\n")[0]
        log.log(record.levelno, "library warning", message=message, exc_info=record.exc_info)


def get_log(name: str) -> Any:
    """Return a logger that adds the field ``part`` with the value ``name`` to each event."""
    return structlog.get_logger().bind(part=name)


def format_traceback(error: BaseException | None) -> str:
    """Return the traceback of an exception and its causes, without messages that may contain received data."""
    parts: list[str] = []
    seen: set[int] = set()
    while error is not None and id(error) not in seen:
        seen.add(id(error))
        places = "".join(traceback.format_list(traceback.extract_tb(error.__traceback__)))
        parts.append(f"Traceback (most recent call last):\n{places}{_describe_exception(error)}")
        error = error.__cause__ or (None if error.__suppress_context__ else error.__context__)
    return "\n\nCaused by:\n\n".join(reversed(parts))


def _describe_exception(error: BaseException) -> str:
    """Return the type of an exception, with its message only if that contains no received data."""
    name = f"{type(error).__module__}.{type(error).__qualname__}".removeprefix("builtins.")
    if isinstance(error, OSError):
        return f"{name}: {error.strerror}"
    is_own = isinstance(error, LedgerError) and not isinstance(error, EncodingError | RuleViolation | ConfigError)
    return f"{name}: {error}" if is_own else name


_NAMED_BY_SENDER: Final = frozenset({"unknown field", "unknown parameter", "duplicate field", "duplicate parameter"})
"""Texts of errors whose ``where`` is a field name from the sender, which may be private and is not logged."""
_FIELD: Final = re.compile(
    r"(?!.*[0-9]{5})[A-Za-z][\w-]{0,31}(?:\[[0-9]+\])?(?:\.[A-Za-z][\w-]{0,31}(?:\[[0-9]+\])?)*", re.ASCII
)
_QUOTES: Final = re.compile(r"""(?:[:(`"]|(?<![a-z]{2})').*""", re.DOTALL)
"""Where an error begins to quote another one, which may contain received values. "the chain's" is no quote."""
_POSSIBLY_PRIVATE: Final = re.compile(r"[0-9]{5}|@", re.ASCII)


def log_refusal(part: str, event: str, error: LedgerError) -> None:
    """Log at the level ``debug`` that something was refused because of ``error``, and warn if access was denied."""
    if is_debugging():
        get_log(part).debug(event, **refusal_fields(error))
    if error.code in {"unauthorized", "forbidden"}:
        get_log(part).warning("access denied", **refusal_fields(error))


def refusal_fields(error: LedgerError) -> dict[str, str]:
    """Return log fields that say why something was refused, without quoting what was received."""
    facts = {"code": error.code}
    words = _QUOTES.sub("", error.what).strip()
    if words and not _POSSIBLY_PRIVATE.search(words):
        facts["reason"] = words
    if error.what not in _NAMED_BY_SENDER and _FIELD.fullmatch(error.where):
        facts["field"] = error.where
    if isinstance(error, RuleViolation):
        facts["rule"] = error.rule
    return facts
