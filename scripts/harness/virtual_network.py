"""Stream sockets in memory, and an event loop for them. Waiting for them lets virtual time pass.

Nothing outside this process can be reached. The socket pairs that lead to child processes stay real.
"""

import asyncio
import errno
import io
import itertools
import os
import selectors
import socket
import ssl
import threading
from collections import deque
from functools import partial
from pathlib import Path

_RealSocket = socket.socket
FIRST_PORT = 40_000
FIRST_DESCRIPTOR = 1 << 24
"""Above that of any real file."""
TLS_READ_BYTES = 1 << 16


class MemoryNetwork:
    """The listeners of one machine.

    Attributes:
        connections: for each connection so far, the thread that made it, and the port or path.
    """

    def __init__(self):
        self.listeners, self.sockets, self.connections = {}, {}, []
        self.ports, self.descriptors = itertools.count(FIRST_PORT), itertools.count(FIRST_DESCRIPTOR)

    def install(self, patch):
        """Make all new sockets and event loops use this network. patch: a ``pytest.MonkeyPatch``."""
        network = self

        class Socket(_RealSocket):
            def __new__(cls, family=socket.AF_INET, type=socket.SOCK_STREAM, proto=0, fileno=None):  # noqa: A002
                return super().__new__(cls) if fileno is not None else MemorySocket(network, family, type, proto)

        patch.setattr(socket, "socket", Socket)
        patch.setattr(ssl.SSLContext, "wrap_socket", _wrap_client)
        patch.setattr(asyncio.events, "new_event_loop", partial(_Loop, self))
        patch.setattr(asyncio, "new_event_loop", partial(_Loop, self))


def _error(number):
    return OSError(number, os.strerror(number))


class MemorySocket:
    """As much of a stream socket as asyncio, aiohttp and ``http.client`` use. Sending never waits."""

    def __init__(self, network, family, kind, proto):
        self.family, self.type, self.proto = family, kind, proto
        self.on_change = None
        self._network, self._descriptor = network, next(network.descriptors)
        self._address = self._key = self._peer = self._timeout_s = None
        self._received, self._accepted, self._changed = bytearray(), deque(), threading.Condition()
        self._is_at_end = self._is_closed = False
        self._users = 1
        network.sockets[self._descriptor] = self

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.close()

    @property
    def is_readable(self):
        return bool(self._received or self._accepted or self._is_at_end)

    def fileno(self):
        return -1 if self._is_closed else self._descriptor

    def detach(self):
        """Return a real descriptor, which the caller can close."""
        return os.open(os.devnull, os.O_RDONLY)

    def getsockname(self):
        return self._address

    def getpeername(self):
        if self._peer is None:
            raise _error(errno.ENOTCONN)
        return self._peer.getsockname()

    def settimeout(self, seconds):
        self._timeout_s = seconds

    def gettimeout(self):
        return self._timeout_s

    def setblocking(self, is_blocking):
        self._timeout_s = None if is_blocking else 0

    def setsockopt(self, *_):
        """No option has an effect."""

    def getsockopt(self, _level, _option, size=None):
        """Return nothing in the form of a real socket: bytes if a size is given, else a number."""
        return 0 if size is None else b""

    def _key_of(self, address):
        if self.family != socket.AF_UNIX:
            return address[1]
        return address if _is_abstract(address) else os.path.realpath(address)

    def bind(self, address):
        if self.family != socket.AF_UNIX:
            address = address[0], address[1] or next(self._network.ports)
        elif not _is_abstract(address):
            Path(address).touch(exist_ok=False)
        if (key := self._key_of(address)) in self._network.listeners:
            raise _error(errno.EADDRINUSE)
        self._address, self._key = address, key

    def listen(self, _backlog=0):
        self._network.listeners[self._key] = self

    def connect(self, address):
        network, key = self._network, self._key_of(address)
        network.connections.append((threading.current_thread(), key))
        if (listener := network.listeners.get(key)) is None:
            raise _error(errno.ECONNREFUSED)
        self._address = "" if self.family == socket.AF_UNIX else ("127.0.0.1", next(network.ports))
        self._peer = other = MemorySocket(network, self.family, self.type, self.proto)
        other._address, other._peer = address, self
        listener._change(partial(listener._accepted.append, other))  # noqa: SLF001 - a socket too

    def accept(self):
        with self._changed:
            self._wait_until_readable()
            if not self._accepted:
                raise _error(errno.EINVAL)
            return (accepted := self._accepted.popleft()), accepted.getpeername()

    def send(self, data):
        if self._peer._is_at_end:  # noqa: SLF001 - a socket too
            raise _error(errno.EPIPE)
        self._peer._change(partial(self._peer._received.extend, data := bytes(data)))  # noqa: SLF001 - a socket too
        return len(data)

    sendall = send

    def sendmsg(self, buffers):
        return self.send(b"".join(buffers))

    def recv(self, size):
        with self._changed:
            self._wait_until_readable()
            data = bytes(self._received[:size])
            del self._received[:size]
            return data

    def recv_into(self, buffer):
        data = self.recv(len(buffer))
        buffer[: len(data)] = data
        return len(data)

    def makefile(self, mode):
        """Return a file for reading, which keeps the socket open."""
        assert mode == "rb"
        self._users += 1
        return io.BufferedReader(socket.SocketIO(self, mode))

    def _decref_socketios(self):
        self._users -= 1
        if not self._users:
            self.shutdown(socket.SHUT_RDWR)
            del self._network.sockets[self._descriptor]

    def shutdown(self, how):
        if self._network.listeners.get(self._key) is self:
            del self._network.listeners[self._key]
        while self._accepted:
            self._accepted.popleft().close()
        for end in filter(None, (self._peer, self if how == socket.SHUT_RDWR else None)):
            end._change(partial(setattr, end, "_is_at_end", True))  # noqa: SLF001 - a socket too

    def close(self):
        if not self._is_closed:
            self._is_closed = True
            self._decref_socketios()

    def _change(self, change):
        with self._changed:
            change()
            self._changed.notify_all()
        if self.on_change is not None:
            self.on_change()

    def _wait_until_readable(self):
        if not self._changed.wait_for(lambda: self.is_readable, self._timeout_s):
            raise TimeoutError("timed out") if self._timeout_s else _error(errno.EAGAIN)


