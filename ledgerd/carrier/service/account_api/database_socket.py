"""Gives commands and the node access to the database of a running service, through a socket.

This is needed because DuckDB does not let other processes open a file while one writes it. Requests and responses are a
line of JSON each. While the service writes a copy, it sends spaces before the response, to show that it is working.

Source: docs/operate/settlement-service.md, "The tables".
"""

import socket
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any, Final

import msgspec

from ledger.errors import LedgerError, StoreError, StoreLocked
from ledger.storage.durable_files import disk_errors, is_directory, is_present
from ledger.texts import Command, Setting, Text
from ledger.util.time_units import DAY_MS
from ledgerd.base.runtime.clock import format_time
from ledgerd.base.runtime.control_socket import listening, socket_address
from ledgerd.base.runtime.copies.scratch_files import (
    OWN_PREFIX,
    is_stem,
    new_stem,
    remove_abandoned,
    remove_copy,
    scratch_stem,
)
from ledgerd.base.runtime.logs import get_log
from ledgerd.carrier.billing.accounts.remote_database import RemoteReader, serve_queries
from ledgerd.carrier.billing.legs.call_database import FILE_NAME, DatabaseReader, LocalReader, open_read_only
from ledgerd.carrier.billing.postings.views import Gap
from ledgerd.carrier.billing.statements.account_log import SYNC_WAIT_S
from ledgerd.carrier.billing.sums.account_calls import read_calendar, read_gaps
from ledgerd.carrier.billing.sums.billing_totals import DestinationLine, read_destination_lines
from ledgerd.carrier.billing.sums.overview import count_ignored_records
from ledgerd.carrier.mediation.trunks.move_gate import MOVING, MoveGate
from ledgerd.carrier.service.account_api.database_copy import copied_bytes, repeating, write_copy
from ledgerd.carrier.service.account_api.page_requests import REQUEST_BYTES_MAX, WebPageRequest, WebPageResponse
from ledgerd.carrier.service.account_api.page_service import PageService
from ledgerd.rating.periods import Days

CONNECTIONS_MAX: Final = 8
"""Number of connections at the same time."""
START_TIMEOUT_S: Final = 10.0
"""Time in which a service that has opened the database must answer requests."""
RETRY_S: Final = 0.1
RESPONSE_TIMEOUT_S: Final = 600.0
"""Time to wait for a response, or for the next sign that a copy is being written."""
CLIENT_TIMEOUT_S: Final = 10.0
"""Clients that send or read nothing for this long are disconnected."""
_RETRY_AFTER_MOVE: Final = f"{MOVING}. Retry in a minute"


class DatabaseRequest(msgspec.Struct, frozen=True, omit_defaults=True):
    """Asks for differing calls, a copy of the database, the totals of a statement, or the data of a page."""

    after_ms: int = 0
    partner: str = ""
    most: int = 0
    copy: bool = False
    days: Days | None = None
    """The first and the last day of a statement."""
    page: WebPageRequest | None = None
    """Answered with a ``WebPageResponse``."""
    height: int = 0
    """Wait until the service has read this block."""
    queries: bool = False
    """After the response, answer queries on this connection (see ``remote_database``)."""
    moves: int | None = None
    """From the command's first response. Its queries fail once a further move has begun."""
    allows_open_moves: bool = False
    """Answer even while calls are between two accounts. A backup has the move too, and completes it."""
    stem: str = ""
    """For the name of a copy; the client has locked it (see ``scratch_files``)."""
    checks_progress: bool = False
    """Wait some time until all final calls with ``partner`` are compared, and report it if they are not."""


class DatabaseResponse(msgspec.Struct, frozen=True):
    """The response to a ``DatabaseRequest``."""

    time_ms: int
    """Time of the last block; used to request later differences."""
    differences: list[dict[str, Any]]
    copy: str = ""
    """Name of a file in the same folder; the client deletes it."""
    error: str = ""
    lines: list[DestinationLine] = []
    """Totals for a statement."""
    left_out: dict[str, int] = {}
    """Number of our own records in the period of a statement that name no partner, by reason."""
    gaps: list[Gap] = []
    time_zone: str = "UTC"
    has_queries: bool = False
    """Whether queries are answered now."""
    moves: int | None = None
    """How many moves between accounts the service has begun; None if this database has none."""
    incomplete: str = ""
    """With ``checks_progress``: why some calls have not been compared; empty if all have been."""


@contextmanager
def serve_socket(
    folder: Path,
    tables: LocalReader,
    pages: PageService | None = None,
    gate: MoveGate | None = None,
    why_incomplete: Callable[[str], str] = lambda _partner: "",
) -> Iterator[None]:
    """Answer requests to the socket in ``folder``, in separate threads, until the ``with`` block ends.

    gate: makes commands see the accounts as they are before a move or after it. why_incomplete: returns
    ``DatabaseResponse.incomplete`` for a partner.
    """
    remove_abandoned(folder)
    with listening(folder, backlog=8) as listener:
        arguments = listener, folder, tables, pages, gate, why_incomplete
        threading.Thread(target=_accept_connections, args=arguments, name="accept", daemon=True).start()
        yield


