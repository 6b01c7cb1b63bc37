"""A trunk's name is erased in many commits, between which anything may happen."""

from contextlib import closing
from types import SimpleNamespace

import pytest

from ledgerd.carrier.upkeep.erasures import routed_trunks
from ledgerd.carrier.upkeep.erasures.routed_trunks import erase_routed_trunks, find_routed_trunks
from ledgerd.cdr.mentions import MentionFinder
from ledgerd.records.partners.call_routes import CallRoute, decode_routes, encode_routes
from ledgerd.records.vault.vault import Vault, VaultEntry
from tests.ledgerd.records.vault.old_rows.kit import store_rows
from tests.ledgerd.records.vault.vault_kit import CALLER, NOVEMBER_MS, SECRET, key

NAMED = (CallRoute("beta", trunk=CALLER, post_dial_ms=700),)
ERASED = (CallRoute("beta", trunk="", post_dial_ms=700),)
FINDER = MentionFinder(CALLER)


def store(vault, numbers):
    vault.store([VaultEntry(key(number), NOVEMBER_MS, b"c", None, encode_routes(NAMED)) for number in numbers])


def stored_routes(vault):
    routes = vault.routes_of(list(map(key, range(100))))
    return [decode_routes(text) for _, text in sorted(routes.items())]


def erase(vault, between_commits=lambda: None):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(routed_trunks, "BATCH_RECORDS", 4)
        patch.setattr(routed_trunks, "time", SimpleNamespace(sleep=lambda _: between_commits()))
        erase_routed_trunks(vault, find_routed_trunks(vault, FINDER))


@pytest.fixture
def vault(tmp_path):
    with closing(Vault(tmp_path, SECRET)) as opened:
        with pytest.MonkeyPatch.context() as patch:
            store_rows(patch)
            store(opened, range(6))
        store(opened, range(6, 12))
        yield opened


def test_routes_that_are_stored_meanwhile_stay_whole_and_are_reported(vault):
    def write():
        vault.store_routes({key(0): encode_routes(NAMED)})
        store(vault, [12])

    erase(vault, write)
    assert stored_routes(vault) == [NAMED, *[ERASED] * 11, NAMED]
    assert find_routed_trunks(vault, FINDER) == {CALLER}


def test_interrupted_erasure_loses_no_route_and_can_be_repeated(vault):
    def crash():
        raise InterruptedError

    with pytest.raises(InterruptedError):
        erase(vault, crash)
    store(vault, [12])
    assert stored_routes(vault) == [ERASED] * 3 + [NAMED] * 10
    erase(vault)
    assert stored_routes(vault) == [ERASED] * 13
    vault.close()
    assert CALLER.encode() not in (vault.directory / "vault.sqlite").read_bytes()
