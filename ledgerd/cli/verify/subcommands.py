"""The subcommands of ``ledger-verify``, one for each kind of target."""

from contextlib import closing
from pathlib import Path
from typing import Annotated

import typer

from ledger.errors import InvalidProof
from ledgerd.cli.common.options import refuse_unused_options
from ledgerd.cli.common.output import read_file
from ledgerd.cli.verify.target_detection import (
    NOT_OK,
    OK,
    check_kind,
    is_archive,
    is_closing_archive,
    is_note,
    is_receipt,
    load_genesis,
    open_archive_file,
    open_source,
)
from ledgerd.cli.verify.trust_anchor import is_anchor_missing
from ledgerd.cli.verify.verdict import AgeLimit, CheckResult, MaxAge, print_verdict, usable_references
from ledgerd.cli.verify.verify_audit import PROGRESS_INTERVAL_S, head_time_ms, print_message, run_audit

NOTE_BYTES_MAX = 1 << 20

GenesisFile = Annotated[
    Path | None,
    typer.Option(
        "--genesis",
        metavar="FILE",
        readable=False,
        help="The chain's genesis file, from a source you trust. [default: that of your own node or carrier]",
    ),
]
JsonFile = Annotated[Path | None, typer.Option("--json", metavar="FILE", help="Write a JSON report.")]
Since = Annotated[
    list[str] | None,
    typer.Option(
        "--since",
        metavar="SEEN",
        help=(
            "A block that the chain must contain: HEIGHT:ID, or a checkpoint, report, receipt or note file; "
            "may be repeated."
        ),
    ),
]
SaveCheckpoint = Annotated[
    Path | None,
    typer.Option("--save-checkpoint", metavar="FILE", readable=False, help="Save a checkpoint for a later --since."),
]
Jobs = Annotated[
    int | None,
    typer.Option(
        "--jobs", metavar="N", min=1, max=256, help="Number of CPU cores to use. [default: all, if the chain is long]"
    ),
]
Dask = Annotated[
    str | None,
    typer.Option("--dask", metavar="ADDRESS", help="Run on the Dask cluster at this address, e.g. tcp://HOST:8786."),
]
Resume = Annotated[
    Path | None,
    typer.Option("--resume", metavar="FILE", readable=False, help="Save progress to this file, and resume from it."),
]
ArchivePlace = Annotated[
    str,
    typer.Option(
        "--archive",
        metavar="PLACE",
        help=(
            "Directory or object store containing the blocks archived from a data directory. [default: "
            "its archive subdirectory]"
        ),
    ),
]
Keys = Annotated[
    list[str] | None,
    typer.Option(
        "--verifier-key",
        metavar="VKEY",
        help="Verifier key of a log or witness whose signature is required; may be repeated.",
    ),
]


def chain(
    path_or_url: Annotated[
        str,
        typer.Argument(
            metavar="TARGET",
            help="A stopped node's data directory, an exported file, or a node URL (http://HOST:PORT).",
        ),
    ],
    genesis: GenesisFile = None,
    since: Since = None,
    save_checkpoint: SaveCheckpoint = None,
    json_file: JsonFile = None,
    jobs: Jobs = None,
    dask: Dask = None,
    resume: Resume = None,
    archive: ArchivePlace = "",
    max_age: MaxAge = "",
) -> None:
    """Check every block of a chain.

    The target is not modified.

    Example: ledger-verify chain node-1/data --genesis genesis.json
    """
    from ledgerd.audit.chain.verify import KnownBlock
    from ledgerd.audit.light.client import LightCheckpoint
    from ledgerd.cli.verify.auditor_files import read_earlier_states, write_checkpoint

    age_limit = AgeLimit(max_age)
    if dask is not None:
        refuse_unused_options("the number of workers is set by the Dask cluster", {"--jobs": jobs})
    with closing(open_source(path_or_url, archive, may_skip_blocks=resume is not None)) as source:
        trusted = load_genesis(source, path_or_url, genesis)
        seen = read_earlier_states(usable_references(since, json_file), trusted)
        known = [KnownBlock(one.height, one.block_id, one.history_root) for one in seen]
        report = run_audit(source, trusted, known, jobs=jobs, dask=dask, resume=resume)
    result = OK if report.ok else NOT_OK, report.sentence(), report.to_json()
    status = print_verdict(*age_limit.apply(result, head_time_ms(report, trusted)), json_file, since)
    if report.ok and report.final is not None and not is_anchor_missing():
        write_checkpoint(save_checkpoint, LightCheckpoint(1, report.chain_id, report.final))
    raise typer.Exit(status)


