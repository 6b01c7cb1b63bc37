"""What ``./scripts/package`` puts beside the programs. The package itself is tried by ``./scripts/package --try``."""

import json
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from ledgerd.setup.config.options import load_agent_config, load_config

ROOT = Path(__file__).parents[3]
PACKAGING = ROOT / "scripts" / "packaging"


def uncommented(text: str) -> str:
    """Return a configuration with its examples in force; where an option then stands twice, the last one holds."""
    lines = [re.sub(r"^# (?=\w+ = )", "", line) for line in text.splitlines()]
    return "\n".join({line.partition(" = ")[0]: line for line in lines}.values())


def test_the_first_configuration_of_a_node_is_one_with_its_examples_and_without(tmp_path: Path) -> None:
    config = load_config({}, {}, PACKAGING / "node.toml")
    assert (config.data, config.listen.is_loopback, config.api.is_loopback) == (Path("/var/lib/ledgerd"), True, True)

    whole = tmp_path / "node.toml"
    whole.write_text(uncommented((PACKAGING / "node.toml").read_text()))
    config = load_config({}, {}, whole)
    assert not config.listen.is_loopback
    assert len(config.peers) == 2
    assert config.tls_key == Path("/etc/ledgerd/tls.key")


def test_the_first_configuration_of_an_agent_is_one_with_its_examples_and_without(tmp_path: Path) -> None:
    assert load_agent_config({}, {}, PACKAGING / "agent.toml").region == ""
    whole = tmp_path / "agent.toml"
    whole.write_text(uncommented((PACKAGING / "agent.toml").read_text()))
    config = load_agent_config({}, {}, whole)
    assert (config.region, config.nodes, config.listen.is_loopback) == ("GB", ("http://127.0.0.1:8080",), True)


@pytest.mark.parametrize("name", ["postinst", "prerm", "postrm", "allow-bbr"])
def test_maintainer_scripts_have_valid_sh_syntax(name: str) -> None:
    """Debian's ``sh`` is dash; where it is another, that one judges."""
    done = subprocess.run(["sh", "-n", PACKAGING / name], capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr) == (0, "")


@pytest.mark.parametrize("architecture", ["amd64", "arm64"])
def test_the_bill_of_materials_lists_the_pinned_python(tmp_path, architecture):
    file = tmp_path / "bill.json"
    file.write_text(json.dumps({"components": [{"name": "aiohttp"}]}))
    subprocess.run([sys.executable, PACKAGING / "bill-of-materials", file, architecture], check=True)
    first, *added = json.loads(file.read_text())["components"]
    versions = {component["name"]: component["version"] for component in added}
    assert first == {"name": "aiohttp"}
    assert versions["python"].rpartition(".")[0] == (ROOT / ".python-version").read_text().strip()
    assert {"openssl", "libsqlite", "zstd"} <= versions.keys()
    assert versions.keys().isdisjoint({"ca-certificates", "tzdata"})
    pinned = re.findall(rf"(?m)^{architecture} \S+\.conda ([0-9a-f]{{64}}) ", (PACKAGING / "python.lock").read_text())
    assert [component["hashes"][0]["content"] for component in added] == pinned


def test_an_upgrade_converts_the_configuration_with_the_python_of_the_package():
    (home,) = re.findall(r"^HOME_IN_PACKAGE=(\S+)", (ROOT / "scripts" / "package").read_text(), re.MULTILINE)
    assert set(re.findall(r"(\S+)/bin/python", (PACKAGING / "postinst").read_text())) == {home}


