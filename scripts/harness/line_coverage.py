"""Prepares a recording for ``line_recorder``, and reports on it with coverage.py. Run by ``./scripts/coverage``."""

import marshal
import os
import sys
from collections import Counter
from collections.abc import Iterable
from pathlib import Path

from coverage import Coverage
from coverage.results import display_covered

from harness.line_recorder import DIRECTORY_VARIABLE, INDEX_FILE, MARKS_FILE, open_marks

ROOT = Path(__file__).parents[2]
PACKAGES = ("ledger", "consensus", "p2p", "ledgerd")


def prepare(directory: Path, sources: Iterable[Path]) -> None:
    """Create an empty recording. Only these paths count, so another release's modules of the same names do not."""
    spans = {}
    start = 0
    for source in sources:
        end = start + len(source.read_bytes().splitlines()) + 1  # Line numbers begin at 1.
        spans[str(source)] = (start, end)
        start = end
    (directory / INDEX_FILE).write_bytes(marshal.dumps(spans))
    (directory / MARKS_FILE).write_bytes(bytes(start))


def executed_lines(directory: Path) -> dict[str, list[int]]:
    """Return the numbers of the executed lines of each source file."""
    return {
        path: [line for line, mark in enumerate(marks) if mark] for path, marks in open_marks(str(directory)).items()
    }


def package_of(source: Path) -> str:
    """Return the row of the table for a path relative to the root."""
    depth = 2 if source.parts[0] == "ledgerd" else 1
    return ".".join(source.parent.parts[:depth])


def report(directory: Path, root: Path) -> str:
    """Write ``missing.txt``, ``packages.txt`` and the data file of coverage.py; return the table of packages."""
    lines_by_path = executed_lines(directory)
    coverage = Coverage(data_file=directory / "data", config_file=False)
    coverage.get_data().add_lines(lines_by_path)
    statements: Counter[str] = Counter()
    missed: Counter[str] = Counter()
    with (directory / "missing.txt").open("w") as listing:
        for path in lines_by_path:
            source = Path(path).relative_to(root)
            _, statement_lines, _, missed_lines, missed_ranges = coverage.analysis2(path)
            statements[package_of(source)] += len(statement_lines)
            missed[package_of(source)] += len(missed_lines)
            if missed_lines:
                print(f"{source}: {missed_ranges}", file=listing)
    table = f"{'package':<26}{'statements':>12}{'missed':>9}{'covered':>10}\n"
    table += "".join(_row(package, count, missed[package]) for package, count in statements.items() if count)
    table += _row("total", statements.total(), missed.total())
    (directory / "packages.txt").write_text(table)
    return table


def _row(name: str, statements: int, missed: int) -> str:
    percent = display_covered(100 * (statements - missed) / statements, precision=1)
    return f"{name:<26}{statements:>12,}{missed:>9,}{percent:>8} %\n"


def main() -> None:
    """Run the step that the argument names."""
    directory = Path(os.environ[DIRECTORY_VARIABLE])
    match sys.argv[1:]:
        case ["prepare"]:
            prepare(directory, (path for package in PACKAGES for path in sorted((ROOT / package).rglob("*.py"))))
        case ["report"]:
            print(report(directory, ROOT), end="")
        case _:
            sys.exit("expected prepare or report")


if __name__ == "__main__":
    main()
