"""Commands import the project's modules, even if others on Python's path have the same names."""

import subprocess
import sys
import tomllib
from importlib.util import find_spec
from pathlib import Path
from types import SimpleNamespace

import pytest

from ledgerd import commands
from tests.kits.project_files import PACKAGES, ROOT


def test_commands_module_lists_every_package_except_ledgerd() -> None:
    assert {*PACKAGES} - {"ledgerd"} == commands.PACKAGES


def test_every_entry_point_is_a_function_of_the_commands_module() -> None:
    scripts = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["scripts"]
    assert scripts == {name: f"ledgerd.commands:{name.replace('-', '_')}" for name in scripts}
    assert all(callable(getattr(commands, name.replace("-", "_"))) for name in scripts)


def test_folders_that_shadow_project_modules_are_detected(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("module/ledger.py", "package/p2p/__init__.py", "scripts/ledger/main.js", "other/mine.py"):
        (tmp_path / name).parent.mkdir(parents=True)
        (tmp_path / name).touch()
    names = ("module", "package", "scripts", "other", "missing")
    assert [name for name in names if commands.shadows_project_modules(str(tmp_path / name))] == ["module", "package"]
    assert not commands.shadows_project_modules(commands.HOME)
    monkeypatch.chdir(tmp_path / "module")
    assert (commands.shadows_project_modules(""), commands.shadows_project_modules(".")) == (True, True)


def test_shadowing_folders_are_moved_behind_the_project_on_the_path(tmp_path: Path) -> None:
    (tmp_path / "consensus.py").touch()
    path = [str(tmp_path), "/usr/lib", "other"]
    commands.reorder(path)
    assert path == ["/usr/lib", "other", str(ROOT), str(tmp_path)]
    commands.reorder(path := ["/usr/lib", "other"])
    assert path == ["/usr/lib", "other"]


def test_a_command_finds_the_project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "consensus.py").touch()
    monkeypatch.setattr(sys, "path", [str(tmp_path), *sys.path])
    monkeypatch.delitem(sys.modules, "consensus", raising=False)
    found = []

    def look(module: str) -> SimpleNamespace:
        spec = find_spec("consensus")
        found.append((module, spec and spec.origin))
        return SimpleNamespace(main=lambda: None)

    monkeypatch.setattr(commands, "import_module", look)
    commands.ledger_settle()
    assert found == [("ledgerd.cli.settle.settle", str(ROOT / "consensus" / "__init__.py"))]


@pytest.mark.parametrize("error", [KeyboardInterrupt(), RuntimeError("Query interrupted")])
def test_an_interrupted_command_ends_without_a_traceback(error: BaseException, monkeypatch: pytest.MonkeyPatch) -> None:
    """During a query, Ctrl-C makes DuckDB raise this RuntimeError."""

    def fail() -> None:
        raise error

    monkeypatch.setattr(commands, "import_module", lambda _name: SimpleNamespace(main=fail))
    with pytest.raises(SystemExit) as ended:
        commands.ledger_settle()
    assert ended.value.code == 130


def test_ledgerctl_does_not_report_an_interrupted_query_as_a_bug(monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(_app: object) -> None:
        raise RuntimeError("Query interrupted")

    monkeypatch.setattr("ledgerd.cli.ledgerctl.run_program", fail)
    monkeypatch.setattr(commands.gc, "set_threshold", lambda _count: None)
    with pytest.raises(SystemExit) as ended:
        commands.ledgerctl()
    assert ended.value.code == 130


@pytest.mark.parametrize("module", ["_zstd", "_sqlite3", "_ssl"])
def test_a_python_without_a_module_gets_one_sentence(module: str, tmp_path: Path) -> None:
    program = f"import sys; sys.modules[{module!r}] = None; from ledgerd.commands import ledgerd; ledgerd()"
    command = [sys.executable, "-c", program, "--dev", "--listen", "127.0.0.1:0", "--api", "127.0.0.1:0"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False, timeout=60)
    (sentence,) = done.stderr.splitlines()
    assert done.returncode == 1
    assert f"lacks the standard module {module}:" in sentence


@pytest.mark.parametrize(("module", "is_bug"), [("_lzma", False), ("ledgerd.misspelt", True)])
def test_ledgerctl_tells_a_missing_standard_module_from_a_bug(
    module: str, is_bug: bool, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def fail(_app: object) -> None:
        raise ModuleNotFoundError(f"No module named {module!r}", name=module)

    monkeypatch.setattr("ledgerd.cli.ledgerctl.run_program", fail)
    monkeypatch.setattr(commands.gc, "set_threshold", lambda _count: None)
    with pytest.raises(SystemExit) as ended:
        commands.ledgerctl()
    assert ("internal error" in capsys.readouterr().err) == is_bug
    assert (f"lacks the standard module {module}:" in str(ended.value.code)) != is_bug