@pytest.mark.parametrize(
    ("failing", "message"),
    [
        ("nothing", None),
        ("adduser", "create the user ledgerd"),
        ("config_keys node", "convert the node's configuration"),
        ("data_note", "note that the node has data"),
        ("config_keys agent", "convert the agent's configuration"),
        ("plaintext_listeners", "check for listeners without TLS"),
        ("daemon-reload", "reload the units"),
        ("start ledgerd", "start ledgerd; see journalctl -u ledgerd"),
    ],
)
def test_a_failed_step_of_an_upgrade_is_reported_and_the_units_start(tmp_path, failing, message):
    """The script runs on a directory that stands in for the system, whose programs only log their command lines."""
    programs = tmp_path / "usr/lib/ledgerd/bin"
    programs.mkdir(parents=True)
    for name in ("python", "adduser", "install", "runuser", "systemctl"):
        (programs / name).write_text(
            f'#!/bin/sh\necho "{name} $*" >>log\ncase "{name} $*" in *"{failing}"*) exit 3; esac\n'
        )
        (programs / name).chmod(0o755)
    (tmp_path / "run/systemd/system").mkdir(parents=True)
    for unit in ("ledgerd", "ledger-agent"):
        (tmp_path / f"run/{unit}.upgrade").touch()
    script = re.sub(r'(?<=[ "])/(?=(etc|run|usr|var)/)', "./", (PACKAGING / "postinst").read_text())
    command = ["sh", "-c", script, "postinst", "configure", "1.9.0"]
    environment = {"PATH": f"{programs}:{os.defpath}"}
    done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)
    log = (tmp_path / "log").read_text().splitlines()
    assert log[-2:] == ["systemctl start ledgerd", "systemctl start ledger-agent"]
    assert sum("python -I -m" in line for line in log) == 4
    assert re.findall("ledgerd: failed to (.*)", done.stderr) == ([message] if message else [])
    assert done.returncode == (1 if message else 0)


def allow_bbr(settings: Path, modprobe: str) -> None:
    """Run the script on a directory that stands in for the kernel's settings, with shell code in place of modprobe."""
    stand_in = settings / "modprobe"
    stand_in.write_text(f"#!/bin/sh\n{modprobe}\n")
    stand_in.chmod(0o755)
    environment = {"PATH": f"{settings}:{os.defpath}"}
    command = [PACKAGING / "allow-bbr", settings]
    done = subprocess.run(command, cwd=settings, env=environment, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout, done.stderr) == (0, "", "")


LOADS_BBR = "echo reno cubic bbr >tcp_available_congestion_control"
FAILS = "echo 'Module not found' >&2; exit 1"


@pytest.mark.parametrize(
    ("available", "allowed", "modprobe", "expected"),
    [
        ("reno cubic", "reno cubic", LOADS_BBR, "reno cubic bbr"),
        ("reno cubic vegas bbr", "vegas", FAILS, "vegas bbr"),
        ("reno bbr cubic", "reno bbr cubic", FAILS, "reno bbr cubic"),
        ("reno bbr2 bbr", "reno bbr2", FAILS, "reno bbr2 bbr"),
        ("reno cubic bbr2", "reno cubic", FAILS, "reno cubic"),
    ],
    ids=["module", "administrator's list", "already allowed", "similar name", "no BBR"],
)
def test_bbr_is_added_to_the_allowed_algorithms(tmp_path, available, allowed, modprobe, expected):
    (tmp_path / "tcp_available_congestion_control").write_text(f"{available}\n")
    (tmp_path / "tcp_allowed_congestion_control").write_text(f"{allowed}\n")
    (tmp_path / "tcp_congestion_control").write_text("cubic\n")
    allow_bbr(tmp_path, modprobe)
    assert (tmp_path / "tcp_allowed_congestion_control").read_text() == f"{expected}\n"
    assert (tmp_path / "tcp_congestion_control").read_text() == "cubic\n"


def test_allowing_bbr_does_nothing_where_the_settings_are_hidden(tmp_path):
    allow_bbr(tmp_path, LOADS_BBR)
    assert [path.name for path in tmp_path.iterdir()] == ["modprobe"]


def test_allowing_bbr_is_quiet_if_the_setting_cannot_be_written(tmp_path):
    allowed = tmp_path / "tcp_allowed_congestion_control"
    allowed.write_text("reno cubic\n")
    # Root can write to a read-only file, but not to a directory.
    allow_bbr(tmp_path, f"{LOADS_BBR}; rm {allowed.name}; mkdir {allowed.name}")
    assert allowed.is_dir()


def test_invalid_command_line_is_reported_and_builds_nothing() -> None:
    for arguments, said in ((["--colour"], "unknown argument: --colour"), (["--out"], "--out requires a value")):
        done = subprocess.run([ROOT / "scripts" / "package", *arguments], capture_output=True, text=True, check=False)
        assert (done.returncode, done.stdout) == (2, "")
        assert done.stderr.startswith(said)