def consistency(
    url: Annotated[str, typer.Argument(help="Address of a running node: http://HOST:PORT.")],
    since: Since = None,
    genesis: GenesisFile = None,
    save_checkpoint: SaveCheckpoint = None,
    json_file: JsonFile = None,
    max_age: MaxAge = "",
) -> None:
    """Check that a node's chain extends an earlier checkpoint.

    This takes about a second, because it fetches proofs rather than blocks.

    Example: ledger-verify consistency http://127.0.0.1:8080 --since checkpoint.json --genesis genesis.json
    """
    from ledgerd.cli.verify.verify_light import verify_consistency

    if not since:
        raise typer.BadParameter("--since is required", param_hint="--since")
    result = verify_consistency(url, genesis, usable_references(since, json_file), save_checkpoint, AgeLimit(max_age))
    raise typer.Exit(print_verdict(*result, json_file, since))


def compare(
    urls: Annotated[list[str], typer.Argument(help="Addresses of two or more nodes: http://HOST:PORT.")],
    genesis: GenesisFile = None,
    json_file: JsonFile = None,
    max_age: MaxAge = "",
) -> None:
    """Check that several nodes have the same history.

    If they do not, report where the histories diverge and who signed both.

    Example: ledger-verify compare http://a:8080 http://b:8080 --genesis genesis.json
    """
    from ledgerd.cli.verify.verify_light import compare_urls

    raise typer.Exit(print_verdict(*compare_urls(urls, genesis, AgeLimit(max_age)), json_file))


def receipt(
    file: Annotated[str, typer.Argument(help="Receipt file.")], genesis: GenesisFile = None, json_file: JsonFile = None
) -> None:
    """Check the receipt of a single record.

    Example: ledger-verify receipt receipt.json --genesis genesis.json
    """
    check_kind(file, is_receipt, "a receipt")
    raise typer.Exit(print_verdict(*verify_one_receipt(Path(file), genesis), json_file))


def archive(
    file: Annotated[str, typer.Argument(help="Archive file, or its URL in an object store (s3://...).")],
    genesis: GenesisFile = None,
    json_file: JsonFile = None,
) -> None:
    """Check a file of archived blocks, or the closing archive of a chain.

    Example: ledger-verify archive 000000000001-000000001023.archive --genesis genesis.json
    """
    check_kind(file, is_archive, "an archive file")
    if is_closing_archive(file):
        from ledgerd.cli.verify.verify_closing import verify_closing

        raise typer.Exit(print_verdict(*verify_closing(file, genesis), json_file))
    raise typer.Exit(print_verdict(*verify_archive(file, genesis), json_file))


def export(
    file: Annotated[
        str, typer.Argument(help="File written by ledgerctl export: calls.parquet, calls.csv or calls.jsonl.")
    ],
    path_or_url: Annotated[str, typer.Argument(metavar="CHAIN", help="Any target that the chain subcommand accepts.")],
    genesis: GenesisFile = None,
    json_file: JsonFile = None,
    archive: ArchivePlace = "",
    max_age: MaxAge = "",
) -> None:
    """Check exported records against a chain.

    Every block of the chain is checked too. Parquet files describe which records they should contain, so missing
    records are also detected.

    Example: ledger-verify export calls.parquet http://127.0.0.1:8080 --genesis genesis.json
    """
    from ledgerd.cli.verify.verify_export import ExportComparison

    age_limit = AgeLimit(max_age)
    with ExportComparison(Path(file)) as check, closing(open_source(path_or_url, archive)) as source:
        trusted = load_genesis(source, path_or_url, genesis)
        report = run_audit(source, trusted, [], on_block=check.add)
        if not report.ok:
            line = f"NOT OK: the chain, {report.sentence().removeprefix('NOT OK: ')}"
            raise typer.Exit(print_verdict(NOT_OK, line, report.to_json(), json_file))
        result = age_limit.apply(check.verdict(report, trusted), head_time_ms(report, trusted))
        raise typer.Exit(print_verdict(*result, json_file))


