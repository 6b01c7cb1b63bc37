"""The genesis of a new chain."""

import pytest

from ledger.crypto import PrivateKey
from ledger.errors import ConfigError
from ledger.genesis import genesis_from_json, genesis_to_json
from ledgerd.setup import founding
from ledgerd.setup.founding import Founder, make_genesis

FOUNDERS = [Founder(name, 100, node=PrivateKey.generate().public_key) for name in ("alpha", "beta", "gamma")]


def test_oversized_genesis_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    genesis = make_genesis("settlement-1", FOUNDERS, genesis_time_ms=0)
    size = len(genesis_to_json(genesis))
    monkeypatch.setattr(founding, "GENESIS_BYTES_MAX", size)
    assert genesis_from_json(genesis_to_json(make_genesis("settlement-1", FOUNDERS, genesis_time_ms=0))) == genesis
    monkeypatch.setattr(founding, "GENESIS_BYTES_MAX", size - 1)
    with pytest.raises(ConfigError, match="the genesis file would be too large") as caught:
        make_genesis("settlement-1", FOUNDERS, genesis_time_ms=0)
    assert caught.value.actual == f"{size} bytes with 3 members"
    assert "fewer members" in caught.value.hint
