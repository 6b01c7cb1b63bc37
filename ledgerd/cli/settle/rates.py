"""Sends rate notices, and shows what those of partners change.

Source: docs/settle/rates.md.
"""

from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final

import typer

from ledgerd.cli.common.day_names import resolve_days
from ledgerd.cli.settle.agreement import Partner, SettlementOptionsWithJson
from ledgerd.cli.settle.balance import current_user, open_tables

if TYPE_CHECKING:
    from ledgerd.carrier.billing.terms.rate_views import RateView
    from ledgerd.carrier.settlement.agreements.rates import NoticeDetails


CHANGES_SHOWN: Final = 50


def send(
    partner: Partner,
    at: SettlementOptionsWithJson,
    *,
    prices: Path,
    effective: str,
    is_complete: bool,
    product: str,
    is_dry: bool,
) -> None:
    """Send a partner a rate notice. It is signed with your submit key and does not have to be accepted."""
    from ledgerd.carrier.settlement.agreements.rates import describe_notice, draft_notice, send_notice

    settlement = at.open_shared(partner)
    draft = draft_notice(
        settlement,
        partner,
        prices,
        resolve_days(effective),
        is_complete=is_complete,
        actor=current_user(),
        product=product,
    )
    with open_tables(at.folder) as tables:
        notice = draft.notice if is_dry else send_notice(settlement, draft)
        _print_details(describe_notice(tables, notice, draft.notes), as_json=at.as_json)
    if notice.sent.applied.problem:
        raise typer.Exit(1)


def list_(at: SettlementOptionsWithJson, partner: str) -> None:
    """List the rate notices to and from a partner, or all partners, newest first."""
    import msgspec

    from ledgerd.carrier.settlement.agreements.rates import list_notices, summarize_notice
    from ledgerd.cli.common.output import print_json, print_rows

    notices = [summarize_notice(notice) for notice in list_notices(at.open().list_terms(partner))]
    if at.as_json:
        print_json(msgspec.to_builtins(notices))
        return
    rows = [
        {"id": notice.id[:8], "partner": notice.partner, "sent by": notice.sender}
        | {"effective, UTC": _format_minute(notice.effective_ms), "up": notice.increases, "down": notice.decreases}
        | {"new": notice.added, "removed": notice.removed, "state": "void" if notice.problem else "valid"}
        for notice in notices
    ]
    print_rows(rows, empty="no rate notices")


def show(
    notice_id: Annotated[str, typer.Argument(metavar="ID", help="Notice ID, or a unique prefix of it.")],
    at: SettlementOptionsWithJson,
) -> None:
    """Show the changes in a rate notice, and their cost impact based on the previous month's calls.

    Example: ledgerctl rates show 3f21c0d9
    """
    from ledger.errors import ConfigError
    from ledgerd.carrier.settlement.agreements.rates import describe_notice, list_notices

    matches = [each for each in list_notices(at.open().list_terms()) if each.sent.id.startswith(notice_id.lower())]
    if len(matches) != 1:
        what = "several rate notices match" if matches else "no such rate notice"
        raise ConfigError(what, where="ID", actual=notice_id, hint="List them with: ledgerctl rates list")
    with open_tables(at.folder) as tables:
        _print_details(describe_notice(tables, matches[0]), as_json=at.as_json)


def _print_details(details: NoticeDetails, *, as_json: bool) -> None:
    import msgspec

    from ledgerd.base.runtime.count_format import format_count
    from ledgerd.cli.common.output import print_json, print_rows

    if as_json:
        print_json(msgspec.to_builtins(details))
        return
    notice = details.notice
    impact = details.impact
    name = f"Rate notice {notice.id[:8]}" if notice.id else "Preview of a rate notice"
    other = f"from {notice.partner}" if notice.sender == notice.partner else f"to {notice.partner}"
    other += f" for {notice.product}" if notice.product else ""
    typer.echo(f"{name} {other}, effective {_format_minute(notice.effective_ms)} UTC, in {notice.currency} per minute")
    rows = [
        {"prefix": change.prefix, "destination": f"{change.destination} {change.condition}".strip()}
        | {"change": change.kind, "from, UTC": _format_minute(change.from_ms)}
        | {"old": _format_rate(change.old), "new": _format_rate(change.new), "effect": change.effect}
        for change in details.changes[:CHANGES_SHOWN]
    ]
    print_rows(rows, empty="no changes")
    if len(details.changes) > CHANGES_SHOWN:
        typer.echo(f"{format_count(len(details.changes) - CHANGES_SHOWN, 'more change')}; use --json to see all.")
    if impact.calls:
        calls = format_count(impact.calls, "call")
        after = f"{impact.after} {notice.currency}"
        typer.echo(f"At these rates, the {calls} in {impact.month} would have cost {after} instead of {impact.before}.")
    if impact.unpriced:
        typer.echo(f"{format_count(impact.unpriced, 'call')} would have no price at these rates.")
    for note in details.notes:
        typer.echo(f"Note: {note}.")
    if notice.problem:
        typer.echo(f"The notice is void: {notice.problem}.")


def _format_rate(rate: RateView | None) -> str:
    return "" if rate is None else f"{rate.rate} ({rate.terms})"


def _format_minute(time_ms: int) -> str:
    return f"{datetime.fromtimestamp(time_ms // 1000, UTC):%Y-%m-%d %H:%M}"
