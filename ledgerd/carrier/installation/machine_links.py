"""What a standby and a worker have in common: a code to join the service with, and a file on each side."""

import secrets
from pathlib import Path
from typing import Final

from ledger.errors import StoreDamaged
from ledger.storage.durable_files import read_json_file
from ledger.util.time_units import HOUR_MS
from ledgerd.carrier.installation.directory import Carrier
from ledgerd.carrier.installation.invitations.code import SECRET_BYTES, Code, pin_of
from ledgerd.carrier.installation.link_key import certificate_to_pin

CODE_LIFETIME_MS: Final = HOUR_MS


def new_code(carrier: Carrier, endpoint: str) -> Code:
    """Return a code with a new secret. Raises LedgerError, OSError."""
    certificate = certificate_to_pin(carrier).first
    return Code(endpoint, pin_of(certificate), secrets.token_bytes(SECRET_BYTES))


def read_link_file[S](path: Path, kind: type[S], hint: str) -> S | None:
    """Return a file's contents, None if it is missing. hint: what to do if it is damaged. Raises StoreError."""
    return read_json_file(path, kind, StoreDamaged("the file is damaged", where=str(path), hint=hint))
