"""Project rules that no other tool checks: the layout, integer-only code and accurate documents."""

import ast
import re
import tomllib
from collections import Counter
from graphlib import TopologicalSorter
from pathlib import Path

import pytest

from tests.kits.project_files import PACKAGES, ROOT, anchors_of, named, prose_of, tracked_files

INTEGERS_ONLY = ("ledger/rules", "ledger/models", "consensus")

DIRECTORY_FILES_MAX = 35
LONG_DIRECTORIES = {"docs/adr"}
"""Lists of things of one kind, which subdirectories would not make clearer."""

# Absolute paths into somebody's machine. Each pattern is written so that it does not match itself.
MACHINE_PATH = re.compile(r"(?<![\w.~-])/(?:home|root|work|Users)/[\w.]")
REGISTRY_HOST = re.compile(r"py[p]i\.org|pythonhoste[d]\.org")

MARKDOWN_LINK = re.compile(r"\[[^\]\n]*\]\(<?([^)\s>]+)>?(?: \"[^\"]*\")?\)")
SCRIPT_MENTION = re.compile(r"(?<![\w./])(?:\./)?(scripts/[a-z_][\w-]*(?:\.\w+)?|\.ci/\w+)")
CHANGE_KINDS = ("Added", "Changed", "Deprecated", "Removed", "Fixed", "Security")


def package_modules() -> list[Path]:
    """Return the modules that ship."""
    return sorted(path for package in PACKAGES for path in (ROOT / package).rglob("*.py"))


def markdown_files() -> list[Path]:
    """Return every document that a reader may open."""
    return [path for path in tracked_files() if path.suffix == ".md"]


def floats(source: str) -> list[tuple[int, str]]:
    """Return where ``source`` makes a float: constants, true division, conversions."""
    found = []
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Constant) and isinstance(node.value, float | complex):
            found.append((node.lineno, repr(node.value)))
        elif isinstance(node, ast.BinOp | ast.AugAssign) and isinstance(node.op, ast.Div):
            found.append((node.lineno, "/"))
        elif isinstance(node, ast.Call) and isinstance(node.func, ast.Name) and node.func.id == "float":
            found.append((node.lineno, "float()"))
    return sorted(found)


def test_project_checks_detect_sample_violations() -> None:
    assert floats("a = 1\nb = a / 2\nb /= 2\nc = 1e3\nd = float(a)\ne = a // 2") == [
        (2, "/"),
        (3, "/"),
        (4, "1000.0"),
        (5, "float()"),
    ]
    for place in ("home", "root", "work"):
        assert MACHINE_PATH.search(f"see /{place}/x")
    assert not MACHINE_PATH.search("at/home/x, ./root/x, https://host/root/x")
    assert MARKDOWN_LINK.findall('[a](b.md) and [c](<d e> "t") and [f](g.md#h "t")') == ["b.md", "g.md#h"]
    assert SCRIPT_MENTION.findall("`./scripts/test`, scripts/sip-lab. a/scripts/x .ci/run") == [
        "scripts/test",
        "scripts/sip-lab",
        ".ci/run",
    ]


def test_the_packages_contain_no_c() -> None:
    assert [
        path for path in tracked_files() if named(path).split("/")[0] in PACKAGES and path.suffix in {".c", ".h"}
    ] == []


def test_no_directory_has_too_many_files() -> None:
    counts = Counter(named(path.parent) for path in tracked_files())
    crowded = {directory: count for directory, count in counts.items() if count > DIRECTORY_FILES_MAX}
    assert {directory: crowded[directory] for directory in crowded.keys() - LONG_DIRECTORIES} == {}


def test_scripts_has_only_commands_and_none_imports_from_the_tests() -> None:
    files = [path for path in tracked_files() if named(path).startswith("scripts/")]
    loose = [path.name for path in files if path.parent.name == "scripts" and not path.read_bytes().startswith(b"#!")]
    assert loose == ["_setup.sh"]
    importing = re.compile(rb"^ *(?:from|import) tests\b", re.MULTILINE)
    assert [named(path) for path in files if importing.search(path.read_bytes())] == []


def test_rules_models_and_consensus_use_integers_only() -> None:
    modules = [path for path in package_modules() if named(path).startswith(INTEGERS_ONLY)]
    assert modules
    found = {named(path): floats(path.read_text()) for path in modules}
    assert {name: places for name, places in found.items() if places} == {}


def test_reference_auditor_imports_no_other_project_code() -> None:
    """``audit/reference`` is a second implementation: shared code would share its mistakes."""
    imported = set()
    for path in (ROOT / "ledgerd" / "audit" / "reference").glob("*.py"):
        for node in ast.walk(ast.parse(path.read_text())):
            if isinstance(node, ast.Import):
                imported |= {alias.name for alias in node.names}
            elif isinstance(node, ast.ImportFrom):
                imported.add("ledgerd" if node.level else node.module or "")
    others = {name for name in imported if not name.startswith("ledgerd.audit.reference.")}
    assert {name.split(".")[0] for name in others} & set(PACKAGES) == set()


def test_no_script_of_the_explorer_imports_itself_by_way_of_others() -> None:
    """import-linter holds the same of Python; imports made on demand count here as there."""
    scripts = {path.resolve(): path.read_text() for path in (ROOT / "ledgerd" / "explorer").rglob("*.js")}
    imports = {
        path: {(path.parent / name).resolve() for name in re.findall(r'(?:from |import\()"(\.\.?/[^"]+)"', text)}
        for path, text in scripts.items()
    }
    # Raises CycleError naming them.
    in_order = TopologicalSorter(imports).static_order()
    assert sorted(in_order) == sorted(scripts)


