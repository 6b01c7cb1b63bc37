"""``ledgerctl dispute``: opens, shows and answers disputes.

Source: docs/settle/disputes.md, "Open a dispute".
"""

from decimal import Decimal
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Final, Literal

import typer

from ledgerd.cli.common.command_groups import CommandGroup
from ledgerd.cli.settle.agreement import Partner, SettlementOptionsWithJson, add_settlement_options
from ledgerd.cli.settle.balance import PastPeriod, current_user, open_tables
from ledgerd.rating.periods import format_day

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from ledgerd.carrier.settlement.disputes.claim_check import ComparedCall
    from ledgerd.carrier.settlement.disputes.disputes import Dispute

app = typer.Typer(
    cls=CommandGroup, no_args_is_help=True, help="Claim an amount from a partner, and respond to the partner's claims."
)

AWARD_BYTES_MAX: Final = 100_000
ID_DIGITS_SHOWN: Final = 8
"""Number of digits of an id that are shown."""
DisputeId = Annotated[str, typer.Argument(metavar="ID", help="Dispute ID, as shown by dispute list.")]
Comment = Annotated[str, typer.Option("--comment", help="Your comment. Do not include phone numbers.")]


def open_(
    partner: Partner,
    period: PastPeriod,
    at: SettlementOptionsWithJson,
    reason: Annotated[
        str,
        typer.Option(metavar="REASON", help="One of the reasons listed above."),
    ],
    outcome: Annotated[
        Literal["", "differs", "only-ours", "only-theirs", "tolerated"],
        typer.Option(help="Select calls by comparison result, whatever the reason.", show_default=False),
    ] = "",
    destination: Annotated[str, typer.Option(help="Only calls to this destination.")] = "",
    direction: Annotated[
        Literal["", "outgoing", "incoming"], typer.Option(help="Only calls in this direction.", show_default=False)
    ] = "",
    amount: Annotated[str, typer.Option(help="Amount to claim. [default: the value of the calls]")] = "",
    comment: Comment = "",
) -> None:
    """Open a dispute to have calls billed from your records instead of the partner's.

    \b
    --reason selects the calls:
      duration     with different talk times
      volume       that only one side recorded
      destination  with different called numbers
      midnight     that differ and span midnight UTC
      time-zone    whose price differs because of a clock offset
      rate         whose price differs because of the caller's origin

    To claim an --amount without selecting calls, use rate, time-zone, shortfall, declaration, double-count, commitment
    or reverse-charge.

    Example: ledgerctl dispute open beta 2027-01 --reason duration --comment "Late BYE"
    """  # noqa: D301 - the backspace keeps Click from rewrapping the list
    from ledgerd.base.runtime.count_format import format_count
    from ledgerd.carrier.settlement.calls.disputed_calls import CallFilter
    from ledgerd.carrier.settlement.disputes.disputes import UNKNOWN_PRICES_HINT, open_dispute, select_claimable_calls
    from ledgerd.rating.periods import parse_period_days

    days = parse_period_days(period)
    choice = CallFilter(outcome, destination, direction)
    settlement = at.open_shared(partner)
    with open_tables(at.folder, settlement) as tables:
        found = open_dispute(
            settlement, tables, partner, days, reason, choice, amount=amount, comment=comment, actor=current_user()
        )
        unpriced = found.calls and select_claimable_calls(settlement, tables, partner, days, reason, choice).unpriced
    _print_dispute(found, at)
    if unpriced:
        count = format_count(unpriced, "call")
        typer.echo(f"Warning: the claim excludes {count} whose price is unknown. {UNKNOWN_PRICES_HINT}.", err=True)


def list_(
    at: SettlementOptionsWithJson, partner: Annotated[str, typer.Argument(help="Only disputes with this carrier.")] = ""
) -> None:
    """List all disputes and the actions available to you in each.

    Example: ledgerctl dispute list beta
    """
    import msgspec

    from ledgerd.carrier.settlement.disputes.disputes import disputes_with, list_all_disputes
    from ledgerd.cli.common.output import print_json, print_rows

    settlement = at.open()
    if partner:
        settlement.check_member(partner)
    found = disputes_with(settlement, partner) if partner else list_all_disputes(settlement)
    if at.as_json:
        print_json(msgspec.to_builtins(found))
    else:
        print_rows([_dispute_row(one) for one in found], empty="no disputes")


