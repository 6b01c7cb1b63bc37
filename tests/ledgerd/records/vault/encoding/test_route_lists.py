"""Routes come back as they were stored, and calls on one trunk share a row whatever their post-dial delay."""

from contextlib import closing
from itertools import product

from ledgerd.carrier.upkeep.erasures.routed_trunks import erase_routed_trunks
from ledgerd.records.partners.call_routes import CallRoute, encode_routes
from ledgerd.records.vault.vault import Vault, VaultEntry

SECRET = bytes(range(32))
TRUNKS = ("main", "a,7,b", "a,-1,b", 'a",7,"b', "a,7,false]]", "a\\")
DELAYS = (None, 0, 7, 1_234)


def by_key(calls):
    return {number.to_bytes(16): encode_routes(routes) for number, routes in enumerate(calls)}


def store(vault, routes):
    vault.store([VaultEntry(key, 0, bytes(32), None, text) for key, text in routes.items()])


def transit_calls(trunks):
    return by_key(
        (CallRoute("beta", trunk=trunk, post_dial_ms=first), CallRoute("gamma", post_dial_ms=second, is_failover=True))
        for trunk, first, second in product(trunks, DELAYS, DELAYS)
    )


def test_delays_add_no_shared_rows(tmp_path):
    routes = by_key((CallRoute("beta", trunk="main", post_dial_ms=delay_ms),) for delay_ms in range(200))
    with closing(Vault(tmp_path, SECRET)) as vault:
        store(vault, routes)

        assert routes == vault.routes_of(list(routes))
        with vault.read_connection() as db:
            assert db.execute("SELECT count(*) FROM route_list").fetchone() == (1,)


def test_routes_survive_replacement_and_the_erasure_of_their_trunks(tmp_path):
    routes = transit_calls(TRUNKS)
    with closing(Vault(tmp_path, SECRET)) as vault:
        store(vault, dict(zip(routes, reversed(routes.values()), strict=True)))
        vault.store_routes(routes)
        assert routes == vault.routes_of(list(routes))

        erase_routed_trunks(vault, TRUNKS)

        assert transit_calls([""] * len(TRUNKS)) == vault.routes_of(list(routes))
