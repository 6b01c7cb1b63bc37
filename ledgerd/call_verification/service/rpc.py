"""Remote procedure calls: calls methods of objects that may be in another process of this program.

A method is found by its name, such as ``UserRegistrations.find``. Its annotations say how arguments and result are
decoded, so both processes have to run the same program.
"""

import asyncio
from collections.abc import Awaitable, Callable
from functools import cache
from inspect import isawaitable
from itertools import count
from pathlib import Path
from typing import Any, Concatenate, Final, Protocol, get_type_hints, overload

import msgspec

from ledger.errors import LedgerError
from ledgerd.base.http.errors import TITLES, ServiceDown
from ledgerd.base.runtime.logs import format_traceback, get_log, run_in_background
from ledgerd.call_verification.service.framing import FrameConnection

_ERRORS: Final = {kind.code: kind for kind in TITLES}


class RpcObjects(Protocol):
    """Objects whose methods can be called, in this process or another one; one object of each class."""

    def notify[**P](self, method: Callable[Concatenate[Any, P], object], *args: P.args, **kwargs: P.kwargs) -> bool:
        """Call a method without waiting for it; return False if that is impossible. Takes positional arguments only."""

    @overload
    async def request[**P, T](
        self, method: Callable[Concatenate[Any, P], Awaitable[T]], *args: P.args, **kwargs: P.kwargs
    ) -> T: ...
    @overload
    async def request[**P, T](
        self, method: Callable[Concatenate[Any, P], T], *args: P.args, **kwargs: P.kwargs
    ) -> T: ...
    async def request(self, method: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        """Call a method, and return its result.

        Raises the LedgerError that the method has raised, or ServiceDown if the other process has ended.
        """


class LocalObjects:
    """Calls methods of objects in this process; see ``RpcObjects``."""

    def __init__(self, *objects: object) -> None:
        self._by_class: dict[str, object] = {}
        for target in objects:
            self.add(target)

    def add(self, target: object) -> None:
        """Add an object whose methods can be called."""
        self._by_class |= {kind.__name__: target for kind in type(target).__mro__}

    def call(self, name: str, args: Any) -> Any:
        """Call the method with a qualified name, such as ``UserRegistrations.find``, and return its result."""
        kind, _, method = name.rpartition(".")
        return getattr(self._by_class[kind], method)(*args)

    def method(self, name: str) -> Callable[..., Any]:
        """Return a method from its class, given its qualified name, to read its annotations."""
        kind, _, method = name.rpartition(".")
        found: Callable[..., Any] = getattr(type(self._by_class[kind]), method)
        return found

    def notify(self, method: Callable[..., Any], *args: Any, **_kwargs: Any) -> bool:
        """Call a method of an object in this process; see ``RpcObjects.notify``."""
        self.call(method.__qualname__, args)
        return True

    async def request(self, method: Callable[..., Any], *args: Any, **_kwargs: Any) -> Any:
        """Call a method of an object in this process, and return its result; see ``RpcObjects.request``."""
        result = self.call(method.__qualname__, args)
        return await result if isawaitable(result) else result


class _Call(msgspec.Struct, array_like=True, tag=True):
    """A message that asks the other process to call a method."""

    number: int
    """The ``_Result`` has the same number; 0 if no result is wanted."""
    method: str
    arguments: msgspec.Raw


class _Result(msgspec.Struct, array_like=True, tag=True):
    """A message with the result of the method that a ``_Call`` asked for, or with its error."""

    number: int
    value: msgspec.Raw
    error: LedgerError | None = None


class RemoteObjects(FrameConnection):
    """Calls methods of objects in another process over a socket, and lets that process call methods of objects here.

    Attributes:
        own: the objects of this process.
        has_dropped: whether a method call was dropped because the other process had not read millions of bytes.
    """

    length_bytes = 4
    frame_bytes_max = 1 << 30
    unsent_bytes_max = 16 * 1024 * 1024

    def __init__(self, own: LocalObjects, on_end: Callable[[], object]) -> None:
        """on_end: called when the connection has ended."""
        super().__init__()
        self.own = own
        self.has_dropped = False
        self._on_end = on_end
        self._numbers = count(1)
        self._results: dict[int, asyncio.Future[msgspec.Raw]] = {}
        self._tasks: set[asyncio.Task[None]] = set()

    def notify(self, method: Callable[..., Any], *args: Any, **_kwargs: Any) -> bool:
        """Call a method in the other process without waiting; see ``RpcObjects.notify``."""
        return self._call(0, method, args)

    async def request(self, method: Callable[..., Any], *args: Any, **_kwargs: Any) -> Any:
        """Call a method in the other process, and return its result; see ``RpcObjects.request``."""
        number = next(self._numbers)
        future = self._results[number] = asyncio.get_running_loop().create_future()
        try:
            if not self._call(number, method, args):
                raise _service_down_error()
            return msgspec.msgpack.decode(
                await future, type=_argument_and_result_types(method)[1], dec_hook=_decode_other
            )
        finally:
            del self._results[number]

    def close(self) -> None:
        """Disconnect after everything was sent."""
        if self.transport is not None:
            self.transport.close()

    def _call(self, number: int, method: Callable[..., Any], args: tuple[Any, ...]) -> bool:
        is_sent = self._send(_Call(number, method.__qualname__, _encode_value(_with_defaults(method, args))))
        self.has_dropped |= self.transport is not None and not is_sent
        return is_sent

    def _send(self, message: _Call | _Result) -> bool:
        return self.send_frame(msgspec.msgpack.encode(message, enc_hook=_encode_other))

    def connection_lost(self, error: Exception | None) -> None:
        """End all requests that have no result yet with the error ServiceDown."""
        super().connection_lost(error)
        for future in self._results.values():
            if not future.done():
                future.set_exception(_service_down_error())
        self._on_end()

    def frame_received(self, frame: bytes) -> None:
        """Run a method that the other process calls, or process the result of a method that this process has called."""
        try:
            message = _DECODER.decode(frame)
            if isinstance(message, _Call):
                self._run_call(message)
                return
            future = self._results.get(message.number)
            if future is None or future.done():
                return
            if message.error is not None:
                future.set_exception(message.error)
            else:
                future.set_result(message.value)
        except Exception as error:  # noqa: BLE001 - one call must not end the connection
            get_log("calls").error("call between processes failed", traceback=format_traceback(error))

    def _run_call(self, call: _Call) -> None:
        arguments = msgspec.msgpack.decode(
            call.arguments, type=_argument_and_result_types(self.own.method(call.method))[0], dec_hook=_decode_other
        )
        try:
            result = self.own.call(call.method, arguments)
        except LedgerError as error:
            self._send(_Result(call.number, _encode_value(None), error))
            return
        if isawaitable(result):
            task = run_in_background(self._send_awaited_result(call.number, result))
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)
        elif call.number:
            self._send(_Result(call.number, _encode_value(result)))

    async def _send_awaited_result(self, number: int, result: Awaitable[Any]) -> None:
        try:
            self._send(_Result(number, _encode_value(await result)))
        except LedgerError as error:
            self._send(_Result(number, _encode_value(None), error))