def note(
    file: Annotated[str, typer.Argument(help="Signed note file, as served by a node at /checkpoint.")],
    genesis: GenesisFile = None,
    since: Since = None,
    keys: Keys = None,
    json_file: JsonFile = None,
) -> None:
    """Check a signed note from a node's transparency log.

    Example: ledger-verify note checkpoint.note --genesis genesis.json --verifier-key VKEY
    """
    from ledgerd.cli.verify.verify_light import verify_note

    check_kind(file, is_note, "a signed note from a ledgerd log")
    data = read_file(file, bytes_max=NOTE_BYTES_MAX)
    trusted = load_genesis(None, file, genesis)
    raise typer.Exit(
        print_verdict(*verify_note(data, trusted, name=file, keys=keys or [], since=since or []), json_file)
    )


def reference(
    path_or_url: Annotated[
        str, typer.Argument(metavar="TARGET", help="Any target that the chain or receipt subcommand accepts.")
    ],
    genesis: GenesisFile = None,
    json_file: JsonFile = None,
    archive: ArchivePlace = "",
    max_age: MaxAge = "",
) -> None:
    """Check a chain or a receipt with the independent reference implementation.

    It shares no code with the main implementation, and is slower.

    Example: ledger-verify reference chain.export --genesis genesis.json
    """
    from ledgerd.cli.verify.verify_reference import verify_by_reference

    raise typer.Exit(print_verdict(*verify_by_reference(path_or_url, genesis, archive, AgeLimit(max_age)), json_file))


def verify_one_receipt(path: Path, genesis: Path | None) -> CheckResult:
    """Verify a receipt, and print its call; return exit status, verdict and report."""
    from ledger.errors import InvalidProof
    from ledger.readable_json import to_readable
    from ledgerd.audit.receipts.receipt import verify_receipt
    from ledgerd.audit.receipts.revealed_fields import printable_value
    from ledgerd.cli.common.call_summary import describe_energy, describe_quality
    from ledgerd.cli.verify.verify_joint_call import describe_signatures
    from ledgerd.client.receipt_file import RECEIPT_BYTES_MAX

    data = read_file(str(path), bytes_max=RECEIPT_BYTES_MAX)
    trusted = load_genesis(None, str(path), genesis)
    try:
        verdict = verify_receipt(data, trusted)
        signed = [f"\n  {line}" for line in describe_signatures(verdict, trusted)]
    except InvalidProof as error:
        report = {"ok": False, "field": error.where, "what": error.what}
        report |= {"expected": error.expected, "actual": error.actual}
        return NOT_OK, f"NOT OK: receipt, field {error.sentence()}", report
    print_message(f"  {verdict.call()}")
    record = to_readable(verdict.record)
    for name, text in (describe_quality(record) | {"energy": describe_energy(record["energy"])}).items():
        print_message(f"  {name}: {text}")
    shown = [
        f"\n  {field.name} matches the record: {printable_value(field)}"
        for field in verdict.revealed
        if field.name != "raw" or not signed
    ]
    return OK, verdict.sentence() + "".join(shown + signed), {"ok": True, **verdict.to_json()}


def verify_archive(target: str, genesis: Path | None) -> CheckResult:
    """Verify an archive file; return exit status, verdict and report. Raises StoreDamaged."""
    import time

    from ledgerd.audit.archive.verify import verify_archive as verify

    trusted = load_genesis(None, target, genesis)
    printed_s = time.monotonic()

    def print_progress(height: int) -> None:
        nonlocal printed_s
        if time.monotonic() - printed_s >= PROGRESS_INTERVAL_S:
            printed_s = time.monotonic()
            print_message(f"height {height:,} of {reader.span.last_height:,}")

    with open_archive_file(target) as reader:
        try:
            report = verify(reader, trusted, on_block=print_progress)
        except InvalidProof as error:
            found = {"ok": False, "field": error.where, "what": error.what}
            found |= {"expected": error.expected, "actual": error.actual}
            return NOT_OK, f"NOT OK: archive, {error.sentence()}", found
    return OK, report.sentence(), report.to_json()
