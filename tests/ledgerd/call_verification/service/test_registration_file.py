"""Registrations survive a restart, and nobody else reads the file."""

import asyncio
from pathlib import Path

import pytest

from ledgerd.base.runtime.clock import now_ms
from ledgerd.call_verification.registrations import KeptRegistration, Registrations, make_registration
from ledgerd.call_verification.service import registration_file
from ledgerd.call_verification.service.registration_file import FILE, RegistrationFile

CHAIN, ADDRESS = bytes(32), "sip:anna@192.0.2.7"


def keep(known: Registrations, number: str, life_ms: int = 60_000) -> None:
    from_ms = now_ms()
    one = make_registration(CHAIN, number, ADDRESS, nonce=bytes(12), from_ms=from_ms, until_ms=from_ms + life_ms)
    known.add(KeptRegistration(one, "alfa", "alfa", from_ms), now_ms=from_ms)


async def read(folder: Path, secret: bytes = b"alfa's") -> Registrations:
    known = Registrations(CHAIN, lambda _key_id: None)
    await RegistrationFile(folder, secret).load(known)
    return known


async def test_unexpired_registrations_survive_a_restart(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(registration_file, "BATCH_SIZE", 2)
    known = await read(tmp_path)
    keeping = asyncio.create_task(RegistrationFile(tmp_path, b"alfa's").keep_saving(known))
    await asyncio.sleep(0)
    for number in range(5):
        keep(known, f"44207183875{number}")
    keep(known, "442071838759", life_ms=1)
    keeping.cancel()
    await asyncio.wait([keeping])
    data = (tmp_path / FILE).read_bytes()
    assert next(iter(known)).registration.place not in data
    again = await read(tmp_path)
    assert len(again) == 5
    found = again.find("442071838754", "alfa", now_ms=now_ms())
    assert found is not None
    assert found.address == ADDRESS


async def test_unreadable_file_is_ignored(tmp_path: Path) -> None:
    known = await read(tmp_path)
    keep(known, "442071838750")
    await RegistrationFile(tmp_path, b"alfa's")._save(known)
    assert len(await read(tmp_path, b"another key")) == 0
    for data in (b"", b"\x91\xc4\x01a", b"\xc1", (tmp_path / FILE).read_bytes()[:-1]):
        (tmp_path / FILE).write_bytes(data)
        assert len(await read(tmp_path)) == 0
