"""The margin of one chain is not passed off as that of a carrier."""

import pytest

from ledger.errors import ConfigError
from ledgerd.cli.settle.transit import transit


def test_a_chain_of_a_carrier_is_refused(tmp_path):
    folder = tmp_path / "chains" / "beta" / "settlement"
    folder.mkdir(parents=True)
    (tmp_path / "carrier.toml").touch()
    with pytest.raises(ConfigError, match="carrier's directory"):
        transit("2027-01", folder)
