"""Reads the journal of an own account, and says which terms applied after any of its steps."""

import os
import shutil
import sys
from collections.abc import Iterator
from datetime import datetime, time
from functools import cached_property, lru_cache
from hashlib import sha256
from io import BytesIO
from pathlib import Path
from typing import IO, TYPE_CHECKING, Final, NamedTuple
from zoneinfo import ZoneInfo

import msgspec
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes

from ledger.errors import StoreDamaged
from ledger.storage.durable_files import is_regular_file
from ledgerd.carrier.audit.earlier_steps import convert_steps
from ledgerd.carrier.audit.steps import Closing, Move, Step, TermsVersion
from ledgerd.carrier.audit.units import date_of
from ledgerd.carrier.installation.own_chains import JOURNAL_DIRECTORY
from ledgerd.records.vault.key_files import derive_key

if TYPE_CHECKING:
    from _typeshed import SupportsWrite

NOW: Final = sys.maxsize
"""In place of a step's number: after all steps."""
_NONCE_BYTES = 12
_TAG_BYTES = 16
_CHUNK_BYTES = 1 << 20


class ClosedPeriod(NamedTuple):
    """A closing, and where it is in its account."""

    number: int
    """Counts the account's statements from 1."""
    step: int
    closing: Closing


class _Version(NamedTuple):
    step: int
    start_ms: int
    version: TermsVersion


class _Beginning:
    """A file that keeps only the first bytes that are written to it."""

    def __init__(self) -> None:
        self.data = b""

    def write(self, data: bytes) -> None:
        self.data += data[: _CHUNK_BYTES - len(self.data)]


@lru_cache(maxsize=16_384)
def midnight_ms(day: int, zone: str) -> int:
    """Return when a day begins in a time zone."""
    return 1000 * int(datetime.combine(date_of(day), time(), ZoneInfo(zone)).timestamp())


class Account:
    """An own account. Its methods raise StoreDamaged.

    Attributes:
        steps: the first has the number 1.
        hashes: of each step's contents.
        own_side: 0 if the carrier's name sorts before the partner's, else 1.
    """

    def __init__(self, folder: Path, secret: bytes | None, *, carrier: str, partner: str) -> None:
        """Read all steps. secret: None if the files are not encrypted."""
        self.path = folder / JOURNAL_DIRECTORY
        self.carrier = carrier
        self.partner = partner
        self.own_side = int(carrier > partner)
        self._key = None if secret is None else derive_key(secret, "own-records")
        count = max((int(file.name) for file in self.path.glob("[0-9]" * 8)), default=1)
        self.hashes = list[str]()
        stored = list[Step]()
        try:
            for number in range(1, count + 1):
                data = self.read(f"{number:08}")
                stored.append(msgspec.msgpack.decode(data, type=Step))
                if stored[-1].previous and [stored[-1].previous] != self.hashes[-1:]:
                    raise StoreDamaged("the step does not follow the previous one", str(self.path / f"{number:08}"))
                self.hashes.append(sha256(data).hexdigest())
            self.steps = convert_steps(stored)
            self._latest_first = [
                _Version(number, midnight_ms(version.terms.first_day, version.terms.zone), version)
                for number, step in self.numbered()
                for version in step.terms
            ][::-1]
        except (ValueError, LookupError, OverflowError) as error:
            raise StoreDamaged("a step cannot be read", where=str(self.path), actual=str(error)) from None

    def numbered(self) -> Iterator[tuple[int, Step]]:
        """Yield each step after its number."""
        return enumerate(self.steps, 1)

    def has(self, name: str) -> bool:
        """Return whether a file exists."""
        return is_regular_file(self.path / name)

    def names(self, prefix: str) -> list[str]:
        """Return the files whose names begin with a prefix, without those that were never completed."""
        return sorted(file.name for file in self.path.glob(f"{prefix}*") if "." not in file.name)

    def read(self, name: str) -> bytes:
        """Return the decrypted contents of a file that fits into memory."""
        self.copy(name, contents := BytesIO())
        return contents.getvalue()

    def read_beginning(self, name: str) -> bytes:
        """Return the first bytes of a file, after authenticating all of it."""
        self.copy(name, beginning := _Beginning())
        return beginning.data

    def copy(self, name: str, target: SupportsWrite[bytes]) -> None:
        """Write the decrypted contents of a file, which need not fit into memory.

        They are authenticated only once this returns, so the target must not use them before.
        """
        try:
            with (self.path / name).open("rb") as file:
                if self._key is None:
                    shutil.copyfileobj(file, target)
                else:
                    _decrypt(file, target, self._key, name)
        except FileNotFoundError:
            raise StoreDamaged("the file is missing", where=str(self.path / name)) from None
        except InvalidTag, ValueError:
            raise StoreDamaged("the file was changed or is damaged", where=str(self.path / name)) from None

    @cached_property
    def closed(self) -> list[ClosedPeriod]:
        """The closings, in the order in which they were made."""
        closings = [(number, step.closing) for number, step in self.numbered() if step.closing]
        return [ClosedPeriod(count, number, closing) for count, (number, closing) in enumerate(closings, 1)]

    @cached_property
    def move(self) -> Move | None:
        """How the account came to the carrier's chain; None if it began there."""
        return next((step.move for step in self.steps if step.move), None)

    @property
    def versions(self) -> list[TermsVersion]:
        """All versions of the terms, the earliest first."""
        return [each.version for each in reversed(self._latest_first)]

    def first_ms(self, step: int = NOW) -> int:
        """Return from when calls belonged to the account after a step."""
        return min((each.start_ms for each in self._latest_first if each.step <= step), default=NOW)

    def currency_at(self, time_ms: int, *, is_incoming: bool, step: int = NOW) -> str | None:
        """Return the currency of a call after a step; None if the call precedes all terms."""
        for recorded_in, start_ms, version in self._latest_first:
            if start_ms <= time_ms and recorded_in <= step:
                return version.terms.currencies[self.own_side if is_incoming else 1 - self.own_side]
        return None

    def day_start_ms(self, day: int, step: int = NOW) -> int:
        """Return when a billing day began by the terms after a step."""
        known = (each.version.terms for each in self._latest_first if each.step <= step)
        return midnight_ms(day, next((terms.zone for terms in known if terms.first_day <= day), "UTC"))

    def last_terms_step(self, step: int) -> int:
        """Return the last step with terms up to some step; 0 if there is none."""
        return next((each.step for each in self._latest_first if each.step <= step), 0)

    def rate_steps(self, step: int = NOW) -> int:
        """Return how many steps of the rate schedule counted after a step."""
        return next((each.rate_steps for each in reversed(self.steps[:step]) if each.rate_steps), 0)

    def has_schedule(self, step: int = NOW) -> bool:
        """Return False while the rates were still in the journal."""
        return any(each.rate_steps or each.has_empty_schedule for each in self.steps[:step])


def _decrypt(file: IO[bytes], target: SupportsWrite[bytes], key: bytes, name: str) -> None:
    """Decrypt a nonce, followed by AES-256-GCM with the file's name as associated data."""
    left = os.fstat(file.fileno()).st_size - _NONCE_BYTES - _TAG_BYTES
    decryptor = Cipher(algorithms.AES(key), modes.GCM(file.read(_NONCE_BYTES))).decryptor()
    decryptor.authenticate_additional_data(name.encode())
    while left > 0 and (chunk := file.read(min(left, _CHUNK_BYTES))):
        target.write(decryptor.update(chunk))
        left -= len(chunk)
    decryptor.finalize_with_tag(file.read(_TAG_BYTES))
