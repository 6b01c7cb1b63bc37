"""What the service stores about its workers, and what a worker stores about its service.

Source: docs/operate/workers.md, "Add a worker".
"""

import hmac
import re
import secrets
from hashlib import sha256
from pathlib import Path
from typing import Final

import msgspec
from msgspec.structs import replace

from ledger.errors import ConfigError
from ledger.storage.durable_files import is_present, locked, replace_file
from ledgerd.base.runtime.file_owner import VOLUME_NAMES, check_owner
from ledgerd.carrier.installation.activity import record_activity
from ledgerd.carrier.installation.directory import Carrier
from ledgerd.carrier.installation.invitations.code import SECRET_BYTES, parse_code
from ledgerd.carrier.installation.machine_links import CODE_LIFETIME_MS, new_code, read_link_file
from ledgerd.setup.carrier_location import SERVICE_LINK_FILE

WORKERS_FILE: Final = "workers.json"
CODE_PREFIX: Final = "worker-"
_NAME: Final = re.compile(r"[a-z0-9][a-z0-9.-]{0,62}")


class Enrolment(msgspec.Struct, frozen=True, kw_only=True):
    """The service's record of a worker."""

    code_hash: bytes
    expires_ms: int
    credential_hash: bytes = b""
    """Of the first machine that used the code."""
    with_rates: bool = False
    """It gets the terms and rates of the own accounts, and prices their calls."""


class ServiceLink(msgspec.Struct, frozen=True, kw_only=True):
    """A worker's record of its service."""

    endpoint: str
    pin: bytes
    credential: bytes
    """The code's secret, followed by one that only this machine has."""
    kafka_config: str = ""

    @property
    def kafka_file(self) -> Path | None:
        """The worker's own ``client.properties``, if it has one."""
        return Path(self.kafka_config) if self.kafka_config else None


def read_enrolments(home: Path) -> dict[str, Enrolment]:
    """Return a carrier's workers by name. Raises StoreError."""
    return read_link_file(home / WORKERS_FILE, dict[str, Enrolment], "Delete it, and add the workers again") or {}


def _write_enrolments(home: Path, workers: dict[str, Enrolment]) -> None:
    replace_file(home / WORKERS_FILE, msgspec.json.encode(workers))


def invite_worker(carrier: Carrier, name: str, endpoint: str, now_ms: int, *, with_rates: bool = False) -> str:
    """Return the code with which one machine can become a worker. Raises LedgerError, OSError."""
    if not _NAME.fullmatch(name):
        expected = "up to 63 lower-case letters, digits, dots and hyphens"
        raise ConfigError("invalid worker name", where="NAME", expected=expected, actual=name)
    if name == carrier.name:
        raise ConfigError("a worker cannot have the carrier's name", where="NAME")
    check_owner(carrier.path)
    code = new_code(carrier, endpoint)
    with locked(carrier.path):
        workers = read_enrolments(carrier.path)
        if name in workers and workers[name].credential_hash:
            raise ConfigError("the worker already exists", where=name, hint=f"Run ledgerctl worker remove {name} first")
        record_activity(
            carrier, "access", f"Invited the worker {name}{', with access to the rates' if with_rates else ''}"
        )
        code_hash = sha256(code.secret).digest()
        expires_ms = now_ms + CODE_LIFETIME_MS
        workers[name] = Enrolment(code_hash=code_hash, expires_ms=expires_ms, with_rates=with_rates)
        _write_enrolments(carrier.path, workers)
    return CODE_PREFIX + code.to_text()


def remove_worker(carrier: Carrier, name: str) -> None:
    """Revoke a worker's credential or code. Raises LedgerError, OSError."""
    check_owner(carrier.path)
    with locked(carrier.path):
        workers = read_enrolments(carrier.path)
        if workers.pop(name, None) is None:
            raise ConfigError("unknown worker", where="NAME", actual=name, hint="See ledgerctl worker list")
        record_activity(carrier, "access", f"Removed the worker {name}")
        _write_enrolments(carrier.path, workers)


def authenticate(home: Path, credential: bytes, now_ms: int, *, may_enrol: bool) -> str:
    """Return the worker that has a credential; empty if none has. Raises StoreError, OSError.

    may_enrol: whether the first use of a code binds it to this credential.
    """
    digest = sha256(credential).digest()
    code_hash = sha256(credential[:SECRET_BYTES]).digest()
    for name, worker in read_enrolments(home).items():
        if hmac.compare_digest(worker.credential_hash, digest):
            return name
        is_open = not worker.credential_hash and now_ms < worker.expires_ms
        if is_open and hmac.compare_digest(worker.code_hash, code_hash):
            if not may_enrol:
                return name
            with locked(home):
                if (workers := read_enrolments(home)).get(name) == worker:
                    _write_enrolments(home, workers | {name: replace(worker, credential_hash=digest)})
                    return name
    return ""


def read_service_link(home: Path) -> ServiceLink:
    """Return a worker's record. Raises LedgerError."""
    link = read_link_file(home / SERVICE_LINK_FILE, ServiceLink, "Delete it, and add this worker again")
    if link is None:
        raise ConfigError("this directory does not belong to a worker", where=str(home))
    return link


def new_service_link(home: Path, text: str, kafka_config: Path | None) -> ServiceLink:
    """Return the record for a code, in a directory that is new, empty or a worker's. Raises LedgerError, OSError."""
    if not text.startswith(CODE_PREFIX):
        hint = "Run ledgerctl worker invite on the service's machine"
        raise ConfigError("invalid worker code", hint=hint)
    code = parse_code(text.removeprefix(CODE_PREFIX))
    home.mkdir(mode=0o700, parents=True, exist_ok=True)
    check_owner(home)
    if {path.name for path in home.iterdir() if path != kafka_config} - {*VOLUME_NAMES, SERVICE_LINK_FILE}:
        raise ConfigError("the directory is not empty", where=str(home), hint="Choose another directory with --home")
    credential = read_service_link(home).credential if is_present(home / SERVICE_LINK_FILE) else b""
    if not credential.startswith(code.secret):
        credential = code.secret + secrets.token_bytes(SECRET_BYTES)
    return ServiceLink(
        endpoint=code.endpoint, pin=code.pin, credential=credential, kafka_config=str(kafka_config or "")
    )


def write_service_link(home: Path, link: ServiceLink) -> None:
    """Make a directory a worker's. Raises OSError."""
    home.chmod(0o700)
    replace_file(home / SERVICE_LINK_FILE, msgspec.json.encode(link))