def _wrap_client(context, plain, *, server_hostname):
    return _TlsClient(context, plain, server_hostname)


class _TlsClient:
    """As much of an ``ssl.SSLSocket`` as ``http.client`` uses."""

    def __init__(self, context, plain, server_hostname):
        self._plain, self._incoming, self._outgoing = plain, ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_hostname=server_hostname)
        self.getpeercert, self.close = self._tls.getpeercert, plain.close
        self._decref_socketios = plain._decref_socketios  # noqa: SLF001 - a socket too
        self._exchange(self._tls.do_handshake)

    def _exchange(self, operation):
        while True:
            try:
                result = operation()
            except ssl.SSLWantReadError:
                self._flush()
                if not self._incoming.write(self._plain.recv(TLS_READ_BYTES)):
                    self._incoming.write_eof()
            else:
                self._flush()
                return result

    def _flush(self):
        if self._outgoing.pending:
            self._plain.send(self._outgoing.read())

    def sendall(self, data):
        self._exchange(partial(self._tls.write, data))

    def recv_into(self, buffer):
        try:
            return self._exchange(partial(self._tls.read, len(buffer), buffer))
        except ssl.SSLEOFError:
            return 0

    def makefile(self, mode):
        self._plain._users += 1  # noqa: SLF001 - a socket too
        return io.BufferedReader(socket.SocketIO(self, mode))


def _is_abstract(address):
    return os.fsencode(address).startswith(b"\0")


class _Selector(selectors.SelectSelector):
    def __init__(self, network):
        super().__init__()
        self._network, self._woken = network, threading.Event()
        self.wake = self._woken.set

    def register(self, fileobj, events, data=None):
        key = super().register(fileobj, events, data)
        self._network.sockets[key.fd].on_change = self.wake
        return key

    def select(self, timeout=None):
        if not (ready := self._ready()) and timeout != 0:
            self._woken.wait(timeout)
            self._woken.clear()
            return self._ready()
        return ready

    def _ready(self):
        sockets = self._network.sockets
        return [
            (key, events)
            for key in self._fd_to_key.values()
            if key.fd in sockets
            and (events := key.events & (selectors.EVENT_WRITE | selectors.EVENT_READ * sockets[key.fd].is_readable))
        ]


class _Loop(asyncio.SelectorEventLoop):
    """Other threads wake it through its selector, instead of a socket pair."""

    def __init__(self, network):
        selector = _Selector(network)
        self._write_to_self = selector.wake
        super().__init__(selector)

    def _make_self_pipe(self):
        pass

    def _close_self_pipe(self):
        pass
