"""Former names of options are refused with their present ones."""

from pathlib import Path

import pytest

from ledgerd.setup.config.options import AGENT_OPTIONS, OPTIONS, load_agent_config, load_config
from ledgerd.setup.config.renamed_options import RENAMED_AGENT_OPTIONS, RENAMED_NODE_OPTIONS

KEY = "0" * 40


def test_a_former_key_is_refused_with_its_present_name(tmp_path: Path) -> None:
    file = tmp_path / "node.toml"
    file.write_text(f'card_keys = ["{KEY}"]\n')
    with pytest.raises(Exception, match="Rename card_keys to certificate_keys"):
        load_config({}, {}, file)


def test_a_former_variable_is_refused_with_its_present_name() -> None:
    with pytest.raises(Exception, match=r"LEDGER_AGENT_TO: .*Rename it to LEDGER_AGENT_NODES"):
        load_agent_config({}, {"LEDGER_AGENT_TO": "http://127.0.0.1:8080"})


def test_old_names_map_to_current_options_and_do_not_clash_with_them() -> None:
    for renamed, options in ((RENAMED_NODE_OPTIONS, OPTIONS), (RENAMED_AGENT_OPTIONS, AGENT_OPTIONS)):
        assert set(renamed.values()) <= set(options)
        assert not set(renamed) & set(options)
