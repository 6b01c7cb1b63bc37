"""PostgreSQL and MariaDB on this machine, for tests: each in a folder of its own, on a socket and a loopback port."""

import copy
import os
import shutil
import signal
import socket
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any, ClassVar, Final

import psycopg
import pymysql

from ledgerd.setup.free_ports import free_ports
from tests.kits.processes import children_of, is_gone
from tests.kits.tls_kit import write_certificate
from tests.kits.waiting import wait_until

START_S: Final = 60.0
USER: Final = "reader"
PASSWORD: Final = "s3cret word"
ADMIN: Final = "admin"
NOBODY: Final = "nobody"
SMALL: Final = ("--innodb-log-file-size=4M", "--innodb-buffer-pool-size=16M", "--innodb-flush-method=nosync")
"""Of MariaDB: little to write, and nothing to wait for."""


def find_program(name: str) -> str:
    """Return the path of a server's program, empty if it is not installed. Debian has PostgreSQL's off the path."""
    folders = [*map(str, sorted(Path("/usr/lib/postgresql").glob("*/bin"), reverse=True)), "/usr/sbin", "/usr/bin"]
    return shutil.which(name, path=os.pathsep.join(folders)) or ""


def missing_programs(kind: type[Server]) -> str:
    """Return which programs of a server are not installed, empty if all are."""
    return ", ".join(program for program in kind.programs if not find_program(program))


class Server:
    """A database server; its data outlasts a kill."""

    programs: ClassVar[tuple[str, ...]]
    kind: ClassVar[str]
    first_database: ClassVar[str]
    """One that is always there."""
    grant: ClassVar[str]

    def __init__(self) -> None:
        # Sockets have short names, and the servers refuse to run as root.
        self.home = Path(tempfile.mkdtemp(prefix="ledgerd-db-"))
        self.home.chmod(0o755)
        (self.port,) = free_ports(1)
        self.authority = write_certificate(self.home, "test authority", file="ca")
        self.pair = write_certificate(self.home, "db", hosts=["localhost"], signer=self.authority, file="server")
        self.password_file = self.home / "password"
        self.password_file.write_text(f"{PASSWORD}\n")
        self.password_file.chmod(0o600)
        self._process: subprocess.Popen[bytes] | None = None
        self._as: dict[str, Any] = {}
        if os.geteuid() == 0:
            self._as = {"user": NOBODY, "group": "nogroup"}
            for path in (self.home, self.pair.key, self.pair.certificate):
                shutil.chown(path, NOBODY, "nogroup")
        self.pair.key.chmod(0o600)
        self.set_up()

    def set_up(self) -> None:
        """Create an empty database in the server's folder."""
        raise NotImplementedError

    def words(self) -> list[str]:
        """Return the server's command line."""
        raise NotImplementedError

    def connect(self, database: str = "") -> Any:
        """Return an administrator's connection, whose statements are committed at once."""
        raise NotImplementedError

    def run(self, words: Sequence[str]) -> None:
        """Run a program that ends by itself."""
        subprocess.run(words, check=True, capture_output=True, cwd=self.home, **self._as)

    def start(self) -> None:
        """Start the server, and wait until it answers."""
        with (self.home / "log").open("ab") as log:
            self._process = subprocess.Popen(self.words(), stdout=log, stderr=log, cwd=self.home, **self._as)
        wait_until("the server starts", lambda: self._answers() or self._process.poll() is not None, START_S)
        assert self._process.poll() is None, (self.home / "log").read_text()

    def _answers(self) -> bool:
        with socket.socket() as probe:
            # Where nobody listens, PyMySQL would leave its socket open.
            if probe.connect_ex(("127.0.0.1", self.port)):
                return False
        try:
            self.connect().close()
        except psycopg.OperationalError, pymysql.OperationalError:
            return False
        return True

    def kill(self) -> None:
        """Kill all processes of the server, as a loss of power would, except that the system's memory stays.

        PostgreSQL refuses to start while a child of the previous server is alive, and each child has its own session.
        """
        assert self._process is not None
        if self._process.poll() is not None:
            return
        # While it is stopped, it starts no child and reaps none, so the ids of its children remain valid.
        os.kill(self._process.pid, signal.SIGSTOP)
        os.waitid(os.P_PID, self._process.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)
        children = children_of(self._process.pid)
        for child in children:
            os.kill(child, signal.SIGKILL)
        wait_until("the server's children exit", lambda: all(map(is_gone, children)))
        self._process.kill()
        self._process.wait()

    def close(self) -> None:
        """Kill the server, and remove its folder."""
        self.kill()
        shutil.rmtree(self.home, ignore_errors=True)

    def execute(self, *statements: str, database: str = "calls") -> None:
        """Run statements as the administrator, each a transaction of its own."""
        with closing(self.connect(database)) as connection, connection.cursor() as cursor:
            for statement in statements:
                cursor.execute(statement)

    def add_reader(self) -> None:
        """Make the user that the agent has."""
        raise NotImplementedError

    def make_database(self, name: str, *statements: str) -> None:
        """Make a database with these statements, of which the reader may read all tables."""
        self.execute(f"CREATE DATABASE {name}", database=self.first_database)
        self.execute(*statements, self.grant.format(name=name), database=name)

    def address(self, database: str = "calls", **options: str) -> str:
        """Return the address of a database for the reader, who has a password."""
        given = {"socket": self.socket, "password_file": str(self.password_file)} | options
        return f"{self.kind}://{USER}@/{database}?" + "&".join(f"{name}={value}" for name, value in given.items())

    @property
    def socket(self) -> str:
        """Return what an address names as its socket."""
        raise NotImplementedError


