"""The files, imports and programs of a wheel that is installed outside the source tree."""

import json
import os
import re
import shutil
import subprocess
import sys
import sysconfig
import tomllib
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import pytest

from ledger.compiled import SOURCES, STAMP
from tests.integration.cluster.test_development_network import CHECKS, NODES
from tests.integration.documented_commands import blocks_of, logical_lines
from tests.integration.sip.kit import needs_programs, run_lab
from tests.integration.typed_commands import Terminal
from tests.kits.project_files import PACKAGES, ROOT, named, tracked_files
from tests.kits.waiting import wait_until

_PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())
PROGRAMS = sorted(_PROJECT["project"]["scripts"])

Run = Callable[..., subprocess.CompletedProcess[str]]


@pytest.fixture(scope="module")
def installed(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A folder with what the wheel installs, programs in ``bin``; dependencies are those of the tests."""
    folder = tmp_path_factory.mktemp("wheel")
    for path in tracked_files():
        copy = folder / "source" / named(path)
        copy.parent.mkdir(parents=True, exist_ok=True)
        shutil.copyfile(path, copy)
    pip = [sys.executable, "-m", "pip", "--quiet", "--disable-pip-version-check"]
    options = ["--no-deps", "--no-build-isolation", "--target", folder / "installed", folder / "source"]
    subprocess.run([*pip, "install", *options], check=True, timeout=240)
    return folder / "installed"


def surroundings(installed: Path) -> dict[str, str]:
    """Return the environment in which only the wheel's copy of the project is found."""
    return {**os.environ, "PYTHONPATH": str(installed)}


@pytest.fixture
def run(installed: Path, tmp_path: Path) -> Run:
    """Run a command away from the tree."""

    def run_command(*command: str | Path) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            command,
            cwd=tmp_path,
            env=surroundings(installed),
            capture_output=True,
            text=True,
            timeout=60,
            check=False,
        )

    return run_command


def test_wheel_contains_exactly_the_package_files_and_programs(installed: Path) -> None:
    shipped = {
        # Imports that earlier releases documented are installed under their own names.
        named(path).removeprefix("ledgerd/released_imports/")
        for path in tracked_files()
        if named(path).split("/")[0] in PACKAGES
    }
    found = {path.relative_to(installed).as_posix() for path in installed.rglob("*") if path.is_file()}
    rest = {name for name in found if "__pycache__" not in name and ".dist-info/" not in name}
    # Built where there is a C compiler.
    built = {f"ledger/compiled/{name}{sysconfig.get_config_var('EXT_SUFFIX')}" for name in SOURCES}
    assert rest - built - {f"ledger/compiled/{STAMP}"} == shipped | {f"bin/{program}" for program in PROGRAMS}


@pytest.mark.parametrize("program", PROGRAMS)
def test_installed_programs_print_their_help(run: Run, installed: Path, program: str) -> None:
    done = run(installed / "bin" / program, "--help")
    assert (done.returncode, done.stderr, "Usage:" in done.stdout) == (0, "", True)


def test_modules_are_imported_from_the_installed_wheel(run: Run, installed: Path) -> None:
    done = run(sys.executable, "-c", "import ledgerd.audit.reference, ledgerd.remote as client; print(client.__file__)")
    assert done.stdout.strip() == str(installed / "ledgerd" / "remote" / "__init__.py")


def test_wheel_ships_every_documented_template(run: Run, installed: Path) -> None:
    folders = ("asterisk", "kamailio", "kubernetes", "monitoring", "opensips", "systemd")
    files = {f"{folder}/{file.name}": file for folder in folders for file in (ROOT / "docs" / folder).iterdir()}
    del files["monitoring/README.md"], files["monitoring/alerts-test.yml"]
    template = installed / "bin" / "ledgerctl", "template"
    assert run(*template).stdout.split() == sorted(files)
    for name, file in files.items():
        assert (installed / "ledgerd" / "templates" / name).read_bytes() == file.read_bytes()
    assert run(*template, "ledgerd-serve.service").stdout == files["systemd/ledgerd-serve.service"].read_text()
    ambiguous = run(*template, "calls.cfg")
    assert (ambiguous.returncode, "kamailio/calls.cfg | opensips/calls.cfg" in ambiguous.stderr) == (1, True)


def test_it_has_the_page_of_the_invoice_check(installed: Path) -> None:
    page = Path("ledgerd/file_checks/web/static")
    names = [{file.name for file in (root / page).iterdir()} for root in (installed, Path(__file__).parents[3])]
    assert names[0] == names[1]


def test_installed_node_serves_the_api_and_the_explorer(installed: Path, tmp_path: Path) -> None:
    command = [installed / "bin" / "ledgerd", "--dev", "--data", tmp_path / "data"]
    command += ["--api", "127.0.0.1:0", "--listen", "127.0.0.1:0"]
    with (
        (tmp_path / "log").open("wb") as log,
        subprocess.Popen(
            command, cwd=tmp_path, env=surroundings(installed), stdout=subprocess.PIPE, stderr=log, text=True
        ) as process,
    ):
        try:
            assert process.stdout is not None
            url = process.stdout.readline().split()[1]
            answers = []
            for path in ("/healthz", "/", "/explorer/app.js", "/openapi.json"):
                with urllib.request.urlopen(url + path, timeout=30) as response:
                    answers.append((path, response.status))
        finally:
            process.terminate()
    assert [status for _, status in answers] == [200] * len(answers)
    assert process.returncode == 0


@pytest.mark.system("gcc")
def test_the_compiled_modules_are_loaded_from_the_wheel(run: Run, installed: Path) -> None:
    """They are optional, so a missing source file or a wrong path would only make the programs slower."""
    code = "from ledger.compiled import *; print(*{Path(load_compiled(name).__file__).parent for name in SOURCES})"
    done = run(sys.executable, "-c", code)
    assert done.stdout.strip() == str(installed / "ledger" / "compiled"), done.stderr


@pytest.fixture
def terminal(installed: Path, tmp_path: Path) -> Iterator[Terminal]:
    """Has the wheel's commands, and the files of the development chain."""
    for name in ("genesis.json", "scripts"):
        (tmp_path / name).symlink_to(ROOT / name)
    with closing(Terminal(tmp_path)) as terminal:
        terminal.programs.insert(0, installed / "bin")
        terminal.variables["PYTHONPATH"] = str(installed)
        yield terminal


@pytest.mark.system
@needs_programs
def test_call_through_the_kamailio_guides_proxy_and_agent_passes_the_audit(terminal: Terminal) -> None:
    for command in NODES:
        terminal.start(command, r"API http://\S+  token (\S+)\n")
    (block,) = (block for block in blocks_of("docs/connect/kamailio.md") if "development cluster" in block.section)
    (agent,) = logical_lines(block.commands)
    terminal.start(agent, r"(ready)")
    url = terminal.here("http://127.0.0.1:8090/v1/ingest/kamailio")
    token = (terminal.folder / "d1/dev/token").read_text().strip()
    count = len(run_lab(terminal.folder, "--calls", "1", "--ingest-url", url, f"--token={token}")["calls"])
    records, audit = CHECKS
    wait_until("the records are final", lambda: terminal.type(records).count("  alpha  ") == count)
    listed = json.loads(terminal.type(f"{records} --json"))["records"]
    assert any(record["co2_ug"] for record in listed)
    verdict = terminal.type(audit)
    assert re.search(rf"^OK: \d+ blocks?, .*\b{count} records", verdict, re.MULTILINE), verdict
