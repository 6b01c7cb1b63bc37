"""``ledgerctl pairs``: shows how this member's records of its calls compare with its partners'.

Source: docs/operate/pairs.md, "Compare".
"""

from collections.abc import Sequence
from typing import Annotated, Final

import msgspec
import typer

from ledgerd.base.schemas.pairs import (
    METHODS,
    REASONS,
    PairAdvice,
    PairCounts,
    PairedCall,
    PairRecord,
    PairSummary,
)
from ledgerd.cli.common.day_names import resolve_days
from ledgerd.cli.common.formatting import format_mos, format_time
from ledgerd.cli.common.options import PrivateQueryOptions, expand_option_classes
from ledgerd.cli.common.output import escape_unprintable, print_json, print_line, print_rows
from ledgerd.remote import Client

_DAY_HELP: Final = "YYYY-MM-DD in UTC, today or yesterday"
_KIND_HELP: Final = (
    "With --day, list only these calls: paired, differing, only_ours, only_theirs, waiting, not_compared, our_side, "
    "between, their_side, unknown_side, or notable for all that differ, are at one member or are bad."
)
NOTABLE_SHOWN: Final = 10


@expand_option_classes
def pairs(
    member: Annotated[str, typer.Argument(metavar="[MEMBER]", help="Only the calls with this member, by day.")] = "",
    *,
    day: Annotated[
        str, typer.Option(metavar="DAY", help=f"Only this day; with a member, list its calls: {_DAY_HELP}.")
    ] = "",
    first: Annotated[
        str, typer.Option("--from", metavar="DAY", help="The first day. [default: six days before the last]")
    ] = "",
    last: Annotated[str, typer.Option("--to", metavar="DAY", help="The last day. [default: today]")] = "",
    kind: Annotated[str, typer.Option("--only", metavar="KIND", help=_KIND_HELP)] = "",
    limit: Annotated[int, typer.Option(min=0, help="The most calls to list; 0 for all.")] = 100,
    at: PrivateQueryOptions,
) -> None:
    """Compare your records of the calls with other members with theirs. Both need a trunk: see ledgerctl trunks add.

    Example: ledgerctl pairs beta --day 2027-01-08 --only differing
    """
    if day and (first or last):
        raise typer.BadParameter("--day cannot be combined with --from or --to")
    if kind and (not member or first or last):
        raise typer.BadParameter("--only lists the calls of one member and day")
    client = at.client()
    if member and (day or kind):
        _print_day(client, member, resolve_days(day or "today"), kind, limit, as_json=at.as_json)
        return
    days = {"from_": resolve_days(day or first) or None, "to": resolve_days(day or last) or None}
    summary = msgspec.convert(at.return_or_print_json(client.pairs(member or None, **days)), PairSummary)
    _print_summary(summary, by_day=bool(member))
    if member and summary.partners[0].days:
        latest = summary.partners[0].days[-1].day
        calls, has_more = _read_calls(client, member, latest, "notable", NOTABLE_SHOWN)
        if calls:
            print_line(f"\nCalls of {latest} that differ, are at only one member, or are bad:")
            _print_calls(calls, summary.member_id, member)
        if has_more:
            print_line(f"To list all of them, run: ledgerctl pairs {member} --day {latest} --only notable")


def print_advice(advice: Sequence[PairAdvice]) -> None:
    """Print what is wrong or missing, with the step to take."""
    for each in {each.text: each for each in advice}.values():
        print_line(escape_unprintable(f"{each.text}. {each.fix}" + (f": {each.command}" if each.command else ".")))


