"""``ledger-settle run``, which finds calls that two carriers recorded differently, and commands that show them.

Source: docs/settle/partners.md, "Follow the calls".
"""

import os
from decimal import Decimal
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Final, Literal

import typer

from ledgerd.base.runtime.file_owner import guard_data
from ledgerd.cli.settle.agreement import SettlementOptions

if TYPE_CHECKING:
    from collections.abc import Sequence

INCOMPLETE: Final = 2
"""The exit status of a comparison that has not covered all calls."""
POLL_S: Final = 0.3
SHOWN: Final = 50
TOLERANCE_DEFAULT: Final = "0.00"

AutomaticBalances = Annotated[
    Literal["", "day", "month", "cycle"],
    typer.Option(
        envvar="LEDGER_SETTLE_BALANCES",
        help="Agree balances automatically for each past day, month, or billing cycle of the agreement.",
        show_default=False,
    ),
]
Tolerance = Annotated[
    str,
    typer.Option(
        envvar="LEDGER_SETTLE_TOLERANCE",
        metavar="AMOUNT",
        help="With --balances: agree automatically if the differences total no more than this amount.",
    ),
]
Agents = Annotated[
    list[str] | None, typer.Option(envvar="LEDGER_SETTLE_AGENT", help="Address of one of your agents; may be repeated.")
]
AgentTokenFile = Annotated[
    str,
    typer.Option(envvar="LEDGER_SETTLE_AGENT_TOKEN_FILE", help="File containing an agent token with the private role."),
]
Folder = Annotated[Path, typer.Option(envvar="LEDGER_SETTLE_FOLDER", help="Data directory of the settlement service.")]
AgreementKey = Annotated[
    Path | None,
    typer.Option(
        envvar="LEDGER_SETTLE_AGREEMENT_KEY",
        metavar="FILE",
        help=("Your governance key file (PEM). Allows any token with the settle role to create and end agreements."),
    ),
]
AlertOver = Annotated[
    str,
    typer.Option(
        envvar="LEDGER_SETTLE_ALERT_OVER",
        metavar="AMOUNT",
        help="Alert when one day's calls with a partner differ by more than this amount.",
    ),
]
WaitSeconds = Annotated[
    int,
    typer.Option(
        metavar="SECONDS", help="Seconds to wait for the other carrier's record of a call.", min=1, max=86_400
    ),
]


def run(
    at: SettlementOptions,
    agent: Agents = None,
    agent_token_file: AgentTokenFile = "",
    agreement_key: AgreementKey = None,
    wait: WaitSeconds = 300,
    alert_over: AlertOver = "",
    webhook_file: Annotated[
        Path | None,
        typer.Option(envvar="LEDGER_SETTLE_WEBHOOK_FILE", help="File containing the webhook URL for alerts."),
    ] = None,
    webhook_format: Annotated[
        Literal["auto", "json", "slack", "teams", "google-chat", "mattermost"],
        typer.Option(envvar="LEDGER_SETTLE_WEBHOOK_FORMAT", help="Alert format; auto detects it from the webhook URL."),
    ] = "auto",
    balances: AutomaticBalances = "",
    tolerance: Tolerance = TOLERANCE_DEFAULT,
    metrics: Annotated[
        str,
        typer.Option(envvar="LEDGER_SETTLE_METRICS", help="Serve Prometheus metrics at HOST:PORT. [default: none]"),
    ] = "",
    log_level: Annotated[
        Literal["debug", "info", "warning", "error"], typer.Option(case_sensitive=False, help="Minimum log level.")
    ] = "info",
    log_format: Annotated[
        Literal["auto", "text", "json"],
        typer.Option(help="Log format; auto uses text on a terminal and JSON otherwise."),
    ] = "auto",
) -> None:
    """Run the settlement service, which compares your records with your partners' within seconds of each call.

    Example: ledger-settle run --submit-key submit.pem --member-secret secret --node http://127.0.0.1:8080
    """
    from ledgerd.base.runtime.logs import set_up_logs
    from ledgerd.carrier.billing.accounts.alerts import read_webhook
    from ledgerd.carrier.service.settlement_service import retry_until_answered, run_settle
    from ledgerd.carrier.service.settlement_settings import SettleSettings
    from ledgerd.carrier.upgrades.settlement_database import convert_database
    from ledgerd.cli.common.options import read_token, warn_unused_options
    from ledgerd.rating.money import format_amount, parse_amount
    from ledgerd.remote import Client
    from ledgerd.setup.config.options import parse_address
    from ledgerd.setup.config.renamed_options import refuse_renamed_variables

    set_up_logs(log_level, log_format)
    refuse_renamed_variables({"let_go": "tolerance"}, "LEDGER_SETTLE_", os.environ)
    if not balances:
        warn_unused_options("it only applies with --balances", {"--tolerance": tolerance != TOLERANCE_DEFAULT})
    if not agent:
        warn_unused_options("it only applies with --agent", {"--agent-token-file": agent_token_file})
    token = read_token("", agent_token_file)
    agents = [Client(url, token) for url in agent or []]
    listen = parse_address(metrics, where="--metrics") if metrics else None
    limit = Decimal(format_amount(parse_amount(alert_over, "--alert-over"))) if alert_over else None
    if webhook_file is None:
        warn_unused_options("it only applies with --webhook-file", {"--webhook-format": webhook_format != "auto"})
    hook = read_webhook(webhook_file, webhook_format) if webhook_file is not None else None
    given = parse_amount(tolerance, "--tolerance")
    with guard_data("ledger-settle", at.folder):
        settings = SettleSettings(
            settlement=retry_until_answered(at.open),
            folder=at.folder,
            agents=agents,
            wait_ms=wait * 1000,
            metrics=listen,
            alert_over=limit,
            webhook=hook,
            balances=balances or None,
            tolerance=given,
            govern_key=agreement_key,
            convert_database=convert_database,
        )
        raise typer.Exit(run_settle(settings))


