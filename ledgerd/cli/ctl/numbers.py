"""``ledgerctl numbers``: changes which numbers a member serves, where it accepts calls, and its warnings about numbers.

Source: docs/operate/numbers.md, "Telephone numbers on the chain".
"""

import time
from typing import Annotated, Any

import typer

from ledger.errors import ConfigError, EncodingError
from ledger.number_entries import CallCapacity, InterconnectionPoint, WarningReason
from ledger.readable_json import from_readable
from ledger.state.numbering import PREFIXES_MAX, AnnouncingChange, Grant, InterconnectionChange, WarningChange
from ledger.transaction import Kind
from ledger.util.time_units import DAY_MS
from ledgerd.call_verification.prefixes import format_prefix, parse_prefix
from ledgerd.cli.common.command_groups import command_group
from ledgerd.cli.common.formatting import format_time
from ledgerd.cli.ctl.govern import MemberArgument, validate_payload
from ledgerd.cli.ctl.number_certificates import certificate, revoke_certificate
from ledgerd.cli.ctl.number_lists import REASONS, list_numbers, lookup
from ledgerd.cli.ctl.signing import Change, SubmitKeyOptions, signing_command
from ledgerd.governance.governance import TransactionSubmitter

numbers_app = command_group("Show and change which member serves which phone numbers.")

PrefixesArgument = Annotated[
    list[str],
    typer.Argument(metavar="PREFIX...", help="Prefix with the country code, such as +4420, or all for every number."),
]


@numbers_app.command()
@signing_command
def grant(member: MemberArgument, prefixes: PrefixesArgument) -> Change:
    """Grant a number range to a member, which then serves all numbers with this prefix.

    The member that holds the enclosing range can do this alone. Otherwise members with two thirds of the weight must
    run the same command within 30 days.
    """
    return _assign_ranges(parse_prefixes(prefixes), member)


@numbers_app.command()
@signing_command
def release(prefixes: PrefixesArgument) -> Change:
    """Release a range that you serve, or revoke one that you granted.

    Its numbers return to the enclosing range.
    """
    return _assign_ranges(parse_prefixes(prefixes), None)


def _assign_ranges(prefixes: list[str], member: str | None) -> Change:
    def effect(signer: TransactionSubmitter, _tx_id: str, height: int) -> list[str]:
        return grant_status_lines(signer, prefixes, member, height)

    return Change(Kind.GRANT, validate_payload(Grant(prefixes, member)), effect)


def grant_status_lines(signer: TransactionSubmitter, prefixes: list[str], member: str | None, height: int) -> list[str]:
    """Return text that says which numbers ``member`` now serves, and which of ``prefixes`` still need approvals.

    member: None if the numbers were released. height: the block from which the change counts.
    """
    wishes = [one for one in signer.get("/v1/numbers/wishes")["wishes"] if one["member_id"] == member]
    waiting = {one["prefix"]: one for one in wishes if one["prefix"] in prefixes}
    done = [prefix for prefix in prefixes if prefix not in waiting]
    lines = []
    if done and member is not None:
        lines.append(f"As of height {height}, {member} serves {format_prefixes(done)}")
    elif done:
        lines.append(
            f"As of height {height}, {format_prefixes(done)} is released; its numbers return to the enclosing range"
        )
    if not waiting:
        return lines
    count = len(signer.get("/v1/members")["members"])
    for by in dict.fromkeys(tuple(one["wanted_by"]) for one in waiting.values()):
        these = [one for one in waiting.values() if tuple(one["wanted_by"]) == by]
        numbers = format_prefixes([one["prefix"] for one in these])
        until_ms = min(one["until_ms"] for one in these)
        change = f"granting {numbers} to {member}" if member is not None else f"releasing {numbers}"
        weight = f"with a total weight of {these[0]['weight']} ({these[0]['weight_needed']} needed)"
        lines.append(f"{len(by)} of {count} members approved {change}: {', '.join(by)}, {weight}")
        lines.append(f"The request expires at {format_time(until_ms)}")
    command = f"grant {member}" if member is not None else "release"
    spelled = " ".join(f"+{prefix}" if prefix else "all" for prefix in waiting)
    return [*lines, f"Other members can approve it with: ledgerctl numbers {command} {spelled}"]


@numbers_app.command()
@signing_command
def announce(
    prefixes: PrefixesArgument, stop: Annotated[bool, typer.Option("--stop", help="Withdraw the declaration.")] = False
) -> Change:
    """Declare that your proxies announce every call from these numbers.

    Other carriers may then refuse unannounced calls from these numbers. See docs/connect/calls.md.
    """
    wanted = parse_prefixes(prefixes)

    def effect(signer: TransactionSubmitter, _tx_id: str, height: int) -> list[str]:
        if stop:
            return [
                (
                    f"As of height {height}, {signer.member_id} no longer has to announce calls from "
                    f"{format_prefixes(wanted)}"
                )
            ]
        return [
            (f"As of height {height}, {signer.member_id} announces every call from {format_prefixes(wanted)}"),
            ("Calls that your proxies do not announce are treated as forged, and other carriers may refuse them"),
        ]

    return Change(Kind.ANNOUNCING, validate_payload(AnnouncingChange(wanted, 0 if stop else 1)), effect)