def request_database(folder: Path, request: DatabaseRequest) -> DatabaseResponse:
    """Send a request to the running service, or read the database if none is running. Raises StoreError."""
    with ExitStack() as stack:
        source = _connect_or_open(folder, stack)
        if isinstance(source, LocalReader):
            response = answer_request(request, folder, source)
            return msgspec.structs.replace(response, incomplete=_why_outdated(request, response.time_ms))
        return _send_request(source, request, folder)


def _why_outdated(request: DatabaseRequest, read_until_ms: int) -> str:
    """Return ``DatabaseResponse.incomplete`` for a database whose service is not running."""
    # A period ends up to half a day after midnight UTC, and its last calls are recorded and compared later still.
    is_period_read = request.days is not None and (request.days[1] + 2) * DAY_MS <= read_until_ms
    if not request.checks_progress or is_period_read:
        return ""
    progress = (
        f"it has read the records until {format_time(read_until_ms)}" if read_until_ms else "it has read no records"
    )
    return f"the settlement service is not running, and {progress}"


@contextmanager
def temporary_copy(
    folder: Path, *, allows_open_moves: bool = False, show_size: Callable[[int], None] = lambda _: None
) -> Iterator[Path]:
    """Yield a copy of the database, which is deleted at the end unless it was moved. Raises StoreError.

    show_size: is called from another thread with the bytes that have been copied so far.
    """
    with ExitStack() as stack:
        # Without the folder, the request fails with a better message.
        stem = folder / new_stem(OWN_PREFIX)
        if is_directory(folder):
            with disk_errors(folder):
                stem = stack.enter_context(scratch_stem(folder, OWN_PREFIX))
        request = DatabaseRequest(copy=True, allows_open_moves=allows_open_moves, stem=stem.name)
        with repeating(lambda: show_size(copied_bytes(stem))):
            path = folder / request_database(folder, request).copy
        yield path


@contextmanager
def open_database(folder: Path, height: int = 0) -> Iterator[DatabaseReader]:
    """Yield a reader of the database, whether or not its service is running. Raises StoreError.

    height: wait for some time until a running service has read this block.
    """
    with ExitStack() as stack:
        source = _connect_or_open(folder, stack)
        if isinstance(source, LocalReader):
            tables: DatabaseReader = source
        else:
            first = _send_request(source, DatabaseRequest(most=1, height=height, queries=True), folder)
            source.close()
            tables = RemoteReader(partial(_connect_for_queries, folder, first.moves))
        tables.as_of_height = height or None
        yield tables


def _connect_or_open(folder: Path, stack: ExitStack) -> socket.socket | LocalReader:
    """Connect to the service, or open its database if it is not running. ``stack`` closes either."""
    deadline = time.monotonic() + START_TIMEOUT_S
    while True:
        if (connection := _connect(folder)) is not None:
            return stack.enter_context(connection)
        if not is_present(folder / FILE_NAME):
            hint = Text(
                Command("ledger-settle run"),
                " creates the database. If the service uses another directory, specify it with ",
                Setting("folder"),
            )
            raise StoreError("the settlement database does not exist yet", where=str(folder), hint=hint)
        try:
            return stack.enter_context(open_read_only(folder / FILE_NAME))
        except StoreLocked:
            # A service that has just started has the database open before it accepts requests: try again.
            if time.monotonic() >= deadline:
                raise
        time.sleep(RETRY_S)


def _connect(folder: Path) -> socket.socket | None:
    """Return a connection to the service; None if it is not running."""
    connection = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        connection.settimeout(RESPONSE_TIMEOUT_S)
        with socket_address(folder) as address:
            connection.connect(address)
    except OSError as error:
        connection.close()
        if isinstance(error, FileNotFoundError | ConnectionRefusedError):
            return None
        raise _no_response(folder, error) from None
    return connection


def _connect_for_queries(folder: Path, moves: int | None) -> socket.socket:
    connection = _connect(folder)
    if connection is None:
        raise StoreError("the settlement service has stopped", where=str(folder), hint="Retry")
    try:
        _send_request(connection, DatabaseRequest(queries=True, moves=moves), folder)
    except StoreError:
        connection.close()
        raise
    return connection


def _send_request(connection: socket.socket, request: DatabaseRequest, folder: Path) -> DatabaseResponse:
    try:
        connection.sendall(msgspec.json.encode(request) + b"\n")
        with connection.makefile("rb") as answer:
            response = msgspec.json.decode(answer.readline(), type=DatabaseResponse)
    except (OSError, msgspec.DecodeError) as error:
        raise _no_response(folder, error) from None
    if response.error:
        raise StoreError(response.error, where=str(folder))
    return response


