"""The numbers that a closing copies from the vault are encrypted, and never outlast a change of the vault."""

from contextlib import closing
from itertools import permutations
from types import SimpleNamespace

import pytest

from ledger.util.time_units import HOUR_MS
from ledgerd.carrier.billing.statements.hourly_parts import pack, unpack
from ledgerd.carrier.billing.statements.sorted_numbers import SortedNumbers
from ledgerd.carrier.upkeep.erasures.routed_trunks import erase_routed_trunks
from ledgerd.records.partners.call_routes import CallRoute, encode_routes
from ledgerd.records.vault.key_files import month_of
from ledgerd.records.vault.vault import RecordPosition, RoutedRecords, Vault
from tests.ledgerd.records.vault.vault_kit import CALLEE, DECEMBER_MS, NOVEMBER_MS, SECRET, entry, forget, key

RECORDS = [
    SimpleNamespace(partner="beta", record_key=key(number), place=f"ab/{number}", recorded_ms=NOVEMBER_MS)
    for number in (1, 2)
]
CHANGES = {
    "erased party": lambda vault: forget(vault, CALLEE),
    "erased month": lambda vault: vault.erasure.erase_month(month_of(NOVEMBER_MS), reason="old", now_ms=DECEMBER_MS),
    "erased trunk": lambda vault: erase_routed_trunks(vault, ["trunk"]),
    "new route": lambda vault: vault.store_routes({key(1): encode_routes((CallRoute("beta"),))}),
    "replaced record": lambda vault: vault.store([entry(vault, 1)]),
}


@pytest.fixture
def vault(tmp_path):
    with closing(Vault(tmp_path / "vault", SECRET)) as vault:
        vault.store([entry(vault, 1), entry(vault, 2)])
        yield vault


@pytest.fixture
def numbers(vault, tmp_path):
    numbers = SortedNumbers(vault, tmp_path)
    numbers.add(RECORDS)
    return numbers


def test_the_copy_equals_the_vault_while_calls_arrive_and_is_encrypted(vault, numbers):
    vault.store([entry(vault, 3)], [RecordPosition(key(1), b"t" * 32, 0)])
    assert numbers.read("beta", RECORDS) == vault.routed_records([key(1), key(2)])
    (stored,) = numbers._parts.read("beta", NOVEMBER_MS // HOUR_MS)
    assert CALLEE[1:].encode() not in stored


def test_positions_never_change_the_records_that_are_found(vault):
    keys = [key(1), key(2), key(3)]
    expected = vault.routed_records(keys)
    assert expected.callees.keys() == {key(1), key(2)}
    for indexes in permutations(range(4), 3):
        assert (
            vault.routed_records(keys, list(map(RecordPosition, keys, [b"t" * 32] * 3, indexes, strict=False)))
            == expected
        )


@pytest.mark.parametrize("change", CHANGES)
def test_a_change_of_the_vault_makes_the_copy_unreadable(vault, numbers, change):
    CHANGES[change](vault)
    assert numbers.read("beta", RECORDS) == RoutedRecords({}, {}, {})


@pytest.mark.parametrize("data", [b"", b"\x01", b"call" * 1_000])
def test_packing_is_reversible(data):
    assert unpack(pack(data)) == data