def show(
    dispute_id: DisputeId,
    at: SettlementOptionsWithJson,
    calls: Annotated[
        bool, typer.Option("--calls", help="Also show the disputed calls, compared with your own records.")
    ] = False,
) -> None:
    """Show a dispute, including both carriers' actions and comments.

    Example: ledgerctl dispute show dcf5228d --calls
    """
    import msgspec

    from ledgerd.carrier.settlement.disputes.claim_check import compare_claimed_calls
    from ledgerd.carrier.settlement.disputes.disputes import summarize_dispute
    from ledgerd.carrier.settlement.history.dispute_history import find_dispute
    from ledgerd.cli.common.output import print_json, print_rows

    settlement = at.open_shared()
    found = summarize_dispute(settlement.member_id, find_dispute(settlement, dispute_id))
    if not calls:
        _print_dispute(found, at)
        return
    with open_tables(at.folder) as tables:
        rows = compare_claimed_calls(settlement, tables, found.id, partner=found.partner)
    if at.as_json:
        print_json({**msgspec.to_builtins(found), "compared": msgspec.to_builtins(rows)})
        return
    _print_dispute(found, at)
    print_rows([_call_row(row) for row in rows], empty="no calls")


def accept(
    dispute_id: DisputeId,
    at: SettlementOptionsWithJson,
    amount: Annotated[str, typer.Option(help="Accept only if this is the amount on offer.")] = "",
    comment: Comment = "",
) -> None:
    """Accept the partner's claim or latest offer. This ends the dispute.

    Example: ledgerctl dispute accept dcf5228d --comment "Confirmed in our traces"
    """
    _answer(dispute_id, at, "accept", comment, amount)


def reject(dispute_id: DisputeId, at: SettlementOptionsWithJson, comment: Comment = "") -> None:
    """Reject a claim. The partner may then make another offer, withdraw the claim, or refer it to the arbiter.

    Example: ledgerctl dispute reject dcf5228d --comment "Our traces confirm the durations"
    """
    _answer(dispute_id, at, "reject", comment)


def counter(
    dispute_id: DisputeId,
    amount: Annotated[
        str, typer.Argument(help="Amount to credit to the carrier that opened the dispute, such as 12.50.")
    ],
    at: SettlementOptionsWithJson,
    comment: Comment = "",
) -> None:
    """Make a counter-offer for a different amount.

    If the partner has rejected your claim, this replaces it with a lower one, which has a new ID.

    Example: ledgerctl dispute counter dcf5228d 12.50
    """
    _answer(dispute_id, at, "counter", comment, amount)


def withdraw(dispute_id: DisputeId, at: SettlementOptionsWithJson, comment: Comment = "") -> None:
    """Withdraw one of your claims. Its calls are then billed according to the partner's records.

    Example: ledgerctl dispute withdraw dcf5228d
    """
    _answer(dispute_id, at, "withdraw", comment)


def refer(dispute_id: DisputeId, at: SettlementOptionsWithJson, comment: Comment = "") -> None:
    """Refer a rejected claim to the arbiter named in your agreement.

    Example: ledgerctl dispute refer dcf5228d
    """
    _answer(dispute_id, at, "refer", comment)


def evidence(
    dispute_id: DisputeId,
    at: SettlementOptionsWithJson,
    file: Annotated[Path, typer.Option("--out", metavar="FILE", help="Evidence file to write for the arbiter.")],
    most: Annotated[
        int, typer.Option("--calls", help="Maximum number of calls to include, most expensive first.", min=1, max=1000)
    ] = 100,
) -> None:
    """Write an evidence file for the arbiter. It contains no phone numbers, unrelated calls or unrelated messages.

    Example: ledgerctl dispute evidence dcf5228d --out evidence.json
    """
    from ledgerd.base.runtime.count_format import format_count
    from ledgerd.carrier.settlement.disputes.evidence import encode_evidence, make_evidence
    from ledgerd.carrier.settlement.history.dispute_history import find_dispute
    from ledgerd.cli.common.output import print_json, write_new_file

    settlement = at.open_shared()
    with open_tables(at.folder) as tables:
        found = make_evidence(settlement, tables, find_dispute(settlement, dispute_id), calls_max=most)
    write_new_file(str(file), encode_evidence(found), force=False, is_private=True)
    days = [format_day(each.day) for each in found.days]
    if at.as_json:
        print_json({"file": str(file), "receipts": len(found.receipts), "days": days})
        return
    links = f"the link keys for {', '.join(days) or 'no days'}"
    typer.echo(f"{file}: {format_count(len(found.receipts))} with receipts, and {links}.")
    typer.echo("The arbiter can read it with:")
    typer.echo(f"  ledgerctl arbiter {file.name} --genesis genesis.json")


