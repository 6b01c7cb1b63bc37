"""Signatures that wait for their calls."""

from ledgerd.call_verification import passport_store
from ledgerd.call_verification.passport_store import PassportStore
from ledgerd.call_verification.passports import FRESH_S, Passport

NOW_S = 1_800_000_000


def signed(at_s: int, callee: str = "4930901820") -> list[Passport]:
    return [Passport("12025550123", [callee], "", True, at_s, "", "")]


def test_passports_are_removed_when_they_expire():
    placed = PassportStore()
    # The clock of the second signer is ahead.
    first, second = (placed.add("4930901820", signed(NOW_S + late), NOW_S) for late in (-30, 30))
    assert list(placed.find("4930901820")) == [first, second]
    placed.expire(NOW_S + FRESH_S - 29)
    assert list(placed.find("4930901820")) == [second]
    placed.expire(NOW_S + FRESH_S + 1)
    assert len(placed) == 0
    assert not placed._by_callee


def test_oldest_passports_are_evicted(monkeypatch):
    monkeypatch.setattr(passport_store, "PLACED_MAX", 3)
    placed = PassportStore()
    for number in range(5):
        placed.add(str(number), signed(NOW_S + number, str(number)), NOW_S + number)
    assert [number for number in range(5) if placed.find(str(number))] == [2, 3, 4]
