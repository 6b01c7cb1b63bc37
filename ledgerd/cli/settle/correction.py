"""``ledgerctl correction``: withdraws, corrects, shifts and reassigns our own records.

Source: docs/settle/balances.md, "Correct your records".
"""

from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Literal

import typer

from ledgerd.cli.common.command_groups import CommandGroup
from ledgerd.cli.common.day_names import resolve_days
from ledgerd.cli.settle.agreement import Partner, SettlementOptionsWithJson, add_settlement_options
from ledgerd.cli.settle.balance import current_user, open_tables
from ledgerd.cli.settle.note import Reason
from ledgerd.cli.settle.run import Agents, AgentTokenFile
from ledgerd.rating.periods import parse_period_days

if TYPE_CHECKING:
    from collections.abc import Sequence

    from ledgerd.carrier.billing.postings.views import CorrectionView

app = typer.Typer(cls=CommandGroup, no_args_is_help=True, help="Change how your own records are settled.")

Period = Annotated[str, typer.Argument(help="Period that contains the calls, e.g. 2027-01. It may already be closed.")]


def withdraw(
    partner: Partner,
    period: Period,
    file: Annotated[Path, typer.Argument(help="CSV or Excel file with a call_id or record column.")],
    at: SettlementOptionsWithJson,
    reason: Reason,
) -> None:
    """Withdraw calls, so that your records of them are treated as unanswered.

    Example: ledgerctl correction withdraw beta 2027-01 calls.csv --reason "Test calls"
    """
    _send(at, partner, period, file, "withdraw", reason)


def correct(
    partner: Partner,
    period: Period,
    file: Annotated[
        Path, typer.Argument(help="CSV or Excel file with a seconds column and a call_id or record column.")
    ],
    at: SettlementOptionsWithJson,
    reason: Reason,
) -> None:
    """Correct the durations of calls.

    Example: ledgerctl correction correct beta 2027-01 calls.csv --reason "The switch missed the BYE"
    """
    _send(at, partner, period, file, "correct", reason)


def shift(
    partner: Partner,
    period: Period,
    at: SettlementOptionsWithJson,
    by: Annotated[
        str,
        typer.Option(
            metavar="OFFSET",
            help="Time to add to your records, e.g. -1h if they are an hour ahead, or +5h30m. 0 undoes a shift.",
        ),
    ],
    reason: Reason,
    since: Annotated[
        str, typer.Option(metavar="TIME", help="Only calls recorded as starting at or after this time (UTC).")
    ] = "",
    until: Annotated[
        str, typer.Option(metavar="TIME", help="Only calls recorded as starting before this time (UTC).")
    ] = "",
) -> None:
    """Shift the times of your records after a wrong time zone. This replaces earlier shifts of the same calls.

    Example: ledgerctl correction shift beta 2027-01 --by -1h --reason "Wrong time zone"
    """
    from ledgerd.carrier.billing.corrections.time_shifts import ShiftRequest, send_shift

    days = parse_period_days(period)
    request = ShiftRequest(by, resolve_days(since), resolve_days(until))
    settlement = at.open()
    with open_tables(at.folder, settlement) as tables:
        sent = send_shift(settlement, tables, partner, days, request, reason=reason, actor=current_user())
    _print_corrections(sent, at)


def reroute(
    partner: Partner,
    period: Period,
    at: SettlementOptionsWithJson,
    reason: Reason,
    agent: Agents = None,
    agent_token_file: AgentTokenFile = "",
    is_dry: Annotated[bool, typer.Option("--dry-run", help="Count the calls, but send nothing.")] = False,
) -> None:
    """Apply your current trunks to the calls of a period, after you have corrected a direction or a partner.

    Example: ledgerctl correction reroute beta 2027-01 --reason "The trunk is incoming"
    """
    import msgspec

    from ledger.errors import ConfigError
    from ledgerd.carrier.billing.corrections.rerouting import find_rerouting, preview_rerouting, send_rerouting
    from ledgerd.carrier.service.router_client import RouterClient
    from ledgerd.cli.common.options import read_token
    from ledgerd.cli.common.output import print_json
    from ledgerd.remote import Client

    if not agent:
        raise ConfigError("--agent is required")
    days = parse_period_days(period)
    settlement = at.open()
    token = read_token("", agent_token_file)
    router = RouterClient(settlement)
    with open_tables(at.folder, settlement) as tables:
        found = find_rerouting(settlement, tables, [Client(url, token) for url in agent], partner, days, router=router)
    if is_dry:
        view = preview_rerouting(router, found)
    else:
        view = send_rerouting(settlement, router, found, reason=reason, actor=current_user())
    if at.as_json:
        print_json(msgspec.to_builtins(view))
        return
    if is_dry:
        counts = f"{view.redirected:,} redirected, {view.withdrawn:,} withdrawn, {view.reassigned:,} added"
        typer.echo(f"Records that would change: {counts}.")
        if view.repriced:
            typer.echo(f"Calls that would be priced with another product or number: {view.repriced:,}.")
    else:
        _print_corrections(view.corrections, at)
    if view.withdrawn or view.passed_on:
        typer.echo(f"Calls {'that would be ' * is_dry}passed on to another partner: {view.passed_on:,}.")
    if view.restored:
        typer.echo(f"Withdrawn calls {'that would be ' * is_dry}restored: {view.restored:,}.")
    if view.repriced:
        typer.echo("Repeat this command for the other partners of these calls.")
    for calls in view.stranded:
        typer.echo(f"{calls.text}.")