def submit_award(
    dispute_id: DisputeId,
    award: Annotated[Path, typer.Argument(metavar="FILE", help="Award file signed by the arbiter.")],
    at: SettlementOptionsWithJson,
) -> None:
    """Submit the arbiter's award. This ends the dispute.

    Example: ledgerctl dispute submit-award dcf5228d award.json
    """
    from ledgerd.carrier.settlement.disputes.arbitration import decode_award
    from ledgerd.carrier.settlement.disputes.disputes import submit_award as submit
    from ledgerd.cli.common.output import read_file

    signed = decode_award(read_file(str(award), bytes_max=AWARD_BYTES_MAX))
    _print_dispute(submit(at.open_shared(), dispute_id, signed, actor=current_user()), at)


def _answer(dispute_id: str, at: SettlementOptionsWithJson, step: str, comment: str, amount: str = "") -> None:
    from ledgerd.carrier.settlement.disputes.disputes import answer_dispute

    answered = answer_dispute(at.open_shared(), dispute_id, step, amount=amount, comment=comment, actor=current_user())
    _print_dispute(answered, at)


# -- what is shown -------------------------------------------------------------------------------------------------


def _print_dispute(dispute: Dispute, at: SettlementOptionsWithJson) -> None:
    import msgspec

    from ledgerd.cli.common.output import escape_unprintable, print_json, print_line

    if at.as_json:
        print_json(msgspec.to_builtins(dispute))
        return
    for line in (*describe_dispute(dispute), *describe_billing(dispute, _read_never_billed(dispute, at))):
        print_line(escape_unprintable(line))


def _read_never_billed(dispute: Dispute, at: SettlementOptionsWithJson) -> str | None:
    from ledger.errors import LedgerError
    from ledgerd.carrier.settlement.disputes.claim_check import read_never_billed

    # A dispute can be answered without the calls, and a step that was taken must not be reported as failed.
    try:
        with open_tables(at.folder) as tables:
            return read_never_billed(at.open_shared(), tables, dispute.id)
    except LedgerError as error:
        if dispute.calls:
            note = f"Cannot check whether a statement will credit less than this amount: {error.what}"
            typer.echo(note, err=True)
        return None


def describe_billing(dispute: Dispute, never_billed: str | None) -> Sequence[str]:
    """Return what a dispute changes on the statements, if that is not simply its amount."""
    amount = dispute.result or dispute.standing
    if dispute.replaced_by or not dispute.calls or amount is None:
        return []
    lines = []
    if dispute.stage in {"withdrawn", "dropped"}:
        whose = "your" if dispute.opened_by == dispute.partner else f"{dispute.partner}'s"
        lines.append(f"Unless they are claimed again, the calls are billed according to {whose} records.")
    if never_billed is not None and Decimal(never_billed) > 0:
        change = Decimal(amount) - Decimal(never_billed)
        verb = "bills" if change < 0 else "credits"
        effect = f"{verb} {dispute.opened_by} {abs(change)} {dispute.currency}" if change else "has nothing to credit"
        lines.append(
            f"The agreed statement never billed {never_billed} {dispute.currency} of the difference, so "
            f"{'if this is accepted, ' if dispute.result is None else ''}a later statement {effect}."
        )
    return lines