def _service_down_error() -> ServiceDown:
    return ServiceDown(
        "the call service process is not running", hint="The process is starting. Retry in a few seconds"
    )


@cache
def _argument_and_result_types(method: Callable[..., Any]) -> tuple[Any, Any]:
    """Return the types of a method's arguments, as one tuple, and of its result."""
    hints = get_type_hints(method, include_extras=True)
    result = hints.pop("return")
    return tuple[tuple(hints.values())], result  # type: ignore[misc]


def _with_defaults(method: Callable[..., Any], args: tuple[Any, ...]) -> tuple[Any, ...]:
    """Return all arguments of a method call; arguments that it leaves out have their default values."""
    missing = method.__code__.co_argcount - 1 - len(args)  # but for self
    return (*args, *(method.__defaults__ or ())[-missing:]) if missing else args


def _encode_value(value: Any) -> msgspec.Raw:
    return msgspec.Raw(msgspec.msgpack.encode(value, enc_hook=_encode_other))


def _encode_other(value: Any) -> Any:
    """Return a Path or LedgerError as something that msgspec can encode."""
    if isinstance(value, Path):
        return str(value)
    return value.code, value.what, value.where, value.expected, value.actual, value.hint


def _decode_other(kind: type, parts: Any) -> Path | LedgerError:
    if kind is Path:
        return Path(parts)
    code, what, where, expected, actual, hint = parts
    return _ERRORS.get(code, LedgerError)(what, where=where, expected=expected, actual=actual, hint=hint)


_DECODER: Final = msgspec.msgpack.Decoder(_Call | _Result, dec_hook=_decode_other)
