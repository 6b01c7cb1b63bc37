"""A move never changes how long a partner's numbers are kept."""

from contextlib import closing
from types import SimpleNamespace

import pytest

from ledger.errors import ConfigError
from ledgerd.carrier.installation.directory import Carrier
from ledgerd.carrier.upgrades.from_1_2.account_move import adopt_retention
from ledgerd.records.vault.retention import Retention
from ledgerd.records.vault.vault import Vault


def test_first_policy_is_adopted_and_another_is_refused(tmp_path):
    chain = Carrier(tmp_path, SimpleNamespace(name="alpha")).own_chain
    with closing(Vault(tmp_path / "former", bytes(32))) as former, closing(Vault(tmp_path / "own", bytes(32))) as own:
        former.erasure.set_retention(Retention(6))
        adopt_retention(former, own, chain)
        (chain.settlement / "accounts/beta").mkdir(parents=True)
        adopt_retention(former, own, chain)
        former.erasure.set_retention(None)
        with pytest.raises(ConfigError, match="retention policy differs"):
            adopt_retention(former, own, chain)
        assert own.erasure.retention == Retention(6)
