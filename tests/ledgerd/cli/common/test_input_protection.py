"""No command overwrites a file that it reads."""

import re
from pathlib import Path

import pytest
from typer.testing import CliRunner

from ledger.errors import ConfigError
from ledgerd.cli import ledgerctl
from ledgerd.cli.common.input_protection import COMMAND_OUTPUTS, OUTPUT_PARAMETERS
from ledgerd.cli.verify import verify
from tests.interface.snapshot import all_commands

FILES = "compare --ours ours.csv --theirs theirs.csv"
NEVER_REPLACED = {
    ("ledgerctl records", "receipt"),
    ("ledgerctl statement export", "file"),
    ("ledger-verify statement-page", "file"),
    ("ledgerctl dispute evidence", "file"),
    ("ledgerctl agreement export-keys", "file"),
    ("ledgerctl agreement show", "save"),  # a directory
}


@pytest.fixture(autouse=True)
def inputs(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    files = {name: f"contents of {name}" for name in ("ours.csv", "theirs.csv", "genesis.json", "chain.export")}
    for name, text in files.items():
        Path(name).write_text(text)
    Path("link.csv").symlink_to("ours.csv")
    Path("hard.csv").hardlink_to("theirs.csv")
    yield
    assert {name: Path(name).read_text() for name in files} == files


@pytest.mark.parametrize(
    ("program", "line"),
    [
        (ledgerctl, f"{FILES} --differences ours.csv"),
        (ledgerctl, f"{FILES} --json ./theirs.csv"),
        (ledgerctl, f"{FILES} --html link.csv"),
        (ledgerctl, f"{FILES} --xlsx hard.csv"),
        (ledgerctl, "invoice --invoice theirs.csv --ours ours.csv --prices genesis.json --differences genesis.json"),
        (verify, "chain chain.export --json chain.export"),
        (verify, "chain chain.export --json genesis.json"),
        (verify, "chain chain.export --save-checkpoint chain.export"),
        (ledgerctl, "connect ours.csv --config ours.csv --yes"),
        (ledgerctl, "receipt ab/0 --token-file ours.csv --out ours.csv --force"),
    ],
)
def test_an_output_that_is_an_input_is_refused(program, line):
    with pytest.raises(ConfigError, match="would overwrite an input file"):
        CliRunner().invoke(program.app, line.split(), catch_exceptions=False)


def test_two_outputs_may_not_share_a_file():
    with pytest.raises(ConfigError, match="two outputs refer to the same file"):
        CliRunner().invoke(ledgerctl.app, f"{FILES} --json out --html ./out".split(), catch_exceptions=False)


def test_a_checkpoint_may_replace_the_one_that_it_continues():
    line = "chain chain.export --since ours.csv --save-checkpoint ours.csv"
    assert "overwrite" not in str(CliRunner().invoke(verify.app, line.split()).exception)


def test_every_option_that_writes_a_file_is_known_as_an_output():
    unknown = {
        (words, option.name)
        for words, command in all_commands()
        for option in command.params
        if re.search(
            r"^(With [^:]+: (also )?)?(write|save)|file to write", getattr(option, "help", "") or "", re.IGNORECASE
        )
        and not getattr(option, "is_flag", False)
        and option.name not in OUTPUT_PARAMETERS | COMMAND_OUTPUTS.get(words.split()[-1], set())
    }
    assert unknown <= NEVER_REPLACED
