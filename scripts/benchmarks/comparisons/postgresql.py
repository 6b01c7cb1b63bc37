"""A PostgreSQL server with its default settings, for the programs that the ledger is compared with."""

import os
import pwd
import shutil
import signal
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final, NamedTuple

import psycopg

from benchmarks.comparisons.peer_programs import START_S, MissingPeerError
from benchmarks.rigs.processes import tree_cpu_s
from ledgerd.setup.free_ports import HOST, free_ports

USER: Final = "bench"
DATABASE: Final = "postgres"


class Database(NamedTuple):
    """A running server."""

    port: int
    pid: int

    def execute(self, statements: str) -> list[tuple[Any, ...]]:
        """Run SQL, and return its rows if it has any."""
        with psycopg.connect(host=HOST, port=self.port, user=USER, dbname=DATABASE, autocommit=True) as connection:
            cursor = connection.execute(statements.encode())
            return cursor.fetchall() if cursor.description else []

    def cpu_s(self) -> float:
        """Return the CPU time of all its processes so far."""
        return tree_cpu_s(self.pid)


@contextmanager
def running_database() -> Iterator[Database]:
    """Run an empty server on loopback. Raises MissingPeerError if PostgreSQL is not installed."""
    programs = _find_programs()
    (port,) = free_ports(1)
    with tempfile.TemporaryDirectory(prefix="ledgerd-bench-") as directory:
        launch: dict[str, Any] = {"cwd": directory, "stdout": subprocess.DEVNULL}
        # PostgreSQL refuses to run as root.
        if os.geteuid() == 0:
            nobody = pwd.getpwnam("nobody")
            os.chown(directory, nobody.pw_uid, nobody.pw_gid)
            launch |= {"user": nobody.pw_uid, "group": nobody.pw_gid}
        data = Path(directory) / "data"
        options = ["-U", USER, "-A", "trust", "-E", "UTF8", "--locale=C", "--no-sync"]
        subprocess.run([programs / "initdb", "-D", data, *options], check=True, **launch)
        options = [
            f"--listen_addresses={HOST}",
            f"--port={port}",
            "--unix_socket_directories=",
            "--log_min_messages=fatal",
        ]
        with subprocess.Popen([programs / "postgres", "-D", data, *options], **launch) as server:
            try:
                database = Database(port, server.pid)
                _wait_until_ready(database)
                yield database
            finally:
                # After SIGTERM, it would wait for its clients to leave.
                server.send_signal(signal.SIGINT)


def _find_programs() -> Path:
    """Return the directory of the server's programs. Debian has them off the path."""
    folders = [*map(str, sorted(Path("/usr/lib/postgresql").glob("*/bin"), reverse=True)), *os.get_exec_path()]
    initdb = shutil.which("initdb", path=os.pathsep.join(folders))
    if initdb is None:
        raise MissingPeerError("needs the PostgreSQL server")
    return Path(initdb).parent


def _wait_until_ready(database: Database) -> None:
    deadline_s = time.monotonic() + START_S
    while True:
        try:
            database.execute("SELECT 1")
        except psycopg.OperationalError:
            if time.monotonic() > deadline_s:
                raise
            time.sleep(0.2)
        else:
            return
