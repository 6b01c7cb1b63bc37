"""Lets a long check say what it is doing. Nothing is shown unless a caller listens."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar

_listener: ContextVar[Callable[[str], None] | None] = ContextVar("progress", default=None)


def report_progress(step: str) -> None:
    """Announce the step that begins now, such as ``Rating the calls``."""
    if (listener := _listener.get()) is not None:
        listener(step)


@contextmanager
def listen_to_progress(listener: Callable[[str], None] | None) -> Iterator[None]:
    """Pass the steps within the context to ``listener``. With None, they are hidden from an outer listener."""
    token = _listener.set(listener)
    try:
        yield
    finally:
        _listener.reset(token)