def differences(
    partner: Annotated[str, typer.Argument(help="Only differences with this partner.")] = "",
    folder: Folder = Path("ledger-settle"),
    last: Annotated[int, typer.Option(help="Number of most recent differences to show; 0 shows all.", min=0)] = SHOWN,
    follow: Annotated[
        bool, typer.Option("--follow", "-f", help="Keep printing new differences as they are found.")
    ] = False,
    as_json: Annotated[bool, typer.Option("--json", help="Print one JSON object per call.")] = False,
) -> None:
    """Show the most recent calls that you and your partners recorded differently.

    Ends with status 2 if the settlement service is stopped, behind or failing, and has not compared all calls.

    Example: ledgerctl differences beta --last 20
    """
    import time

    from ledger.errors import StoreError
    from ledgerd.carrier.service.account_api.database_socket import DatabaseRequest, request_database

    found = request_database(folder, DatabaseRequest(partner=partner, most=last, checks_progress=True))
    if found.differences or not found.incomplete:
        _print_differences(found.differences, as_json=as_json, is_first=True)
    incomplete = found.incomplete
    if incomplete:
        warn_incomplete(incomplete)
        if not follow:
            raise typer.Exit(INCOMPLETE)
    after_ms = found.time_ms
    while follow:
        time.sleep(POLL_S)
        try:
            found = request_database(folder, DatabaseRequest(after_ms, partner, checks_progress=True))
        except StoreError:
            # The service is being restarted.
            continue
        _print_differences(found.differences, as_json=as_json, is_first=False)
        after_ms = max(after_ms, found.time_ms)
        if found.incomplete and not incomplete:
            warn_incomplete(found.incomplete)
        incomplete = found.incomplete


def warn_incomplete(reason: str) -> None:
    """Say on standard error why some calls have not been compared."""
    from ledgerd.cli.common.output import escape_unprintable

    typer.echo(escape_unprintable(f"The comparison is incomplete: {reason}"), err=True)


def copy_database(
    file: Annotated[Path, typer.Argument(help="DuckDB file to create.")], folder: Folder = Path("ledger-settle")
) -> None:
    """Copy the settlement database to a file that you can query while the service is running.

    Example: ledgerctl copy-database calls.duckdb
    """
    import shutil

    from ledger.errors import ConfigError
    from ledgerd.carrier.service.account_api.database_socket import temporary_copy

    if file.exists():
        raise ConfigError("already exists", where=str(file), hint="Choose another name")
    with temporary_copy(folder) as copy:
        try:
            shutil.move(copy, file)
        except OSError as error:
            raise ConfigError(f"cannot be written: {error.strerror}", where=str(file)) from None
    typer.echo(f"Wrote {file}. Open it with the duckdb command, or with duckdb.connect in Python")


def _print_differences(rows: Sequence[dict[str, Any]], *, as_json: bool, is_first: bool) -> None:
    from ledgerd.cli.common.output import escape_unprintable, print_line, print_rows

    if as_json:
        import json

        for row in rows:
            print_line(json.dumps(row))
    elif is_first:
        print_rows([_table_row(row) for row in rows], empty="no differences")
    else:
        for row in rows:
            print_line(escape_unprintable("  ".join(str(value) for value in _table_row(row).values() if value != "")))


def _table_row(row: dict[str, Any]) -> dict[str, Any]:
    def seconds(side: str) -> str:
        return "" if row[f"seconds_{side}"] is None else f"{row[f'seconds_{side}']} s"

    no_amount = "" if row["outcome"] == "duplicate" else "unknown"
    return {
        "start, UTC": row["start"].replace("T", " ")[:19],
        "partner": row["partner"],
        "outcome": row["outcome"] + (f": {row['why']}" if row["why"] else ""),
        "direction": row["direction"] or "",
        "destination": row["destination"] or row["prefix"] or "",
        "ours": seconds("ours"),
        "theirs": seconds("theirs"),
        "amount": no_amount if row["worth"] is None else f"{row['worth']} {row['currency']}",
    }
