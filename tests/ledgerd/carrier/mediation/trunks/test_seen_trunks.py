"""A trunk is ruled out for earlier calls only if the router can still tell that none had it."""

from contextlib import closing

import pytest

from ledger.util.time_units import DAY_MS
from ledgerd.carrier.mediation.routed_calls.held_calls import RoutedCall
from ledgerd.carrier.mediation.trunks.seen_trunks import SeenCdr, SeenTrunks
from ledgerd.cdr.trunks.assigned import Trunk
from ledgerd.cdr.trunks.declarations import TrunkDeclaration, rules_of_declaration
from ledgerd.cdr.trunks.overlaps import TrunkOutline
from ledgerd.cdr.trunks.past_use import find_most_use
from ledgerd.records.vault.vault import Vault


@pytest.fixture
def vault(tmp_path):
    with closing(Vault(tmp_path / "vault", bytes(32))) as opened:
        yield opened


def add(vault, address, day):
    seen = SeenTrunks(vault)
    with vault.transaction() as db:
        seen.add(db, [SeenCdr([Trunk("address", address)], day * DAY_MS, RoutedCall([], 0, 0))], day * DAY_MS)


def last_day_of(vault, address):
    (rule,) = rules_of_declaration("new", TrunkDeclaration(partner="oak", address=[address]))
    use = find_most_use([TrunkOutline.of(rule, str)], SeenTrunks(vault).read_uses())
    return use and use.last_ms // DAY_MS


def test_only_the_network_of_a_deleted_address_remains(vault):
    add(vault, "192.0.2.1", 1)
    assert last_day_of(vault, "192.0.2.2") is None
    SeenTrunks(vault).prune(2 * DAY_MS)
    assert SeenTrunks(vault).read() == []
    assert [last_day_of(vault, address) for address in ("192.0.2.1", "192.0.2.2", "192.0.3.1")] == [1, 1, None]


def test_calls_beyond_the_limits_may_have_had_any_trunk(vault, monkeypatch):
    for limit in ("TRUNKS_MAX", "FORMER_TRUNKS_MAX"):
        monkeypatch.setattr(f"ledgerd.carrier.mediation.trunks.seen_trunks.{limit}", 1)
    for day in (1, 2, 3):
        add(vault, f"10.0.{day}.1", day)
    SeenTrunks(vault).prune(0)
    assert [last_day_of(vault, f"10.0.{day}.1") for day in (1, 2, 3, 4)] == [1, 2, 3, 1]


@pytest.mark.parametrize(("first_day", "expected"), [(90, None), (1, 65)])
def test_calls_whose_trunks_an_earlier_release_has_deleted_may_have_had_any(vault, first_day, expected):
    for day in (first_day, 100):
        add(vault, "192.0.2.1", day)
    with vault.transaction() as db:
        db.execute("DROP TABLE former_trunk")
    assert last_day_of(vault, "203.0.113.9") == expected
