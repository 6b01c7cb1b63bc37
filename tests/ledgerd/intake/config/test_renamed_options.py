"""Old names of options, which still work wherever options can be given."""

from __future__ import annotations

from pathlib import Path

import pytest
import typer
from typer.testing import CliRunner

from ledgerd.cli import ledgerctl, ledgerd
from ledgerd.cli.agent import agent
from ledgerd.intake.config.options import AGENT_OPTIONS, OPTIONS, load_agent_config, load_config
from ledgerd.intake.config.renamed_options import RENAMED_AGENT_OPTIONS, RENAMED_NODE_OPTIONS

KEY, OTHER = "0" * 40, "1" * 40


@pytest.mark.parametrize("name", ["certificate_keys", "card_keys"])
def test_old_and_new_names_work_in_files_environment_and_flags(tmp_path: Path, name: str) -> None:
    file = tmp_path / "node.toml"
    file.write_text(f'{name} = ["{KEY}"]\n')
    for config in (
        load_config({}, {}, file),
        load_config({}, {f"LEDGERD_{name.upper()}": KEY}),
        load_config({name: KEY}, {}),
    ):
        assert config.certificate_keys == (KEY,)


def test_the_new_name_counts_where_both_are_given() -> None:
    assert load_config({}, {"LEDGERD_CERTIFICATE_KEYS": KEY, "LEDGERD_CARD_KEYS": OTHER}).certificate_keys == (KEY,)


def test_an_error_says_the_name_that_was_given() -> None:
    with pytest.raises(Exception, match="LEDGER_AGENT_TO: invalid node URL"):
        load_agent_config({}, {"LEDGER_AGENT_TO": "ftp://a"})


def test_old_names_map_to_current_options_and_do_not_clash_with_them() -> None:
    for renamed, options in ((RENAMED_NODE_OPTIONS, OPTIONS), (RENAMED_AGENT_OPTIONS, AGENT_OPTIONS)):
        assert set(renamed.values()) <= set(options)
        assert not set(renamed) & set(options)


@pytest.mark.parametrize(
    ("app", "words"),
    [
        (ledgerd.app, "--keep never"),
        (ledgerd.app, "--no-joining --renew maybe"),
        (agent.app, "run --to ftp://a"),
        (ledgerctl.app, "propose admit x --weight 1 --with-node-key missing --key missing"),
        (ledgerctl.app, "network new / --base 0"),
    ],
)
def test_old_flag_names_are_still_accepted(app: typer.Typer, words: str) -> None:
    """Each command goes as far as to refuse the value."""
    done = CliRunner().invoke(app, words.split())
    assert done.exit_code == 1
    assert "No such option" not in done.output