def _print_summary(summary: PairSummary, *, by_day: bool) -> None:
    span = summary.first_day if summary.first_day == summary.last_day else f"{summary.first_day} to {summary.last_day}"
    if not summary.partners:
        print_line("No member has a trunk with you. To add one, run: ledgerctl trunks add MEMBER ADDRESS")
        return
    print_line(f"Calls of {summary.member_id}, {span} (UTC)")
    if by_day:
        rows = [{"day": each.day, **_columns(each.counts)} for each in summary.partners[0].days]
    else:
        rows = [{"member": partner.member_id, **_columns(partner.counts)} for partner in summary.partners]
    print_rows(rows, empty="no calls are marked on these days")
    if summary.is_partial:
        print_line("This node lacks the blocks of some of these days, so the counts are partial.")
    for partner in summary.partners:
        counts = partner.counts
        if counts.methods:
            methods = ", ".join(f"{count:,} {METHODS[name]}" for name, count in counts.methods.items())
            print_line(f"Pairs with {partner.member_id}: {methods}.")
        for name, count in counts.reasons.items():
            print_line(f"{count:,} not compared with {partner.member_id}: {REASONS[name]}.")
        print_advice(partner.advice)


def _columns(counts: PairCounts) -> dict[str, object]:
    sides = {
        "ours": counts.our_side,
        "between": counts.between,
        "theirs": counts.their_side,
        "unknown": counts.unknown_side,
    }
    return {
        "paired": counts.paired,
        "differing": counts.differing,
        "only ours": counts.only_ours,
        "only theirs": counts.only_theirs,
        "waiting": counts.waiting,
        "not compared": counts.not_compared,
        "sides of bad calls": ", ".join(f"{count:,} {side}" for side, count in sides.items() if count) or "-",
    }


def _read_calls(client: Client, member: str, day: str, kind: str, limit: int) -> tuple[list[PairedCall], bool]:
    """Return the first calls of a day, or all of them if the limit is 0, and whether there are more."""
    listed = client.paired_calls(member, day, kind=kind or None, limit=limit + 1 if limit else None)
    return msgspec.convert(listed[: limit or None], list[PairedCall]), 0 < limit < len(listed)


def _print_day(client: Client, member: str, day: str, kind: str, limit: int, *, as_json: bool) -> None:
    calls, has_more = _read_calls(client, member, day, kind, limit)
    if as_json:
        print_json({"calls": msgspec.to_builtins(calls), "has_more": has_more})
        return
    if not calls:
        summary = msgspec.convert(client.pairs(member, from_=day, to=day), PairSummary)
        print_line(f"No {'such ' * bool(kind)}calls with {member} are marked on {day}.")
        print_advice(summary.partners[0].advice)
        return
    own = next((call.ours.member_id for call in calls if call.ours), "us")
    _print_calls(calls, own, member)
    if has_more:
        print_line("There are more calls. Narrow them down with --only, or list all with --limit 0.")


def _print_calls(calls: Sequence[PairedCall], own: str, member: str) -> None:
    for call in calls:
        first = call.ours or call.theirs
        assert first is not None
        way = {"outgoing": f"{own} to {member}", "incoming": f"{member} to {own}"}.get(call.direction or "", "")
        print_line("  ".join(filter(None, [f"\n{format_time(first.setup_ms)}", way, call.outcome_text])))
        for record in filter(None, (call.ours, call.theirs)):
            print_line(f"  {record.member_id:<{max(len(own), len(member))}}  {_describe_record(record)}")
        scales = {record.mos_scale for record in (call.ours, call.theirs) if record and record.mos_scale}
        if len(scales) > 1:
            print_line(f"  different MOS scales: {' and '.join(sorted(scales))}")
        if call.side_text:
            print_line(f"  packet loss {call.side_text}" if call.side != "unknown_side" else f"  side {call.side_text}")


def _describe_record(record: PairRecord) -> str:
    talk = f"{(record.end_ms - record.answer_ms) / 1000:.1f} s" if record.answer_ms else f"SIP {record.sip_code or '-'}"
    quality = "no MOS"
    if record.mos_milli is not None:
        quality = f"MOS {format_mos(record.mos_milli)}, loss {(record.loss_ppm or 0) / 10_000:g} %"
    return f"{talk:>9}  {quality:<21}  {record.tx_id}/{record.index}"
