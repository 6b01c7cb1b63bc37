"""The unit files that ship: systemd takes them without a word, and they set options that there are."""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from ledgerd.setup.config.options import AGENT_ENVIRONMENT_PREFIX, AGENT_OPTIONS

UNITS = sorted((Path(__file__).parents[3] / "docs" / "systemd").glob("*.service"))
PROGRAMS = {
    "ledger-agent": "ledger-agent",
    "ledger-audit": "ledger-verify",
    "ledger-settle": "ledger-settle",
    "ledgerd": "ledgerd",
    "ledgerd-serve": "ledgerd",
}
"""The program that each unit starts."""
AGENT_UNIT = next(path for path in UNITS if path.stem == "ledger-agent")
PACKAGING = Path(__file__).parents[3] / "scripts" / "packaging"
SERVICE = 42_424
"""A user that has no name, as systemd makes them."""
FOLDERS = {"RuntimeDirectory": "%t", "StateDirectory": "%S", "CacheDirectory": "%C", "LogsDirectory": "%L"}
"""Settings that give a service a folder, and where that is."""
EXPOSURE_MAX_TENTHS = 20
"""What `systemd-analyze security` calls OK, by a wide margin: 0 is safe, 100 is a plain service of root."""

each_unit = pytest.mark.parametrize("unit", UNITS, ids=lambda path: path.stem)


