"""The command ``./scripts/fuzz``."""

import argparse
import sys
import time
from pathlib import Path

from tests.fuzzing import cdrs, files, invitations, peers, signed_calls, statements, web
from tests.fuzzing.run import limit, run

MODULES = (peers, web, signed_calls, cdrs, files, invitations, statements)
TARGETS = {target.name: target for module in MODULES for target in module.TARGETS}


def main() -> int:
    """Return the status: 1 where a parser failed."""
    parser = argparse.ArgumentParser(prog="./scripts/fuzz", add_help=False)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--minutes", type=float, default=0.0)
    parser.add_argument("--count", type=int, default=60)
    parser.add_argument("--input", type=Path)
    parser.add_argument("--found", type=Path, default=Path("build/fuzz"))
    parser.add_argument("names", nargs="*")
    options = parser.parse_args()
    if options.input:
        limit()
        print(TARGETS[options.input.name.partition(".")[0]].attempt(options.input.read_bytes()) or "taken")
        return 0
    targets = [target for name, target in TARGETS.items() if not options.names or name.startswith(tuple(options.names))]
    until_s = time.monotonic() + 60 * options.minutes
    return 1 if run(targets, options.seed, options.count, until_s, options.found) else 0


if __name__ == "__main__":
    sys.exit(main())
