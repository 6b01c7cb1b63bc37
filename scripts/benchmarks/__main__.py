"""The command: runs each part in a process of its own and shows what they measured."""

import argparse
import os
import resource
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from importlib import import_module
from pathlib import Path
from typing import IO, Any

import msgspec
from harness.earlier_releases import RELEASES, UnknownCommitError, build_release, commit_of, python_of
from rich.console import Console

from benchmarks.against import CURRENT, Checkout, Round, run_against
from benchmarks.figures_file import add_run, read_document, write_document
from benchmarks.report import WIDTH_PIPED, Figure, print_comparison, print_table
from benchmarks.scale import SIZE_VARIABLE, SMOKE_VARIABLE
from ledgerd.base.runtime.logs import set_up_logs

PARTS = {
    "ceilings": {"ceilings": 300},
    "one_node": {"one_node": 300},
    "four_nodes": {"four_nodes": 900, "single_records": 900, "lone_records": 300},
    "overload": {"overload": 300},
    "bad_peers": {"bad_peers": 600},
    "consensus": {"finality": 900, "distances": 900},
    "audit": {
        "audit_chain": 900,
        "small_transactions": 300,
        "reference": 240,
        "receipts": 240,
        "audit_memory": 900,
        "explorer": 600,
    },
    "levels": {"levels": 600},
    "level_why": {"level_why": 1_800},
    "pairs": {"pairs": 2_400},
    "idle": {"idle": 240},
    "carrier": {"carrier": 1_200},
    "wholesale": {"wholesale": 1_800},
    "wholesale_partners": {"wholesale_partners": 3_600},
    "wholesale_file": {"wholesale_file": 7_200},
    "wholesale_cgrates": {"wholesale_cgrates": 1_800},
    "large_month": {"large_month": 14_400},
    "several_services": {"several_services": 2_400},
    "growth": {"growth": 3_600},
    "workers": {"workers": 2_400},
    "partners": {"partners": 1_200, "start_page": 1_800},
    "traffic_page": {"traffic_page": 1_800},
    "rates": {"rate_schedule": 1_200},
    "outage": {"outage": 2_400},
    "memory": {"memory": 600},
    "years": {"years": 1_200, "live_chain": 600},
    "scale": {"dense": 3_600, "table": 900, "agent_aged": 1_800, "settle_scale": 2_400},
    "wan": {
        "wan_good": 300,
        "wan_outages": 420,
        "wan_import": 420,
        "wan_loss": 420,
        "wan_full_link": 300,
        "wan_download": 600,
        "wan_round_trips": 600,
        "wan_reconnect": 420,
        "wan_ten_nodes": 420,
    },
    "ingest": {"ingest": 600},
    "way": {"way": 900, "steady_posts": 180, "direct_posts": 300, "way_capture": 300},
    "posts": {"single_posts": 180},
    "calls": {"calls": 900, "call_everyday": 180, "wire": 300, "call_setup": 300, "browser_calls": 300},
    "records": {"records": 900},
    "interfaces": {"interfaces": 1_800},
    "settle": {"settle": 600, "settle_follow": 300, "settle_seen": 300},
    "vault": {"vault": 2_400},
    "fraud": {"fraud": 900, "alarms": 1_800},
    "peers": {"peers": 7_200},
    "compiled": {"compiled": 1_800},
    "energy": {"energy": 300},
}
"""Name of each part -> its modules, and after how many seconds each is ended as hung."""
PUBLISHED = (
    *(
        "ceilings",
        "four_nodes",
        "single_records",
        "lone_records",
        "finality",
        "distances",
        "audit_chain",
        "small_transactions",
        "reference",
        "receipts",
    ),
    *("wan_good", "wan_outages", "wan_loss", "wan_ten_nodes", "way", "steady_posts", "direct_posts", "interfaces"),
    *("wholesale", "large_month", "several_services", "wholesale_cgrates", "peers", "years", "live_chain"),
)
"""The modules whose figures are in the manual. The others are probes for developers."""
OTHERS_SHARE_MAX = 0.1
"""If other programs use more of the cores, a part's figures say so."""
DEFAULT_ROUNDS = 3
GRACE_S = 20
"""A part that is ended gets this long to end what it started."""


def full_name(module: str) -> str:
    """Return the name under which a part's module is imported, whichever directory it is in."""
    (path,) = Path(__file__).parent.rglob(f"{module}.py")
    return ".".join(path.relative_to(Path(__file__).parents[1]).with_suffix("").parts)


