"""Lets a shell start the installed commands as copies, see ``warm_start``.

The shell finds a small stand-in under each command's name. It hands its arguments, environment and standard files to
this process, which runs the installed command as a copy. The stand-in passes on signals, and ends as the copy does.
"""

import json
import os
import socket
import socketserver
import sys
import tempfile
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from select import select

from harness.warm_script import needs_cold_start
from harness.warm_start import POLL_S, REQUEST_BYTES_MAX, Copy

COMMANDS = ("ledgerd", "ledgerctl", "ledger-agent", "ledger-verify", "ledger-settle")
INSTALLED = Path(sys.executable).parent
STAND_IN = """#!{python} -IS
import json, os, signal, socket, sys

command = [{command!r}, *sys.argv[1:]]
server = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
server.connect({address!r})
forwarded = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
before = signal.pthread_sigmask(signal.SIG_BLOCK, forwarded)
socket.send_fds(server, [json.dumps([command, dict(os.environ), os.getcwd()]).encode()], [0, 1, 2])
pid = int(server.recv(32))
for number in forwarded:
    signal.signal(number, lambda number, _: server.send(bytes([number])))
signal.pthread_sigmask(signal.SIG_SETMASK, before)
if not pid:
    os.execv(command[0], command)
status = int(server.recv(32))
os._exit(status if status >= 0 else 128 - status)
"""


class Handler(socketserver.BaseRequestHandler):
    """Runs one command for a stand-in."""

    def handle(self) -> None:
        """Answer with the copy's id, or 0 if the command needs a cold start; then with its exit status."""
        data, files, _, _ = socket.recv_fds(self.request, REQUEST_BYTES_MAX, 3)
        try:
            command, environment, folder = json.loads(data)
            if needs_cold_start(command, environment):
                self.request.send(b"0")
                return
            copy = Copy(command, files, environment=environment, folder=Path(folder))
        finally:
            for file in files:
                os.close(file)
        try:
            self.request.send(str(copy.pid).encode())
            while copy.poll() is None:
                if select([self.request], [], [], POLL_S)[0]:
                    if not (number := self.request.recv(1)):
                        return  # the stand-in was killed
                    copy.send_signal(number[0])
            self.request.send(str(copy.returncode).encode())
        finally:
            copy.kill()
            copy.wait()


class Server(socketserver.ThreadingUnixStreamServer):
    """Takes the requests of stand-ins."""

    socket_type = socket.SOCK_SEQPACKET
    daemon_threads = True


@contextmanager
def warm_commands() -> Iterator[Path]:
    """Yield a folder of stand-ins, to be put first on a shell's PATH."""
    with tempfile.TemporaryDirectory(prefix="warm-") as name, Server(f"{name}/socket", Handler) as server:
        for command in COMMANDS:
            path = Path(name, command)
            fields = {"python": sys.executable, "command": str(INSTALLED / command), "address": server.server_address}
            path.write_text(STAND_IN.format(**fields))
            path.chmod(0o700)
        thread = threading.Thread(target=server.serve_forever)
        thread.start()
        try:
            yield Path(name)
        finally:
            server.shutdown()
            thread.join()