def systemd_analyze(unit: Path, tmp_path: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    """Run systemd-analyze on a unit, with a program in it that there is here."""
    if shutil.which("systemd-analyze") is None:
        pytest.skip("needs systemd-analyze")
    copy = tmp_path / unit.name
    text, count = re.subn(
        rf"^ExecStart={PROGRAMS[unit.stem]} ",
        f"ExecStart={sys.executable} ",
        unit.read_text(),
        flags=re.MULTILINE,
    )
    assert count == 1
    copy.write_text(text)
    command = ["systemd-analyze", *arguments, str(copy)]
    return subprocess.run(command, capture_output=True, text=True, check=False, timeout=60)


def test_each_service_has_one() -> None:
    assert {path.stem for path in UNITS} == set(PROGRAMS)


@each_unit
def test_unit_passes_systemd_analyze_verify(unit: Path, tmp_path: Path) -> None:
    done = systemd_analyze(unit, tmp_path, "verify")
    assert (done.returncode, done.stdout, done.stderr) == (0, "", "")


def test_node_unit_is_valid_with_the_packages_addition_for_bbr(tmp_path: Path) -> None:
    unit = next(path for path in UNITS if path.stem == "ledgerd")
    drop_in = tmp_path / "ledgerd.service.d" / "bbr.conf"
    drop_in.parent.mkdir()
    drop_in.write_text((PACKAGING / "bbr.conf").read_text().replace("/usr/lib/ledgerd", str(PACKAGING)))
    done = systemd_analyze(unit, tmp_path, "verify")
    assert (done.returncode, done.stdout, done.stderr) == (0, "", "")


@each_unit
def test_unit_exposure_level_is_within_the_limit(unit: Path, tmp_path: Path) -> None:
    done = systemd_analyze(unit, tmp_path, "security", "--offline=true", "--no-pager")
    found = re.search(r"exposure level for \S+: (\d+)\.(\d)", done.stdout)
    if found is None:
        pytest.skip(f"this systemd judges no files: {done.stderr}")
    assert int(found[1] + found[2]) <= EXPOSURE_MAX_TENTHS


@each_unit
def test_the_metrics_of_the_process_can_be_read(unit: Path) -> None:
    """prometheus-client has none without /proc/stat, which ``ProcSubset=pid`` hides."""
    assert "\nProcSubset=" not in unit.read_text()


def test_node_unit_allows_the_setpriority_system_call() -> None:
    """``os.nice`` is one of ``@resources``; of two lines about the same system call, the later one holds."""
    text = next(path for path in UNITS if path.stem == "ledgerd").read_text()
    filters = re.findall(r"^SystemCallFilter=(.+)$", text, flags=re.MULTILINE)
    assert filters.index("~@privileged @resources") < filters.index("setpriority")


def test_the_agents_options_exist_and_its_keys_are_credentials() -> None:
    text = AGENT_UNIT.read_text()
    variables = dict(re.findall(rf"^Environment={AGENT_ENVIRONMENT_PREFIX}(\w+)=(\S+)$", text, flags=re.MULTILINE))
    assert {name.lower() for name in variables} <= set(AGENT_OPTIONS)
    credentials = set(re.findall(r"^LoadCredential=([\w-]+):", text, flags=re.MULTILINE))
    assert {value.removeprefix("%d/") for value in variables.values() if value.startswith("%d/")} == credentials
    assert {"SUBMIT_KEY", "MEMBER_SECRET", "TOKEN_FILE", "INGEST_TOKENS"} <= set(variables)


def commands_of_root(unit: Path) -> list[str]:
    """Return the commands of a unit that are not run as its service's user, as the shell gets them."""
    return re.findall(r"^Exec\w+=[@:-]*[+!](.+)$", unit.read_text().replace("$$", "$"), flags=re.MULTILINE)


@each_unit
def test_root_does_nothing_in_a_folder_that_the_service_can_write(unit: Path) -> None:
    """A link in the place of a file would have root write over any other. Whose the folder is, root may look up."""
    text = unit.read_text()
    assert re.search(r"^(User=(?!root)|DynamicUser=yes)", text, flags=re.MULTILINE)
    given = [
        f"{place}/{name}"
        for setting, place in FOLDERS.items()
        for names in re.findall(rf"^{setting}=(.+)$", text, flags=re.MULTILINE)
        for name in names.split()
    ]
    assert given
    for folder in [*given, *re.findall(r"^ReadWritePaths=(.+)$", text, flags=re.MULTILINE)]:
        used = re.compile(rf"(?<!--reference=){re.escape(folder)}(?![\w-])")
        assert [command for command in commands_of_root(unit) if used.search(command)] == []


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can work for another user")
def test_the_agent_gets_new_tokens_and_root_follows_none_of_its_links(tmp_path: Path) -> None:
    """The unit's own commands, in folders made for them."""
    runtime, keys, secret = tmp_path / "run", tmp_path / "etc", tmp_path / "secret"
    own, copies = runtime / "ledger-agent", runtime / "ledger-agent-tokens"
    own.mkdir(parents=True)
    keys.mkdir()
    secret.write_text("root's")
    for name in (".new", "node-token", "ingest-tokens.json"):
        (own / name).symlink_to(secret)
    os.chown(own, SERVICE, SERVICE)
    start, reload, stop = (
        command.replace("%t", str(runtime)).replace("/etc/ledger-agent", str(keys))
        for command in commands_of_root(AGENT_UNIT)
    )
    for command, token in ((start, "first"), (reload, "second")):
        for name in ("node-token", "ingest-tokens.json"):
            (keys / name).write_text(token)
        subprocess.run(command, shell=True, check=True, umask=0o077)  # as UMask has it
        assert {path.name: path.read_text() for path in copies.iterdir()} == {
            "node-token": token,
            "ingest-tokens.json": token,
        }
        assert {(path.stat().st_uid, path.stat().st_mode & 0o077) for path in copies.iterdir()} == {(SERVICE, 0)}
    assert (copies.stat().st_uid, copies.stat().st_mode & 0o777) == (0, 0o755)
    assert (secret.read_text(), secret.stat().st_uid) == ("root's", 0)
    subprocess.run(stop, shell=True, check=True)
    assert not copies.exists()


def test_the_package_writes_into_a_services_folder_as_that_service() -> None:
    """There root only deletes names that it knows: that follows no link either."""
    inside = re.compile(r"(/etc/ledgerd|/var/lib/(?:ledgerd|ledger-settle|private/ledger-agent))/")
    scripts = [(PACKAGING / name).read_text() for name in ("postinst", "prerm", "postrm")]
    lines = [line.strip() for text in scripts for line in text.splitlines() if inside.search(line)]
    as_root = [line for line in lines if not line.startswith("runuser -u ledgerd -- ")]
    assert sorted({line.split()[0] for line in as_root}) == ["first_configuration", "rm"]
    assert re.search(r'first_configuration\(\) .*\n +\[ -e "\$1" \] \|\| runuser -u "\$3" -- install ', scripts[0])