def describe_dispute(dispute: Dispute) -> Sequence[str]:
    """Return a dispute as lines of text: its subject, all steps, and what happens next."""
    from ledgerd.base.runtime.count_format import format_count
    from ledgerd.carrier.settlement.disputes.disputes import REASONS, parse_reason
    from ledgerd.cli.common.formatting import format_time

    period = (
        dispute.first_day if dispute.first_day == dispute.last_day else f"{dispute.first_day} to {dispute.last_day}"
    )
    reason = f"{dispute.reason}, {REASONS[parse_reason(dispute.reason)]}"
    found = [f"Dispute {dispute.id[:ID_DIGITS_SHOWN]} with {dispute.partner} for {period}: {reason}"]
    if dispute.claimed is None:
        found.append("The claim cannot be read because its message is missing or invalid.")
    elif dispute.calls:
        found.append(f"The dispute covers {format_count(dispute.calls, 'call')}.")
    if dispute.replaces:
        found.append(f"This lower offer replaces dispute {dispute.replaces[:ID_DIGITS_SHOWN]}.")
    if dispute.replaced_by:
        found.append(f"It was replaced by a lower offer: dispute {dispute.replaced_by[:ID_DIGITS_SHOWN]}.")
    for remark in dispute.course:
        amount = "" if remark.amount is None else f" {remark.amount} {dispute.currency}"
        words = f': "{remark.words}"' if remark.words else ""
        by = f"{remark.by} ({remark.actor})" if remark.actor else remark.by
        found.append(f"  {format_time(remark.time_ms)}  {by} {STEP_WORDS[remark.step]}{amount}{words}")
    return [*found, _describe_next_step(dispute)]


STEP_WORDS: Final = {
    "open": "claims",
    "accept": "accepts",
    "reject": "rejects this",
    "counter": "offers",
    "withdraw": "withdraws the claim",
    "refer": "asks the arbiter",
    "decide": "submits the arbiter's award of",
}
"""A verb for each step of a dispute."""


def _describe_next_step(dispute: Dispute) -> str:
    """Return the result of a dispute, or whose turn it is and the deadline."""
    from ledgerd.cli.common.formatting import format_time

    if dispute.stage in {"accepted", "dropped", "withdrawn", "decided"}:
        result = f"{dispute.result} {dispute.currency}" if dispute.result is not None else "an unknown amount"
        return f"Closed ({dispute.stage}): {dispute.opened_by} is credited {result}."
    turn = " or ".join(filter(None, [", ".join(dispute.turn[:-1]), *dispute.turn[-1:]]))
    who = f"You may {turn}" if turn else f"Waiting for {dispute.partner} to respond"
    if dispute.due_ms is None:
        return f"{who}. The arbiter has no deadline."
    return f"{who}. If neither carrier acts by {format_time(dispute.due_ms)}, the claim is {dispute.unanswered}."


def _call_row(call: ComparedCall) -> dict[str, Any]:
    sides = {
        name: "" if seconds is None else f"{seconds:,} s, {price}"
        for name, seconds, price in (
            ("ours", call.seconds_ours, call.price_ours),
            ("theirs", call.seconds_theirs, call.price_theirs),
        )
    }
    return {
        "start, UTC": call.start.replace("T", " ").rstrip("Z"),
        "direction": call.direction,
        "destination": call.destination,
        **sides,
        "in dispute": call.gain,
        "": call.doubt,
    }


def _dispute_row(dispute: Dispute) -> dict[str, Any]:
    from ledgerd.cli.common.formatting import format_time

    return {
        "id": dispute.id[:ID_DIGITS_SHOWN],
        "partner": dispute.partner,
        "opened by": dispute.opened_by,
        "about": dispute.first_day if dispute.first_day == dispute.last_day else dispute.first_day[:7],
        "reason": dispute.reason,
        "claimed": f"{dispute.claimed or '?'} {dispute.currency}",
        "latest offer": dispute.standing or "?",
        "stage": dispute.stage,
        "until": "" if dispute.due_ms is None else format_time(dispute.due_ms),
        "your options": ", ".join(dispute.turn),
    }


_COMMANDS: Final[dict[str, Callable[..., None]]] = {
    "open": open_,
    "list": list_,
    "show": show,
    "accept": accept,
    "reject": reject,
    "counter": counter,
    "withdraw": withdraw,
    "refer": refer,
    "evidence": evidence,
    "submit-award": submit_award,
}
for _name, _command in _COMMANDS.items():
    app.command(_name)(add_settlement_options(_command))
