"""Saves registrations to disk, encrypted, so that users can still be found after a restart of the node.

Source: docs/spec/protocol.md, "Registrations".
"""

import asyncio
import os
from hashlib import sha256
from itertools import batched
from pathlib import Path
from threading import Lock
from time import perf_counter
from typing import Final

import msgspec
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from ledger.storage.durable_files import replace_file
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.runtime.logs import get_log
from ledgerd.base.runtime.ticks import poll_until
from ledgerd.call_verification.registrations import NONCE_BYTES, KeptRegistration, Registrations

FILE: Final = "registrations"
"""Name of the file in the node's data directory."""
BATCH_SIZE: Final = 500
"""Number of registrations that are encoded or decoded before waiting requests of proxies are processed."""
SAVE_S: Final = 1.0
REST_FACTOR: Final = 20
"""The pause after the file was written, as a multiple of the time that writing took."""


class RegistrationFile:
    """An encrypted file of registrations. Each part has a nonce and some registrations in AES-256-GCM."""

    def __init__(self, directory: Path, secret: bytes) -> None:
        """secret: for the encryption; it must be the same after each start, and known to nobody else."""
        self._path = directory / FILE
        self._cipher = AESGCM(sha256(b"registrations" + secret).digest())
        self._writing = Lock()

    async def load(self, registrations: Registrations) -> None:
        """Add the registrations in the file that are still valid."""
        try:
            parts = msgspec.msgpack.decode(await asyncio.to_thread(self._path.read_bytes), type=list[bytes])
            for part in parts:
                encoded = self._cipher.decrypt(part[:NONCE_BYTES], part[NONCE_BYTES:], None)
                for one in msgspec.msgpack.decode(encoded, type=list[KeptRegistration]):
                    registrations.add(one, now_ms=now_ms())
                await asyncio.sleep(0)
        except FileNotFoundError:
            return
        except (InvalidTag, ValueError, msgspec.DecodeError, OSError) as error:
            reason = str(error) or "the file was written with a different node key"
            get_log("calls").warning("registrations file: reading failed, users register again", reason=reason)

    async def keep_saving(self, registrations: Registrations) -> None:
        """Save registrations soon after they change, and once more when cancelled."""
        saved = registrations.changes

        def has_changed() -> bool:
            return registrations.changes != saved

        try:
            while True:
                await poll_until(has_changed, SAVE_S)
                began_s = perf_counter()
                changes = registrations.changes
                await self._save(registrations)
                saved = changes
                await asyncio.sleep(REST_FACTOR * (perf_counter() - began_s))
        finally:
            if has_changed():
                await self._save(registrations)

    async def _save(self, registrations: Registrations) -> None:
        every = list(registrations)
        parts = []
        for batch in batched(every, BATCH_SIZE, strict=False):
            nonce = os.urandom(NONCE_BYTES)
            encoded = msgspec.msgpack.encode(batch)
            parts.append(nonce + self._cipher.encrypt(nonce, encoded, None))
            await asyncio.sleep(0)
        try:
            await asyncio.to_thread(self._write, msgspec.msgpack.encode(parts))
        except OSError as error:
            get_log("calls").warning("registrations file: writing failed", reason=str(error))

    def _write(self, data: bytes) -> None:
        # The thread of a cancelled task may still be writing.
        with self._writing:
            replace_file(self._path, data)
