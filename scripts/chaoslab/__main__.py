"""Inject random faults into a network of real nodes, and check that no acknowledged record is lost."""

import argparse
import secrets
from pathlib import Path

from harness.stage import play

from chaoslab.run import NAMES, Chaos, Options

FAULTS_MAX = 1_000_000


def parse(arguments: list[str] | None) -> tuple[Options, bool]:
    """Return the options, and whether files are kept."""
    parser = argparse.ArgumentParser(prog="chaos", description=__doc__)
    parser.add_argument(
        "--seed", type=int, default=None, help="random seed; the same seed repeats the same faults (default: random)"
    )
    parser.add_argument("--faults", type=int, default=100, help="number of faults to inject (default 100)")
    parser.add_argument(
        "--minutes", type=float, default=600, help="do not start a new wave of faults after this many minutes"
    )
    parser.add_argument("--nodes", type=int, default=5, help=f"number of nodes, 4 to {len(NAMES)} (default 5)")
    parser.add_argument("--slot-ms", type=int, default=500, help="slot length in milliseconds (default 500)")
    parser.add_argument("--per-wave", type=int, default=16, help="number of faults per wave (default 16)")
    parser.add_argument("--every", type=float, default=0.3, help="seconds between transactions (default 0.3)")
    parser.add_argument(
        "--keep-files", action="store_true", help="keep the files even if the run succeeds, and print their location"
    )
    parser.add_argument(
        "--upgrade-from",
        type=Path,
        metavar="DIR",
        help="start on the earlier release installed in DIR, and upgrade nodes as they restart",
    )
    given = parser.parse_args(arguments)
    if not 4 <= given.nodes <= len(NAMES):
        parser.error(f"--nodes must be between 4 and {len(NAMES)}")
    if not 1 <= given.faults <= FAULTS_MAX:
        parser.error(f"--faults must be between 1 and {FAULTS_MAX}")
    if not 100 <= given.slot_ms <= 60_000:
        parser.error("--slot-ms must be between 100 and 60000")
    if given.per_wave < 1 or given.every <= 0 or given.minutes <= 0:
        parser.error("--per-wave, --every and --minutes must be greater than 0")
    seed = secrets.randbelow(1_000_000) if given.seed is None else given.seed
    options = Options(
        seed,
        given.faults,
        given.minutes,
        given.nodes,
        given.slot_ms,
        given.per_wave,
        given.every,
        upgrade_from=given.upgrade_from,
    )
    return options, given.keep_files


def main(arguments: list[str] | None = None) -> int:
    """Run it; return the status for the shell."""
    options, keeps_files = parse(arguments)
    return play(
        "chaos",
        lambda folder, screen: Chaos(options, folder, screen),
        keeps_files=keeps_files,
        keeps_failed=True,
    )


if __name__ == "__main__":
    raise SystemExit(main())