def reassign(
    partner: Partner,
    period: Period,
    at: SettlementOptionsWithJson,
    reason: Reason,
    agent: Agents = None,
    agent_token_file: AgentTokenFile = "",
    file: Annotated[
        Path | None, typer.Option(help="Use the calls listed in this file's record column. [default: query the agents]")
    ] = None,
    previous: Annotated[
        str,
        typer.Option(
            "--from", metavar="MEMBER", help="Partner to which the records are currently assigned. [default: none]"
        ),
    ] = "",
    is_dry: Annotated[bool, typer.Option("--dry-run", help="Count the calls, but send nothing.")] = False,
) -> None:
    """Assign calls to a partner that your agents did not recognise when they recorded them.

    Example: ledgerctl correction reassign beta 2027-01 --reason "New trunk" --dry-run
    """
    from ledger.errors import ConfigError
    from ledgerd.carrier.billing.corrections.corrections import check_size, read_changes
    from ledgerd.carrier.billing.corrections.reassignment import find_reassignable, send_reassignment
    from ledgerd.carrier.billing.legs.agent_queries import AgentQueries
    from ledgerd.cli.common.options import read_token
    from ledgerd.cli.common.output import print_json
    from ledgerd.remote import Client

    if not agent:
        raise ConfigError("--agent is required")
    named = [] if file is None else [change.record for change in read_changes(file, "reassign")]
    if file is not None:
        check_size(len(named))
    if not all(named):
        raise ConfigError("each call needs a value in the record column", where=str(file))
    settlement = at.open()
    token = read_token("", agent_token_file)
    look_up = AgentQueries([Client(url, token) for url in agent], recognise=True).look_up_numbers
    found = find_reassignable(settlement, look_up, partner, parse_period_days(period), named=named, previous=previous)
    if not is_dry:
        sent = send_reassignment(
            settlement, partner, found.records, previous=previous, reason=reason, actor=current_user()
        )
        _print_corrections(sent, at)
    elif at.as_json:
        print_json({"records": [record.place for record in found.records], "seconds": found.seconds})
    else:
        typer.echo(
            f"Records that would be reassigned to {partner}: {len(found.records):,} ({found.seconds:,} seconds)."
        )


def list_(partner: Partner, at: SettlementOptionsWithJson) -> None:
    """List your corrections and those of a partner. With --json, the affected records are included.

    Example: ledgerctl correction list beta
    """
    settlement = at.open()
    settlement.check_member(partner)
    _print_corrections(settlement.read_corrections(partner).describe(), at)


def _send(
    at: SettlementOptionsWithJson,
    partner: str,
    period: str,
    file: Path,
    kind: Literal["withdraw", "correct"],
    reason: str,
) -> None:
    from ledgerd.carrier.billing.corrections.corrections import read_changes, send_corrections

    days = parse_period_days(period)
    changes = read_changes(file, kind)
    settlement = at.open()
    with open_tables(at.folder, settlement) as tables:
        sent = send_corrections(
            settlement, tables, partner, days, changes, kind=kind, reason=reason, actor=current_user()
        )
    _print_corrections(sent, at)


def _print_corrections(corrections: Sequence[CorrectionView], at: SettlementOptionsWithJson) -> None:
    import msgspec

    from ledgerd.cli.common.output import print_json, print_rows

    if at.as_json:
        print_json(msgspec.to_builtins(corrections))
        return
    rows = [
        {
            "id": one.id[:8],
            "by": f"{one.made_by} ({one.actor})" if one.actor else one.made_by,
            "kind": one.kind,
            "days, UTC": " to ".join(dict.fromkeys((one.first_day, one.last_day))),
            "records": f"{len(one.records):,}"
            if one.shift is None
            else f"{one.shift.text.lower()} ({one.shift.state})",
            "reason": one.reason,
        }
        for one in corrections
    ]
    print_rows(rows, empty="no corrections")
    if any(one.shift is not None and one.shift.state != "applied" for one in corrections):
        typer.echo(
            "A shift applies once the other carrier's settlement service confirms it, usually within seconds. "
            "Otherwise it expires after 7 days."
        )


for _command in (withdraw, correct, shift, reroute, reassign, list_):
    app.command(_command.__name__.rstrip("_"))(add_settlement_options(_command))
