"""Runs mutmut over the code that computes amounts or keeps a chain safe, for ``scripts/mutate``."""

import argparse
import json
import os
import shutil
import subprocess
import sys
from collections import Counter
from contextlib import chdir
from importlib import import_module
from pathlib import Path
from typing import Final, NamedTuple

ROOT: Final = Path(__file__).resolve().parents[2]
BUILD: Final = ROOT / "build" / "mutation"
MUTMUT: Final = "mutmut==3.10.0"
"""Installed beside the copies, because nothing else needs it."""
TOOL: Final = BUILD / MUTMUT
SOURCES: Final = ("ledgerd", "ledger", "consensus", "p2p", "scripts", "tests")
SKIPPED_MUTATIONS: Final = ("string", "argument")
"""These reword messages, or drop arguments, and would triple the time."""
_OUTCOMES: Final = {0: "survived", 5: "survived", 33: "survived", 1: "caught", -24: "timed out", 36: "timed out"}
"""By mutmut's exit code. A mutant that no test reaches has survived."""


class Group(NamedTuple):
    """Some modules of a package, and the fast tests for them, relative to the package's tests."""

    package: str
    modules: str
    tests: str


GROUPS: Final = {
    "rating": Group(
        "ledgerd/rating",
        "money currencies periods rate_layers schedule/pricer schedule/met_conditions decks/sql_charges "
        "schedule/billed_duration",
        "test_rounding.py test_rate_layers.py test_charges.py test_periods.py schedule/test_met_conditions.py",
    ),
    "accounts": Group(
        "ledgerd/carrier/billing/postings", "lines books rulings posting obstacles", "test_amounts.py test_obstacles.py"
    ),
    "bookkeeping": Group(
        "ledgerd/carrier/billing/books",
        "books balances payments adjustments monthly_fees requests movements account_statement journal double_entry "
        "positions",
        ".",
    ),
    "first_books": Group("ledgerd/carrier/upgrades/from_1_2", "books", "../../billing/books"),
    "signing": Group(
        "consensus",
        "signing_permissions restart_guard",
        "test_latest_signatures.py test_restart_guard.py test_signing_limits.py test_signing_permissions.py",
    ),
    "votes": Group("consensus", "votes evidence", "test_finality.py test_votes.py test_evidence.py"),
    "blocks": Group("consensus", "block_checks", "test_engine.py test_late_signature_check.py"),
    "elections": Group(
        "consensus",
        "election epochs",
        "test_schedule.py test_election.py test_epochs.py test_set_change.py test_ejection.py",
    ),
    "transactions": Group(
        "ledger/state",
        "validation",
        "test_validation.py test_governance_payloads.py ../compiled/test_compiled_rules.py",
    ),
}


def copy_tree(group: Group, folder: Path) -> None:
    """Copy the sources and tests, and configure mutmut."""
    for name in SOURCES:
        shutil.copytree(ROOT / name, folder / name, dirs_exist_ok=True)
    mutated = group.package.partition("/")[0]
    settings = {
        "source_paths": [mutated],
        "also_copy": [name for name in SOURCES if name != mutated],
        "only_mutate": [f"{group.package}/{module}.py" for module in group.modules.split()],
        "disable_mutation_types": SKIPPED_MUTATIONS,
        "pytest_add_cli_args": ["-m", "not slow and not system", "--tb=no", "--assert=plain"],
        "pytest_add_cli_args_test_selection": [
            os.path.normpath(f"tests/{group.package}/{path}") for path in group.tests.split()
        ],
        "use_git_change_detection": False,
    }
    table = "".join(f"{name} = {json.dumps(value)}\n" for name, value in settings.items())
    (folder / "pyproject.toml").write_text(f"{(ROOT / 'pyproject.toml').read_text()}\n[tool.mutmut]\n{table}")


def read_outcomes(group: Group, folder: Path) -> dict[str, dict[str, str]]:
    """Return what became of each mutant, by the path of its module."""
    outcomes = {}
    for module in group.modules.split():
        path = f"{group.package}/{module}.py"
        codes = json.loads((folder / "mutants" / f"{path}.meta").read_text())["exit_code_by_key"]
        outcomes[path] = {mutant: _OUTCOMES.get(code, "undecided") for mutant, code in codes.items()}
    return outcomes


def run(group: Group, folder: Path, *, only_survivors: bool) -> None:
    """Test the mutants of a group."""
    mutants = []
    if only_survivors:
        earlier = read_outcomes(group, folder).values()
        mutants = [mutant for module in earlier for mutant, outcome in module.items() if outcome != "caught"]
        # This has the tests that reach each function.
        (folder / "mutants" / "mutmut-stats.json").unlink(missing_ok=True)
    else:
        shutil.rmtree(folder, ignore_errors=True)
    copy_tree(group, folder)
    command = [sys.executable, "-m", "mutmut", "run", "--max-children", "1", *mutants]
    with (folder / "mutmut.log").open("w") as log:
        environment = os.environ | {"PYTHONPATH": str(TOOL)}
        if subprocess.run(command, cwd=folder, env=environment, stdout=log, stderr=log, check=False).returncode:
            sys.exit(f"mutmut failed; see {log.name}")


def report(group: Group, folder: Path) -> None:
    """Print the counts of each module, and the change that each survivor makes."""
    for path, outcomes in read_outcomes(group, folder).items():
        counts = ", ".join(f"{count} {outcome}" for outcome, count in sorted(Counter(outcomes.values()).items()))
        print(f"{path}: {len(outcomes)} mutants, {counts}")
        for mutant in (mutant for mutant, outcome in outcomes.items() if outcome == "survived"):
            with chdir(folder):
                diff = import_module("mutmut.mutation.diff_apply").get_diff_for_mutant(mutant, path=path)
            changes = [f"{line[0]} {line[1:].strip()}" for line in diff.splitlines()[2:] if line.startswith(("+", "-"))]
            print(f"  {mutant.rpartition('.')[2]}", *changes, sep="\n    ", flush=True)


def main() -> None:
    """Test the groups that the command line names, or all."""
    parser = argparse.ArgumentParser(prog="./scripts/mutate")
    parser.add_argument("groups", nargs="*")
    parser.add_argument("--survivors", action="store_true")
    options = parser.parse_args()
    if not set(options.groups) <= GROUPS.keys():
        parser.error(f"the groups are {', '.join(GROUPS)}")
    if not TOOL.exists():
        subprocess.run([sys.executable, "-m", "pip", "install", "--quiet", "--target", TOOL, MUTMUT], check=True)
    sys.path.append(str(TOOL))
    os.nice(5)
    for name in options.groups or GROUPS:
        run(GROUPS[name], BUILD / name, only_survivors=options.survivors)
        report(GROUPS[name], BUILD / name)


if __name__ == "__main__":
    main()