def _make_parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="./scripts/bench", description=__doc__)
    parser.add_argument("parts", nargs="*", metavar="PART", help=", ".join(PARTS) + "; all without a name")
    parser.add_argument("--published", action="store_true", help="measure only what the manual publishes")
    parser.add_argument("--json", type=Path, metavar="FILE", help="write the figures, and how they were measured")
    parser.add_argument("--merge", action="store_true", help="keep the figures of other parts in the --json file")
    parser.add_argument("--smoke", action="store_true", help="use tiny sizes, only to check that the parts run")
    parser.add_argument("--size", type=float, metavar="FACTOR", help="multiply the length of the loads, e.g. by 0.1")
    parser.add_argument("--against", metavar="RELEASE", help="run beside a version or commit, and report ratios")
    parser.add_argument("--rounds", type=int, metavar="N", help=f"rounds with --against (default: {DEFAULT_ROUNDS})")
    parser.add_argument("--child", metavar="MODULE", help=argparse.SUPPRESS)
    return parser


def main() -> int:
    """Run the parts asked for; return the exit status."""
    parser = _make_parser()
    arguments = parser.parse_args()
    if arguments.smoke:
        os.environ[SMOKE_VARIABLE] = "1"
    if arguments.size is not None:
        if arguments.size <= 0:
            parser.error("--size must be greater than 0")
        os.environ[SIZE_VARIABLE] = str(arguments.size)
    if arguments.child:
        return _run_here(arguments.child)
    modules = _select_modules(parser, arguments.parts, is_published=arguments.published)
    document = _open_document(parser, arguments.json, is_merged=arguments.merge)
    if arguments.rounds is not None and (not arguments.against or arguments.rounds < 1):
        parser.error("--rounds requires --against, and must be at least 1")
    signal.signal(signal.SIGTERM, _leave)
    console = Console(width=None if sys.stdout.isatty() else WIDTH_PIPED)
    earlier = _install(parser, arguments.against) if arguments.against else None
    # The ceilings go with everything: without them a figure says nothing about any other machine, or hour.
    limits = modules if earlier else PARTS["ceilings"] | modules
    results = []
    for module, limit_s in limits.items():
        run = partial(_run_together, module, limit_s)
        result = run_against(module, earlier, arguments.rounds or DEFAULT_ROUNDS, run) if earlier else run([CURRENT])[0]
        results.append(result)
        # After each module, so that an interrupted run keeps what it has measured.
        if arguments.json and result:
            document = add_run(document, module, result)
            write_document(document, arguments.json)
    figures = [figure for result in results for figure in result or []]
    if arguments.against:
        print_comparison(figures, arguments.against, console)
    else:
        print_table(figures, console)
    return 1 if None in results else 0


def _open_document(parser: argparse.ArgumentParser, path: Path | None, *, is_merged: bool) -> dict[str, Any]:
    """Return the figures that the new ones are added to."""
    if path and not path.absolute().parent.is_dir():
        parser.error(f"--json {path}: there is no such directory")
    if not is_merged:
        return {}
    if path is None:
        parser.error("--merge requires --json")
    try:
        return read_document(path)
    except (OSError, ValueError) as error:
        parser.error(f"cannot merge into {path}: {error}")


def _select_modules(parser: argparse.ArgumentParser, names: list[str], *, is_published: bool) -> dict[str, int]:
    """Return the time limits of the named parts and modules, or of all if none is named."""
    unknown = [name for name in names if name not in PARTS and all(name not in part for part in PARTS.values())]
    if unknown:
        parser.error(f"no such part: {', '.join(unknown)}; there are {', '.join(PARTS)}")
    selected = {
        module: limit_s
        for part, modules in PARTS.items()
        for module, limit_s in modules.items()
        if (not names or part in names or module in names) and (module in PUBLISHED or not is_published)
    }
    if not selected:
        parser.error(f"--published: the manual has no figures of {', '.join(names)}")
    return selected


def _install(parser: argparse.ArgumentParser, release: str) -> Checkout:
    """Install an earlier release, unless an earlier run has done so."""
    try:
        folder = build_release(commit_of(release))
    except UnknownCommitError:
        parser.error(f"--against {release}: not found in this checkout; expected a commit or {', '.join(RELEASES)}")
    except subprocess.CalledProcessError:
        parser.error(f"--against {release}: the build failed")
    return Checkout(release, python_of(folder), folder)


