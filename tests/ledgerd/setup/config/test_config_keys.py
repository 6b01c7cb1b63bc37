"""A configuration file with former keys is converted once, and keeps everything else."""

import subprocess
import sys
import tomllib

import pytest

from ledgerd.carrier.service.chain_settings import read_platform
from ledgerd.carrier.upgrades.steps import convert_directory
from ledgerd.setup.config import config_keys
from ledgerd.setup.config.config_keys import rewrite_keys, translate_keys
from ledgerd.setup.config.options import load_agent_config, load_config
from tests.kits.carrier_kit import make_carrier

FORMER = '# Until the vote.\njoining = true  # see the minutes\nhosts = ["a.example"]\n'
PRESENT = FORMER.replace("joining", "await_admission").replace("hosts", "allowed_hosts")


@pytest.fixture
def file(tmp_path):
    (file := tmp_path / "node.toml").write_text(FORMER)
    return file


def test_the_file_keeps_its_comments_its_mode_and_its_link(file, tmp_path):
    file.chmod(0o664)
    (link := tmp_path / "link.toml").symlink_to(file)
    assert load_config({}, {}, link, rewrite_keys) == load_config({}, {}, file)
    assert (file.read_text(), file.stat().st_mode & 0o777, link.is_symlink()) == (PRESENT, 0o664, True)


@pytest.mark.parametrize(("convert", "mode"), [(translate_keys, 0o600), (rewrite_keys, 0o400)])
def test_a_file_that_must_not_change_is_still_read(file, convert, mode):
    file.chmod(mode)
    assert load_config({}, {}, file, convert).await_admission
    assert file.read_text() == FORMER


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ('"to" = 1\n[table]\nto = 2\n', {"nodes": 1, "table": {"to": 2}}),
        ('note = """\nto = 2"""\nto = 1\n', {"note": "to = 2", "nodes": 1}),
        ("nodes = 2\nto = 1\n", {"nodes": 1}),
        ("to = 2\nnodes = 1\n", {"nodes": 1}),
    ],
)
def test_only_the_option_itself_is_renamed(file, text, expected):
    file.write_text(text)
    assert rewrite_keys(file, {"to": "nodes"}) == tomllib.loads(file.read_text()) == expected


def test_a_carriers_file_is_converted_with_its_directory(tmp_path):
    carrier = make_carrier(tmp_path, "alpha")
    carrier.agent_config.write_text("join_keep_s = 7200\n")
    convert_directory(carrier)
    assert read_platform(carrier).incomplete_call_timeout_s == 7200


@pytest.mark.slow
@pytest.mark.parametrize("program", [("ledgerd.cli.ledgerd",), ("ledgerd.cli.agent.agent", "run")])
def test_a_starting_program_converts_its_file(file, program):
    file.write_text("to = 1\n")
    done = subprocess.run(
        [sys.executable, "-m", *program, "--config", file], capture_output=True, text=True, check=False
    )
    (name,) = tomllib.loads(file.read_text())
    assert name == ("nodes" if "run" in program else "publish_to")
    assert f"{file}: {name}" in done.stderr


@pytest.mark.slow
def test_the_package_converts_the_agents_file(file):
    file.write_text('to = ["http://127.0.0.1:8080"]\n')
    for path in (file, file.with_name("missing.toml")):
        subprocess.run([sys.executable, "-m", config_keys.__name__, "agent", path], check=True)
    assert len(load_agent_config({}, {}, file).nodes) == 1
