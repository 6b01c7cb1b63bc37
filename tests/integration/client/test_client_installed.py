"""The client and commands work from a wheel or git URL, even beside modules with clashing names."""

import json
import os
import shutil
import subprocess
import sys
import sysconfig
from collections.abc import Callable
from pathlib import Path

import pytest

from ledger.genesis import Genesis, genesis_to_json
from tests.kits.project_files import ROOT, named, tracked_files
from tests.ledgerd.audit.conftest import data_dir, genesis, original, parts
from tests.ledgerd.audit.tamper import Parts

__all__ = ["data_dir", "genesis", "original", "parts"]

PIP = [sys.executable, "-m", "pip", "--quiet", "--disable-pip-version-check"]
OPTIONS = ["--no-deps", "--no-build-isolation"]
GIT = ["git", "-c", "user.name=test", "-c", "user.email=test@example.com", "-c", "commit.gpgsign=false"]
NOT_INSTALLED = ("tests/", "docs/")
PROGRAM = """
import asyncio, sys
import ledgerd
from ledgerd import AsyncClient, Client, NoAnswer, check_receipt
for module in ("node", "ledger", "audit"):
    assert module not in sys.modules
with Client("http://127.0.0.1:9", retry_s=0) as ledger:
    print(ledger.is_ready(), ledgerd.__file__)
"""


@pytest.fixture(scope="module")
def source(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The project's files without its tests and manual, as a repository."""
    folder = tmp_path_factory.mktemp("source") / "ledgerd"
    for path in tracked_files():
        if named(path).startswith(NOT_INSTALLED):
            continue
        copy = folder / named(path)
        copy.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(path, copy)
    for arguments in (["init", "--quiet"], ["add", "--all"], ["commit", "--quiet", "--message", "All of it"]):
        subprocess.run([*GIT, *arguments], cwd=folder, check=True)
    return folder


@pytest.fixture(scope="module", params=["wheel", "git"])
def installed(source: Path, tmp_path_factory: pytest.TempPathFactory, request: pytest.FixtureRequest) -> Path:
    """The programs of a fresh environment, which borrows the dependencies of this one but not the project.

    The wheel has the compiled modules. The installation from git has no compiler, and so must work without them.
    """
    home = tmp_path_factory.mktemp("environment")
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", home], check=True, timeout=120)
    packages = next(home.glob("lib/python*/site-packages"))
    (packages / "dependencies.pth").write_text(sysconfig.get_path("purelib") + "\n")
    what = f"git+{source.as_uri()}"
    if request.param == "wheel":
        subprocess.run([*PIP, "wheel", *OPTIONS, "--wheel-dir", home / "wheels", source], check=True, timeout=240)
        (wheel,) = (home / "wheels").iterdir()
        what = str(wheel)
    install = [*PIP, "--python", home / "bin" / "python", "install", *OPTIONS, "--no-compile", what]
    subprocess.run(install, env=os.environ | {"CC": "false"}, check=True, timeout=240)
    return home / "bin"


@pytest.fixture(params=["", "."], ids=["plain", "PYTHONPATH"])
def run(tmp_path: Path, request: pytest.FixtureRequest) -> Callable[..., subprocess.CompletedProcess[str]]:
    """Run a command in a folder with modules that must not be imported."""
    for name in ("node", "ledger", "audit", "telephony", "settlement"):
        (tmp_path / f"{name}.py").write_text("raise SystemExit('a module of the user was imported')\n")
    unset = {"PYTHONPATH", "VIRTUAL_ENV", "PYTHONDONTWRITEBYTECODE"}
    environment = {name: value for name, value in os.environ.items() if name not in unset}

    def run_command(*command: object) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            list(map(str, command)),
            cwd=tmp_path,
            env=environment | ({"PYTHONPATH": request.param} if request.param else {}),
            capture_output=True,
            text=True,
            timeout=60,
            check=False,
        )

    return run_command


def test_client_import_is_not_shadowed_by_user_modules(
    installed: Path, run: Callable[..., subprocess.CompletedProcess[str]], tmp_path: Path
) -> None:
    (tmp_path / "program.py").write_text(PROGRAM)
    done = run(installed / "python", "program.py")
    assert (done.returncode, done.stderr) == (0, "")
    assert done.stdout.startswith(f"False {installed.parent}")


@pytest.mark.parametrize("program", ["ledgerd", "ledgerctl", "ledger-agent", "ledger-verify", "ledger-settle"])
def test_commands_start_beside_user_modules_with_clashing_names(
    installed: Path, run: Callable[..., subprocess.CompletedProcess[str]], program: str
) -> None:
    done = run(installed / program, "--help")
    assert (done.returncode, done.stderr, "Usage:" in done.stdout) == (0, "", True)


def test_installed_commands_verify_a_receipt_and_a_chain(
    installed: Path,
    run: Callable[..., subprocess.CompletedProcess[str]],
    tmp_path: Path,
    parts: Parts,
    genesis: Genesis,
) -> None:
    known = json.loads((ROOT / "tests" / "vectors" / "receipts.json").read_bytes())
    receipt = known["receipts"][0]
    (tmp_path / "receipt.json").write_text(receipt["file"])
    (tmp_path / "genesis.json").write_text(known["genesis"][receipt["genesis"]])
    done = run(installed / "ledger-verify", "receipt", "receipt.json", "--genesis", "genesis.json")
    assert (done.returncode, done.stdout[:3]) == (0, "OK:")
    (tmp_path / "chain.export").write_bytes(parts.to_export())
    (tmp_path / "genesis.json").write_bytes(genesis_to_json(genesis))
    # The processes on other cores have to find the project's modules, too.
    done = run(installed / "ledger-verify", "chain", "chain.export", "--genesis", "genesis.json", "--jobs", 2)
    assert (done.returncode, done.stdout[:3]) == (0, "OK:")
    done = run(installed / "python", "-m", "ledgerd", "--help")
    assert (done.returncode, done.stderr, "Usage:" in done.stdout) == (0, "", True)
