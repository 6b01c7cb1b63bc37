"""Both commands save their choices to a profile, and use them again."""

import json
import re
import shutil
from pathlib import Path

import pytest
from typer.testing import CliRunner

from ledger.errors import ConfigError
from ledgerd.cli.ledgerctl import app
from ledgerd.file_checks.verdict.profiles import parse_profile, read_profile

SAMPLES = Path(__file__).parents[4] / "examples" / "settlement"
FILES = "compare --ours ours.csv --theirs theirs.csv --prices rates.csv"
INVOICE = "invoice --invoice invoice.pdf --ours ours.csv --prices rates.csv"


@pytest.fixture(autouse=True)
def _in_samples(tmp_path, monkeypatch):
    shutil.copytree(SAMPLES, tmp_path, dirs_exist_ok=True)
    monkeypatch.chdir(tmp_path)


def our_amount(command):
    CliRunner().invoke(app, [*command.split(), "--json", "out.json"], catch_exceptions=False)
    return json.loads(Path("out.json").read_text())["amount_ours"]


@pytest.mark.slow
def test_profile_saved_by_files_command_is_used_by_invoice_command():
    rounded = our_amount(f"{FILES} --call-rounding 2-up --period 2026-11 --save-profile a.toml")
    assert rounded != "106.09"
    assert our_amount(f"{INVOICE} --profile a.toml") == rounded


@pytest.mark.slow
def test_the_manual_s_commands_and_profile_work():
    manual = (SAMPLES.parents[1] / "docs" / "settle" / "invoices.md").read_text().replace("\\\n", "")
    commands = re.findall(r"^ledgerctl (.*profile.*)", manual.replace("examples/settlement/", ""), re.MULTILINE)
    assert list(map(our_amount, commands)) == ["106.09", "106.09"]
    assert read_profile(Path("carrier.toml")).choices.timezone == "Europe/London"
    example = re.search(r"```toml\n(.*?)```", manual, re.DOTALL)[1]
    assert parse_profile(example.encode(), "example").choices.ours_columns == {"called": "B Number"}


def test_options_update_a_profile_and_keep_the_rest():
    Path("a.toml").write_text('call_rounding = "2-up"\ntalk_tolerance = 9\ncountry = "44"\n[letter]\nsender = "Alpha"')
    assert (
        our_amount(f"{INVOICE} --profile a.toml --save-profile a.toml --call-rounding 4 --talk-tolerance 2") == "106.09"
    )
    choices, letter, *_ = read_profile(Path("a.toml"))
    assert (choices.call_rounding, choices.talk_tolerance, choices.country, letter.sender) == ("4", 2, "44", "Alpha")


@pytest.mark.parametrize(
    "options", ["--ours-columns called=none-such --save-profile a.toml", "--save-profile ours.csv"]
)
def test_a_refused_check_saves_nothing(options):
    with pytest.raises(ConfigError):
        our_amount(f"{FILES} {options}")
    assert not Path("a.toml").exists()
    assert Path("ours.csv").read_bytes() == (SAMPLES / "ours.csv").read_bytes()