class PostgreSQL(Server):
    """PostgreSQL."""

    programs = ("postgres", "initdb")
    kind, first_database = "postgresql", "postgres"
    grant = f"GRANT SELECT ON ALL TABLES IN SCHEMA public TO {USER}"

    def add_reader(self) -> None:
        self.execute(f"CREATE ROLE {USER} LOGIN PASSWORD '{PASSWORD}'", database=self.first_database)

    def set_up(self) -> None:
        options = ["-U", ADMIN, "-A", "trust", "-E", "UTF8", "--locale=C", "--no-sync"]
        self.run([find_program("initdb"), "-D", str(self.home / "data"), *options])
        (self.home / "data" / "pg_hba.conf").write_text(
            f"local all {ADMIN} trust\nlocal all all scram-sha-256\nhostssl all all 127.0.0.1/32 scram-sha-256\n"
        )

    def words(self) -> list[str]:
        options = {
            "listen_addresses": "127.0.0.1",
            "port": self.port,
            "unix_socket_directories": self.home,
            # Only a crash of the system would need it.
            "fsync": "off",
            "ssl": "on",
            "ssl_cert_file": self.pair.certificate,
            "ssl_key_file": self.pair.key,
        }
        words = [f"--{name}={value}" for name, value in options.items()]
        return [find_program("postgres"), "-D", str(self.home / "data"), *words]

    def connect(self, database: str = "") -> Any:
        host, name = str(self.home), database or "postgres"
        return psycopg.connect(host=host, port=self.port, user=ADMIN, dbname=name, autocommit=True)

    @property
    def socket(self) -> str:
        return str(self.home)

    def address(self, database: str = "calls", **options: str) -> str:
        # Its socket is named after the port.
        return super().address(database, **options).replace("@/", f"@:{self.port}/")


@contextmanager
def pooling(server: Server, mode: str) -> Iterator[Server]:
    """Yield a PostgreSQL server as seen through PgBouncer, whose clients all share one administrator's connection."""
    pooler = copy.copy(server)
    (pooler.port,) = free_ports(1)
    (settings := server.home / "pgbouncer.ini").write_text(
        f"[databases]\n* = host={server.home} port={server.port} user={ADMIN}\n"
        f"[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {pooler.port}\nunix_socket_dir = {server.home}\n"
        f"auth_type = any\npool_mode = {mode}\ndefault_pool_size = 1\n"
    )
    settings.chmod(0o644)
    pooler.words = lambda: [find_program("pgbouncer"), str(settings)]  # type: ignore[method-assign]
    try:
        pooler.start()
        yield pooler
    finally:
        pooler.kill()


class MariaDB(Server):
    """MariaDB."""

    programs = ("mariadbd", "mariadb-install-db", "my_print_defaults")
    kind, first_database = "mysql", "mysql"
    grant = f"GRANT SELECT ON {{name}}.* TO {USER}@localhost"

    def add_reader(self) -> None:
        self.execute(f"CREATE USER {USER}@localhost IDENTIFIED BY '{PASSWORD}'", database=self.first_database)

    def set_up(self) -> None:
        options = ["--auth-root-authentication-method=normal", "--skip-test-db", "--skip-name-resolve", *SMALL]
        # A server that starts deletes all temporary tables in its tmpdir, including those of other servers.
        folders = [f"--datadir={self.home / 'data'}", f"--tmpdir={self.home}"]
        self.run([find_program("mariadb-install-db"), "--no-defaults", *folders, *options])

    def words(self) -> list[str]:
        options = {
            "datadir": self.home / "data",
            "tmpdir": self.home,
            "socket": self.socket,
            "pid-file": self.home / "pid",
            "port": self.port,
            "bind-address": "127.0.0.1",
            # Commits outlast a kill, not a crash of the system.
            "innodb-flush-log-at-trx-commit": 2,
            "ssl-cert": self.pair.certificate,
            "ssl-key": self.pair.key,
        }
        return [
            find_program("mariadbd"),
            "--no-defaults",
            *SMALL,
            *(f"--{name}={value}" for name, value in options.items()),
        ]

    def connect(self, database: str = "") -> Any:
        return pymysql.connect(unix_socket=self.socket, user="root", database=database or None, autocommit=True)

    @property
    def socket(self) -> str:
        return str(self.home / "socket")