def _run_together(module: str, limit_s: int, checkouts: Sequence[Checkout]) -> list[Round | None]:
    """Return what a module measured for each checkout, in processes of their own; None where it failed or hung."""
    print(f"{module} ...", file=sys.stderr)
    started, before = time.monotonic(), _busy_elsewhere_s()
    # They share the cores.
    deadline = started + limit_s * len(checkouts)
    with ExitStack() as stack:
        children = [stack.enter_context(_running_child(module, checkout)) for checkout in checkouts]
        rounds = [
            _read_round(f"{module} ({checkout.name})" if checkout.name else module, child, output, deadline)
            for checkout, (child, output) in zip(checkouts, children, strict=True)
        ]
    took_s = time.monotonic() - started
    print(f"{module}: {took_s:.0f} s", file=sys.stderr)
    share = (_busy_elsewhere_s() - before) / took_s / (os.cpu_count() or 1)
    if share < OTHERS_SHARE_MAX:
        return rounds
    doubt = f"not reliable: other programs used {share:.0%} of the cores"
    return [
        figures and [msgspec.structs.replace(figure.with_note(doubt), is_disturbed=True) for figure in figures]
        for figures in rounds
    ]


@contextmanager
def _running_child(module: str, checkout: Checkout) -> Iterator[tuple[subprocess.Popen[bytes], IO[bytes]]]:
    """Start a module; yield its process, and the file that gets its figures."""
    command = [checkout.python, "-m", "benchmarks", "--child", module]
    env = {**os.environ, "PYTHONPATH": os.pathsep.join([str(checkout.scripts), str(checkout.programs)])}
    if checkout.name:
        # Releases must not share cached test data, whose format may differ.
        cache = Path(tempfile.gettempdir()) / f"ledgerd-{checkout.programs.name[:8]}"
        cache.mkdir(mode=0o700, exist_ok=True)
        env["TMPDIR"] = str(cache)
    with (
        tempfile.TemporaryFile() as output,
        subprocess.Popen(command, stdout=output, env=env, cwd=checkout.programs) as child,
    ):
        try:
            yield child, output
        finally:
            _end(child)


def _read_round(name: str, child: subprocess.Popen[bytes], output: IO[bytes], deadline: float) -> Round | None:
    try:
        child.wait(max(deadline - time.monotonic(), 0))
    except subprocess.TimeoutExpired:
        print(f"{name}: ended at its time limit", file=sys.stderr)
        return None
    output.seek(0)
    figures = output.read()
    if child.returncode or not figures:
        print(f"{name}: failed with status {child.returncode}", file=sys.stderr)
        return None
    return msgspec.json.decode(figures, type=list[Figure])


def _busy_elsewhere_s() -> float:
    """Return for how many seconds the cores have worked for others than the parts that have ended."""
    ticks = [int(text) for text in Path("/proc/stat").read_text().partition("\n")[0].split()[1:9]]
    idle = ticks[3] + ticks[4]
    ours = resource.getrusage(resource.RUSAGE_CHILDREN)
    return (sum(ticks) - idle) / os.sysconf("SC_CLK_TCK") - ours.ru_utime - ours.ru_stime


def _end(child: subprocess.Popen[bytes]) -> None:
    """End a part that still runs; it ends its own processes first."""
    if child.poll() is None:
        child.terminate()
        try:
            child.wait(GRACE_S)
        except subprocess.TimeoutExpired:
            child.kill()
            child.wait()


def _run_here(module: str) -> int:
    """Run a module in this process and write its figures to standard output."""
    signal.signal(signal.SIGTERM, _leave)
    # Whatever else is printed, by whomever, goes where people read.
    output = os.dup(1)
    os.dup2(2, 1)
    set_up_logs("error", "text")
    # The log omits the messages of exceptions, but here they say why a part failed.
    sys.excepthook = sys.__excepthook__
    figures = import_module(full_name(module)).run()
    with os.fdopen(output, "wb") as file:
        file.write(msgspec.json.encode(figures))
    return 0


def _leave(_number: int, _frame: object) -> None:
    """End by way of every ``finally``: nothing that was started stays."""
    raise SystemExit(143)


if __name__ == "__main__":
    raise SystemExit(main())
