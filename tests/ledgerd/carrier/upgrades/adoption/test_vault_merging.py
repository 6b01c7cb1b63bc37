"""Merging two vaults keeps every record, position and erasure."""

from contextlib import closing

import pytest

from ledger.errors import ConfigError
from ledgerd.carrier.upgrades.adoption.vault_merging import merge_vaults
from ledgerd.records.vault.retention import parse_retention
from ledgerd.records.vault.vault import RecordPosition, Vault
from tests.ledgerd.records.vault.vault_kit import CALLEE, CALLER, DECEMBER_MS, SECRET, entry, forget, key

ERASED, ERASED_IN_TARGET = "+442079460001", "+442079460002"


@pytest.fixture
def vaults(tmp_path):
    with closing(Vault(tmp_path / "target", SECRET)) as target, closing(Vault(tmp_path / "source", SECRET)) as source:
        yield target, source


def test_records_read_the_same_after_a_merge_and_erased_fields_stay_erased(vaults):
    target, source = vaults
    target.store([entry(target, 1), entry(target, 5, caller=ERASED_IN_TARGET), entry(target, 6, setup_ms=DECEMBER_MS)])
    forget(target, ERASED_IN_TARGET)
    records = [entry(source, 2), entry(source, 3, caller=ERASED), entry(source, 4, setup_ms=DECEMBER_MS)]
    source.store([*records, entry(source, 5, caller=ERASED_IN_TARGET)], [RecordPosition(key(2), b"t" * 32, 7)])
    forget(source, ERASED)
    source.erasure.erase_month("2026-12", reason="too old", now_ms=DECEMBER_MS)
    own = {number: target.private_view(key(number)) for number in (1, 5, 6)}

    merge_vaults(target, source)

    assert {number: target.private_view(key(number)) for number in own} == own
    assert [target.private_view(key(n)) for n in (2, 3)] == [source.private_view(key(n)) for n in (2, 3)]
    assert target.private_view(key(3)).prove("callee") == source.private_view(key(3)).prove("callee")
    assert {each.reason for each in target.private_view(key(4)).erased.values()} == {"too old"}
    assert target.find([key(2), key(3), key(4)]) == source.find([key(2), key(3), key(4)])
    assert [record for record, _ in target.records_of(CALLER)] == [key(1), key(6), key(2)]
    assert not any(map(target.erasure.has_data_of, (ERASED, ERASED_IN_TARGET)))
    with target.read_connection() as db:
        assert db.execute("SELECT sum(records) FROM erased WHERE tx_id IS NULL").fetchone() == (3,)
    forget(target, CALLEE)
    assert target.private_view(key(3)).fields == {}


def test_a_different_retention_policy_is_refused(vaults):
    target, source = vaults
    target.erasure.set_retention(parse_retention("90 days"))
    with pytest.raises(ConfigError, match="different retention policies"):
        merge_vaults(target, source)