@numbers_app.command()
@signing_command
def points(
    name: Annotated[str, typer.Argument(help="Your name for the point of interconnection, such as lon-1.")],
    address: Annotated[str, typer.Argument(help="SIP address that accepts calls, e.g. sip:gw1.example.net:5060.")] = "",
    zone: Annotated[str, typer.Option(help="Electricity grid zone, such as GB or US-CA.")] = "",
    calls: Annotated[int, typer.Option(min=1, help="Approximate capacity in concurrent calls.")] = 100,
    remove: Annotated[bool, typer.Option("--remove", help="Remove this point of interconnection.")] = False,
) -> Change:
    """Add, change or remove a point of interconnection at which you accept calls. Other points are not affected."""
    if remove == bool(address):
        raise ConfigError("specify either an address or --remove", where="ADDRESS", expected="sip:HOST[:PORT]")
    if address and not address.lower().startswith(("sip:", "sips:")):
        address = f"sip:{address}"

    def payload(signer: TransactionSubmitter) -> InterconnectionChange:
        present = signer.get("/v1/numbers/points")["points"].get(signer.member_id, [])
        left = {one["name"]: from_readable(one, InterconnectionPoint) for one in present}
        if remove and name not in left:
            raise ConfigError(
                "no such point of interconnection",
                where="NAME",
                expected=", ".join(left) or "a point that you have published",
                actual=name,
            )
        left.pop(name, None)
        if address:
            left[name] = InterconnectionPoint(name, address, zone, capacity_class(calls))
        made: InterconnectionChange = validate_payload(InterconnectionChange([left[one] for one in sorted(left)]))
        return made

    def effect(signer: TransactionSubmitter, _tx_id: str, height: int) -> list[str]:
        what = f"accepts calls at {address}" if address else f"no longer accepts calls at {name}"
        return [f"As of height {height}, {signer.member_id} {what}. To see all points, run ledgerctl numbers list"]

    return Change(Kind.POINTS, payload, effect)


def capacity_class(calls: int) -> Any:
    """Return the order of magnitude of a number of simultaneous calls, from tens to ten thousands."""
    return CallCapacity(min(max(len(str(calls)) - 1, CallCapacity.TENS), CallCapacity.TEN_THOUSANDS))


def _warn(
    prefix: Annotated[str, typer.Argument(help="Prefix with the country code, such as +4420.")],
    reason: Annotated[str, typer.Argument(help=" | ".join(REASONS))],
    days: Annotated[int, typer.Option(min=1, max=30, help="Days until the warning expires.")] = 7,
    withdraw: Annotated[bool, typer.Option("--withdraw", help="Withdraw the warning.")] = False,
) -> Change:
    """Warn other members about a number range. Their proxies receive the warning with every call from that range."""
    spelled = reason.lower().replace("_", "-")
    if spelled not in REASONS:
        raise ConfigError("unknown reason", where="REASON", expected=" | ".join(REASONS), actual=reason)
    (wanted,) = parse_prefixes([prefix])
    # 30 s less than the maximum, because block time may be behind this clock.
    until_ms = None if withdraw else time.time_ns() // 1_000_000 + min(days * DAY_MS, 30 * DAY_MS - 30_000)

    def effect(signer: TransactionSubmitter, _tx_id: str, _height: int) -> list[str]:
        if until_ms is None:
            return [f"{signer.member_id} withdrew its {spelled} warning for {format_prefix(wanted)}"]
        return [
            (
                f"{signer.member_id} published a warning for {format_prefix(wanted)}, valid until "
                f"{format_time(until_ms)}: {REASONS[spelled]}"
            )
        ]

    code = WarningReason[spelled.replace("-", "_").upper()]
    return Change(Kind.WARNING, WarningChange(wanted, code, until_ms), effect)


def parse_prefixes(texts: list[str]) -> list[str]:
    """Parse number prefixes; return them sorted and unique. Raises ConfigError."""
    found = set()
    for text in texts:
        try:
            found.add(parse_prefix(text))
        except EncodingError as error:
            raise ConfigError.from_error(error, where="PREFIX", actual=text) from None
    if len(found) > PREFIXES_MAX:
        hint = f"For a file with one prefix per line: xargs -n {PREFIXES_MAX} ledgerctl numbers ... < FILE"
        expected = f"at most {PREFIXES_MAX}"
        raise ConfigError(
            "too many prefixes for one transaction", where="PREFIX", expected=expected, actual=len(found), hint=hint
        )
    return sorted(found)


def format_prefixes(prefixes: list[str]) -> str:
    """Return up to ten prefixes as one line, with the number of further ones."""
    first = ", ".join(format_prefix(prefix) for prefix in prefixes[:10])
    return first if len(prefixes) <= 10 else f"{first} and {len(prefixes) - 10} more"


numbers_app.command("warn")(signing_command(_warn, SubmitKeyOptions))
numbers_app.command("list")(list_numbers)
numbers_app.command("lookup")(lookup)
numbers_app.command("certificate")(certificate)
numbers_app.command("revoke-certificate")(revoke_certificate)
