"""``ledger-verify carrier``: audits a carrier's directory, backup or export.

Source: docs/audit/carrier-audit.md.
"""

from pathlib import Path
from typing import Annotated

import typer

from ledgerd.cli.common.audit_progress import audit_progress
from ledgerd.cli.common.input_protection import OutputRefused
from ledgerd.cli.verify.subcommands import Jobs, JsonFile
from ledgerd.cli.verify.target_detection import NOT_OK, OK, UNREADABLE
from ledgerd.cli.verify.verdict import AgeLimit, MaxAge, print_verdict
from ledgerd.cli.verify.verify_statement import TimestampCa, read_certificates


def carrier(
    source: Annotated[
        str,
        typer.Argument(
            help="A carrier's directory while its service is stopped, a snapshot, a backup or an audit export."
        ),
    ],
    period: Annotated[
        str, typer.Argument(help="Such as 2026, 2026-11 or 2026-04..2027-03. [default: all days]", show_default=False)
    ] = "",
    evidence: Annotated[
        list[Path] | None,
        typer.Option(
            metavar="FILE", help="An earlier report, checkpoint, statement or time stamp that you kept. Repeatable."
        ),
    ] = None,
    timestamp_ca: TimestampCa = None,
    vault: Annotated[
        bool, typer.Option("--vault/--no-vault", help="Use --no-vault to skip the slow check of the rated numbers.")
    ] = True,
    json_file: JsonFile = None,
    jobs: Jobs = None,
    max_age: MaxAge = "",
) -> None:
    """Audit a carrier's calls, prices, statements and books. No file is changed.

    Example: ledger-verify carrier carrier.backup 2026 --evidence report-2025.json --json report-2026.json
    """
    import msgspec

    from ledgerd.carrier.audit.audit import audit_carrier
    from ledgerd.carrier.audit.text_report import describe_report
    from ledgerd.carrier.audit.units import ALL_DAYS, parse_period

    if json_file is not None and any(
        json_file.resolve().is_relative_to(Path(path).resolve()) for path in (source, *(evidence or ()))
    ):
        raise OutputRefused("the report must not replace the evidence or be written to the source", where="--json")
    age_limit = AgeLimit(max_age)
    with audit_progress() as show:
        report = audit_carrier(
            Path(source),
            parse_period(period) if period else ALL_DAYS,
            evidence=evidence or (),
            authorities=read_certificates(timestamp_ca) if timestamp_ca else (),
            uses_vault=vault,
            jobs=jobs,
            show=show,
            find_excess_age=age_limit.find_excess,
        )
    status = {"consistent": OK, "failed": NOT_OK, "undecided": UNREADABLE}[report.verdict]
    text = "\n".join(describe_report(report))
    raise typer.Exit(print_verdict(status, text, msgspec.to_builtins(report), json_file))