def test_every_dependency_has_its_reason_above_it() -> None:
    text = (ROOT / "pyproject.toml").read_text()
    project = tomllib.loads(text)["project"]
    wanted = [*project["dependencies"], *project["optional-dependencies"]["dev"]]
    lines = [line.strip() for line in text.splitlines()]
    without = [name for name in wanted if not lines[lines.index(f'"{name}",') - 1].startswith("# ")]
    assert without == []


def test_every_package_is_listed_and_typed() -> None:
    patterns = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["setuptools"]["packages"]["find"]["include"]
    assert patterns == [f"{package}*" for package in PACKAGES]
    assert [package for package in PACKAGES if not (ROOT / package / "py.typed").is_file()] == []


def test_every_package_has_a_folder_of_tests() -> None:
    packages = {named(path.parent) for path in package_modules()}
    folders = {
        package: (f"tests/{package}", f"tests/integration/{package.removeprefix('ledgerd/')}") for package in packages
    }
    without = {package for package in packages if not any((ROOT / folder).is_dir() for folder in folders[package])}
    assert without == {"ledgerd/node/simulator"}, "whose tests are in tests/simulation"


def test_the_main_jobs_of_the_release_check_exist() -> None:
    for job in re.findall(r"^tests/.*", (ROOT / "scripts" / "packaging" / "main-jobs.txt").read_text(), re.MULTILINE):
        file, _, name = job.partition("::")
        assert f"def {name}" in (ROOT / file).read_text()


def test_the_locks_agree_and_name_no_index() -> None:
    runtime, dev = ((ROOT / name).read_text() for name in ("requirements.lock", "requirements-dev.lock"))
    # A development tool may need on every platform what the programs need on one only.
    pins = [{line.partition(" ; ")[0].removesuffix(" \\") for line in lock.splitlines()} for lock in (runtime, dev)]
    assert pins[0] - pins[1] == set()
    for lock in (runtime, dev):
        assert "://" not in lock
        assert re.findall(r"^-.*", lock, flags=re.MULTILINE) == []
        requirements = re.findall(
            r"^(\w[^\s]*==[^\s]+).*(?:\n    --hash=sha256:[0-9a-f]{64}(?: \\)?)+$", lock, re.MULTILINE
        )
        assert len(requirements) == len(re.findall(r"^\w", lock, flags=re.MULTILINE))


@pytest.mark.parametrize("source", ["requirements.lock", "requirements-dev.lock"])
def test_the_locks_hold_every_dependency(source: str) -> None:
    """A dependency added to pyproject.toml without ./scripts/lock would be missing on a fresh machine."""
    tables = tomllib.loads((ROOT / "pyproject.toml").read_text())
    wanted = [*tables["project"]["dependencies"], *tables["build-system"]["requires"]]
    if "dev" in source:
        wanted += tables["project"]["optional-dependencies"]["dev"]
    locked = set(re.findall(r"^([\w-]+)==", (ROOT / source).read_text(), flags=re.MULTILINE))
    assert {re.split(r"[^\w.-]", name)[0].replace(".", "-") for name in wanted} - locked == set()


@pytest.mark.slow
def test_no_file_contains_a_machine_path_or_registry_host() -> None:
    found = []
    for path in tracked_files():
        text = path.read_bytes().decode("utf-8", "replace")
        found += [f"{named(path)}: {match.group()}" for match in MACHINE_PATH.finditer(text)]
        found += [f"{named(path)}: {match.group()}" for match in REGISTRY_HOST.finditer(text)]
    assert found == []


def test_relative_markdown_links_and_anchors_resolve() -> None:
    """To a file that is there and, in documents, to a heading."""
    anchors = {path: anchors_of(path) for path in markdown_files()}
    broken = []
    for path in anchors:
        for target in MARKDOWN_LINK.findall(prose_of(path.read_text())):
            name, _, anchor = target.partition("#")
            if "://" in name or name.startswith("mailto:"):
                continue
            file = (path.parent / name).resolve() if name else path
            if not file.exists() or (anchor and anchor not in anchors.get(file, {anchor})):
                broken.append(f"{named(path)}: {target}")
    assert broken == []


def test_scripts_that_documents_name_exist() -> None:
    mentions = {
        (named(path), script) for path in markdown_files() for script in SCRIPT_MENTION.findall(path.read_text())
    }
    assert mentions
    assert [mention for mention in sorted(mentions) if not (ROOT / mention[1]).exists()] == []


def test_scripts_are_executable() -> None:
    scripts = [
        path
        for path in tracked_files()
        if named(path).startswith(("scripts/", ".ci/")) and path.read_bytes().startswith(b"#!")
    ]
    assert scripts
    assert [named(path) for path in scripts if not path.stat().st_mode & 0o111] == []


def test_changelog_keeps_its_form() -> None:
    """Keep a Changelog 1.1: Unreleased first, then versions with dates, known kinds of change."""
    text = (ROOT / "CHANGELOG.md").read_text()
    versions = re.findall(r"^## (.+)$", text, flags=re.MULTILINE)
    assert versions[0] == "[Unreleased]"
    wrong = [title for title in versions[1:] if not re.fullmatch(r"\[\d+\.\d+\.\d+\] - \d{4}-\d\d-\d\d", title)]
    assert wrong == []
    assert set(re.findall(r"^### (.+)$", text, flags=re.MULTILINE)) <= set(CHANGE_KINDS)
