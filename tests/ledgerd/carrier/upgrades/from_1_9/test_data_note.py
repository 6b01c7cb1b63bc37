"""An upgrade notes the data of a node that has run, and of no other."""

import pytest

from ledgerd.carrier.upgrades.from_1_9.data_note import note_existing_data


@pytest.mark.parametrize("has_run", [True, False])
def test_only_a_node_with_a_store_gets_a_note(tmp_path, has_run):
    (tmp_path / "node.toml").write_text('key = "node.pem"\ngenesis = "genesis.json"\ndata = "data"\n')
    (tmp_path / "data").mkdir()
    if has_run:
        (tmp_path / "data" / "FORMAT").touch()
    note_existing_data(tmp_path / "node.toml")
    assert (tmp_path / "node.has-data").exists() == has_run