def _no_response(folder: Path, error: Exception) -> StoreError:
    return StoreError(f"the settlement service is not responding: {error}", where=str(folder))


def answer_request(
    request: DatabaseRequest, folder: Path, tables: LocalReader, report: Callable[[], object] = lambda: None
) -> DatabaseResponse:
    """Return the response to a request. report: is called while a copy is written. Raises StoreError."""
    if request.queries:
        return DatabaseResponse(0, [], has_queries=True)
    if request.copy:
        stem = request.stem if is_stem(request.stem, OWN_PREFIX) else new_stem(OWN_PREFIX)
        return DatabaseResponse(0, [], write_copy(tables, folder / stem, report).name)
    time_ms = tables.read_position().time_ms
    if request.days is not None:
        lines = read_destination_lines(tables, request.partner, *request.days)
        gaps = read_gaps(tables, request.partner, request.days)
        zone = read_calendar(tables, request.partner).zone_on(request.days[1])
        left_out = count_ignored_records(tables, request.days)
        return DatabaseResponse(time_ms, [], lines=lines, left_out=left_out, gaps=gaps, time_zone=zone)
    rows = tables.differences(request.after_ms, time_ms, partner=request.partner, limit=request.most)
    return DatabaseResponse(time_ms, msgspec.to_builtins(rows))


def _answer_between_moves(
    request: DatabaseRequest, folder: Path, tables: LocalReader, *, gate: MoveGate, report: Callable[[], object]
) -> DatabaseResponse:
    """Return a response that no move has affected in part. Raises StoreError."""
    while (moves := gate.wait_in_thread()) is not None and request.moves in {None, moves}:
        response = answer_request(request, folder, tables, report)
        if moves == gate.closings:
            return msgspec.structs.replace(response, moves=moves)
        if response.copy:
            (folder / response.copy).unlink()
    return DatabaseResponse(0, [], error=_RETRY_AFTER_MOVE)


def _find_later_move(gate: MoveGate | None, moves: int | None) -> str:
    return _RETRY_AFTER_MOVE if gate is not None and moves not in {None, gate.closings} else ""


def _accept_connections(
    listener: socket.socket,
    folder: Path,
    tables: LocalReader,
    pages: PageService | None,
    gate: MoveGate | None,
    why_incomplete: Callable[[str], str],
) -> None:
    slots = threading.BoundedSemaphore(CONNECTIONS_MAX)

    def serve(connection: socket.socket) -> None:
        response = None
        with connection, connection.makefile("rb") as lines, suppress(OSError):
            try:
                connection.settimeout(CLIENT_TIMEOUT_S)
                response = _answer_line(
                    lines.readline(REQUEST_BYTES_MAX),
                    folder=folder,
                    tables=tables,
                    pages=pages,
                    gate=gate,
                    why_incomplete=why_incomplete,
                    report=partial(connection.sendall, b" "),
                )
                has_queries = isinstance(response, DatabaseResponse) and response.has_queries
                connection.sendall(msgspec.json.encode(response) + (b"\n" if has_queries else b""))
            except OSError:
                if isinstance(response, DatabaseResponse) and response.copy:
                    remove_copy((folder / response.copy).with_suffix(""))
                raise
            finally:
                slots.release()
            if has_queries and isinstance(response, DatabaseResponse):
                # A command may wait for the chain, or for its user, between two queries.
                connection.settimeout(None)
                serve_queries(connection, lines, tables, partial(_find_later_move, gate, response.moves))

    while True:
        slots.acquire()
        try:
            connection, _ = listener.accept()
        except OSError:
            return
        threading.Thread(target=serve, args=(connection,), name="answer", daemon=True).start()


def _answer_line(
    data: bytes,
    *,
    folder: Path,
    tables: LocalReader,
    pages: PageService | None,
    gate: MoveGate | None,
    why_incomplete: Callable[[str], str],
    report: Callable[[], object],
) -> DatabaseResponse | WebPageResponse:
    """Return the response to a line of JSON, or an error."""
    try:
        request = msgspec.json.decode(data, type=DatabaseRequest)
        if request.page is not None and pages is not None:
            return pages.answer(request.page)
        if request.height:
            tables.wait_until_synced(request.height, SYNC_WAIT_S)
        incomplete = why_incomplete(request.partner) if request.checks_progress else ""
        if gate is None or request.allows_open_moves:
            response = answer_request(request, folder, tables, report)
        else:
            response = _answer_between_moves(request, folder, tables, gate=gate, report=report)
        return msgspec.structs.replace(response, incomplete=incomplete)
    except (LedgerError, msgspec.DecodeError) as error:
        reason = error.sentence() if isinstance(error, LedgerError) else f"invalid request: {error}"
        return DatabaseResponse(0, [], error=reason)
    except Exception as error:  # noqa: BLE001 - a question ends nothing but its own answer
        get_log("ledger-settle").error("database request failed", exc_info=error)
        return DatabaseResponse(0, [], error="internal error; see the settlement service log")
