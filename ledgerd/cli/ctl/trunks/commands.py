"""``ledgerctl trunks``: shows and changes by which addresses and CDR fields each partner's calls are recognised.

Source: docs/operate/trunks.md, "Assign an address or a field".
"""

import re
from typing import Annotated, Literal

import msgspec
import typer

from ledger.errors import ConfigError
from ledger.texts import Setting
from ledgerd.base.runtime.clock import now_ms, parse_time_ms
from ledgerd.base.runtime.file_owner import keep_owner
from ledgerd.carrier.installation.directory import Carrier, find_own_chain
from ledgerd.carrier.mediation.trunks.trunk_views import TrunkPreview, TrunkProposals
from ledgerd.carrier.mediation.trunks.trunks_file import (
    check_declaration,
    declare_trunk,
    delete_trunks,
    direction_warnings,
    format_trunk,
    parse_trunk,
    read_declared_trunks,
    read_trunks,
    transfer_trunk,
    write_one_sided_calls,
    write_trunks,
)
from ledgerd.cdr.trunks.assigned import Trunk
from ledgerd.cdr.trunks.declarations import TrunkDeclaration
from ledgerd.cdr.trunks.transfers import Transfer
from ledgerd.cli.common.carrier_defaults import Home
from ledgerd.cli.common.command_groups import CommandGroup
from ledgerd.cli.common.node_or_carrier import NodeUrl, find_node
from ledgerd.cli.common.options import Json, TokenFile, refuse_unused_options, warn_unused_options
from ledgerd.cli.common.output import escape_unprintable, print_json, print_line, print_rows
from ledgerd.cli.ctl.trunks.on_node import assign_on_node, declare_on_node, list_node_trunks, remove_on_node
from ledgerd.cli.ctl.trunks.output import print_declared, print_preview, print_proposals, print_seen
from ledgerd.records.partners.pair_linker import PairTrunk
from ledgerd.remote import Client

trunks_app = typer.Typer(cls=CommandGroup, no_args_is_help=True, help="Show and assign the trunks of your partners.")

Partner = Annotated[
    str, typer.Argument(help="Partner name. Use your own name for trunks that do not belong to a partner.")
]
BilledElsewhere = Annotated[
    bool, typer.Option("--billed-elsewhere", help="With your own name: another of your services bills this trunk.")
]
_FORMAT_HELP = "international, 00, 011, or national:COUNTRY, e.g. national:DE. [default: inferred from the traffic]"
_TIME_HELP = "a date or a time, by default in UTC, e.g. 2027-01-15T00:00+01:00"
_CHANGES_CALL_IDS_HELP = (
    "On a node: a gateway changes Call-IDs, so pair calls by their times and one byte of a hash of the called number. "
    "The partner can test a guessed number against that byte for ever."
)
_OR_KEEP = "If the change is only for new calls, run: ledgerctl trunks keep"
_ADDRESS_OR_PATTERN = re.compile(r"[.:=]")
_TRUNKS_HELP = "An address or network, FIELD=PATTERN, incoming:FIELD=PATTERN or outgoing:FIELD=PATTERN."


@trunks_app.command("list")
def list_trunks(home: Home = None, url: NodeUrl = "", token_file: TokenFile = "", as_json: Json = False) -> None:
    """List your trunks, and those that the running node or service has seen in recent calls.

    Example: ledgerctl trunks list
    """
    if (node := find_node(home, url, token_file)) is not None:
        list_node_trunks(node, as_json=as_json)
        return
    carrier = Carrier.open(home)
    found = Client(carrier.api_url, carrier.read_admin_token()).get("/v1/trunks")
    if as_json:
        print_json(found)
        return
    assigned = [
        {"partner": partner, "trunk": format_trunk(Trunk(**trunk))}
        for partner, trunks in found["assigned"].items()
        for trunk in trunks
    ]
    if declared := msgspec.convert(found.get("declared", {}), dict[str, TrunkDeclaration]):
        print_declared(declared)
        print_line("")
    if assigned or not declared:
        print_rows(assigned, empty="no trunks are assigned")
        print_line("")
    print_seen(found["seen"])


@trunks_app.command()
def propose(home: Home = None, as_json: Json = False) -> None:
    """Propose trunks for the held calls, with the tech prefix and number format that their traffic shows.

    Example: ledgerctl trunks propose
    """
    carrier = Carrier.open(home)
    found = Client(carrier.api_url, carrier.read_admin_token()).get("/v1/trunk-proposals")
    if as_json:
        print_json(found)
    else:
        print_proposals(msgspec.convert(found, TrunkProposals))


@trunks_app.command()
def add(
    partner: Partner,
    trunks: Annotated[list[str], typer.Argument(help=f"{_TRUNKS_HELP} With options, a name for the trunk.")],
    *,
    direction: Annotated[
        Literal["incoming", "outgoing", "both"], typer.Option(help="Incoming calls come from the partner.")
    ] = "both",
    product: Annotated[
        str, typer.Option(metavar="NAME", help="The product whose rates apply. [default: the default product]")
    ] = "",
    address: Annotated[
        list[str] | None, typer.Option(metavar="NETWORK", help="An IP address or network. May be repeated.")
    ] = None,
    port: Annotated[int | None, typer.Option(metavar="NUMBER", help="The partner's SIP port. [default: any]")] = None,
    tech_prefix: Annotated[
        str, typer.Option(metavar="PREFIX", help="What precedes the called number, e.g. 9901.")
    ] = "",
    field: Annotated[
        list[str] | None, typer.Option(metavar="NAME=PATTERN", help="A pattern for a CDR field. May be repeated.")
    ] = None,
    number_format: Annotated[str, typer.Option(metavar="FORMAT", help=_FORMAT_HELP)] = "",
    since: Annotated[str, typer.Option(metavar="TIME", help=f"Only calls set up from then on: {_TIME_HELP}.")] = "",
    until: Annotated[str, typer.Option(metavar="TIME", help="Only calls set up before then.")] = "",
    billed_elsewhere: BilledElsewhere = False,
    replace: Annotated[bool, typer.Option("--replace", help="Replace a trunk of the same name.")] = False,
    preview: Annotated[
        bool, typer.Option("--preview", help="Only show what the trunk would do with recent calls.")
    ] = False,
    changes_call_ids: Annotated[bool, typer.Option("--changes-call-ids", help=_CHANGES_CALL_IDS_HELP)] = False,
    home: Home = None,
    url: NodeUrl = "",
    token_file: TokenFile = "",
) -> None:
    """Assign trunks to a partner. A node then marks their calls for ledgerctl pairs; a carrier bills them.

    Specify addresses or field patterns, each of which is a trunk, or one name with conditions that must all hold.

    Example: ledgerctl trunks add beta 203.0.113.0/24 'outgoing:dstchannel=PJSIP/beta-*'

    Example: ledgerctl trunks add beta beta-in --direction incoming --address 203.0.113.7 --tech-prefix 9901
    """
    has_options = any((direction != "both", product, address, port, tech_prefix, field, number_format, since, until))
    node = find_node(home, url, token_file)
    if node is None:
        refuse_unused_options("a carrier's links always have a number's hash", {"--changes-call-ids": changes_call_ids})
    if not (has_options or billed_elsewhere or replace or preview) and _ADDRESS_OR_PATTERN.search(trunks[0]):
        if node is None:
            _assign(partner, trunks, home)
        else:
            assign_on_node(node, partner, trunks, changes_call_ids=changes_call_ids)
        return
    if len(trunks) > 1:
        raise typer.BadParameter("specify one name with options, or addresses and patterns without options")
    name = trunks[0]
    trunk = TrunkDeclaration(
        partner=partner,
        direction="" if direction == "both" else direction,
        product=product,
        address=address or [],
        port=port or 0,
        tech_prefix=tech_prefix,
        fields=_parse_fields(field or []),
        number_format=number_format,
        since=since,
        until=until,
        billed_elsewhere=billed_elsewhere,
    )
    if node is not None:
        warn_unused_options("a node bills no calls", {"--product": product, "--billed-elsewhere": billed_elsewhere})
        own = PairTrunk(**msgspec.structs.asdict(trunk), changes_call_ids=changes_call_ids)
        declare_on_node(node, name, own, may_replace=replace, is_preview=preview)
        return
    carrier = Carrier.open(home)
    former = read_declared_trunks(carrier).get(name)
    trunk = msgspec.structs.replace(trunk, was_assigned=former is not None and former.was_assigned)
    if preview:
        _preview(carrier, name, trunk)
    else:
        _declare(carrier, name, trunk, former, may_replace=replace)


def _parse_fields(texts: list[str]) -> dict[str, str]:
    patterns = {key: pattern for key, _, pattern in (text.partition("=") for text in texts)}
    if len(patterns) < len(texts):
        raise ConfigError(
            "each field can have only one pattern", where=Setting("field"), hint="Assign a trunk for each"
        )
    return patterns


def _preview(carrier: Carrier, name: str, trunk: TrunkDeclaration) -> None:
    check_declaration(carrier, name, trunk)
    client = Client(carrier.api_url, carrier.read_admin_token())
    body = msgspec.json.encode(trunk)
    found = client.post(f"/v1/declared-trunks/{name}/preview", body, content_type="application/json")
    print_preview(msgspec.convert(found, TrunkPreview))


def _declare(
    carrier: Carrier, name: str, trunk: TrunkDeclaration, former: TrunkDeclaration | None, *, may_replace: bool
) -> None:
    with keep_owner(carrier.path):
        declare_trunk(carrier, name, trunk, may_replace=may_replace)
    print_declared({name: trunk})
    if former is not None and former != trunk:
        _warn_of_earlier_calls(carrier, former.partner)
    _warn_of_unknown_partner(carrier, trunk.partner)


def _assign(partner: str, trunks: list[str], home: Home) -> None:
    """Assign addresses or field patterns to a partner. Calls that are held for them are delivered too."""
    carrier = Carrier.open(home)
    parsed = [parse_trunk(text) for text in trunks]
    before = read_trunks(carrier)
    named = {(trunk.field, trunk.value) for trunk in parsed}
    with keep_owner(carrier.path):
        write_trunks(carrier, partner, parsed, keep=True)
    _print_trunks(carrier, partner)
    after = read_trunks(carrier)
    for former, own in before.items():
        if after.get(former) != own and any((trunk.field, trunk.value) in named for trunk in own):
            _warn_of_earlier_calls(carrier, former)
    if partner != carrier.name:
        for warning in direction_warnings(partner, parsed):
            typer.echo(escape_unprintable(warning), err=True)
    _warn_of_unknown_partner(carrier, partner)


@trunks_app.command()
def transfer(
    partner: Annotated[str, typer.Argument(help="The new partner, or your own name.")],
    trunk: Annotated[str, typer.Argument(help="A trunk's name, or an address or network.")],
    *,
    since: Annotated[str, typer.Option(metavar="TIME", help=f"When the trunk changes hands: {_TIME_HELP}.")],
    billed_elsewhere: BilledElsewhere = False,
    home: Home = None,
) -> None:
    """Pass a trunk to another partner. Calls that were set up earlier go to the former one, even if they arrive late.

    Example: ledgerctl trunks transfer gamma 203.0.113.7 --since 2027-01-15
    """
    carrier = Carrier.open(home)
    wanted = Transfer(trunk=trunk, partner=partner, since=since, billed_elsewhere=billed_elsewhere)
    with keep_owner(carrier.path):
        changed = transfer_trunk(carrier, wanted)
    print_declared(changed)
    if parse_time_ms(since) < now_ms():
        warning = (
            "Calls that are already in an account stay there. To move them, run this for the partner that has "
            f"them: ledgerctl correction reroute PARTNER PERIOD --reason TEXT\n{_OR_KEEP}"
        )
        typer.echo(warning, err=True)
    _warn_of_unknown_partner(carrier, partner)


@trunks_app.command()
def keep(home: Home = None) -> None:
    """Keep all earlier calls as they were recorded, so that the changes of trunks so far apply only to new calls.

    Example: ledgerctl trunks keep
    """
    carrier = Carrier.open(home)
    client = Client(carrier.api_url, carrier.read_admin_token())
    items = client.get("/v1/reconciliation")["items"]
    items = [item for item in items if item["is_undecided"]]
    client.post("/v1/trunk-changes/keep", b"{}")
    for item in items:
        print_line(f"Kept as recorded: {item['text']}.")
    print_line("The changes of trunks so far apply only to new calls.")


@trunks_app.command("one-sided")
def one_sided(
    policy: Annotated[
        Literal["ask", "own"],
        typer.Argument(help="ask: they are a task, and stop statements. own: they are your own subscribers' calls."),
    ],
    home: Home = None,
) -> None:
    """Decide what becomes of calls whose CDR shows a partner at one side, and no trunk at the other.

    Example: ledgerctl trunks one-sided own
    """
    carrier = Carrier.open(home)
    with keep_owner(carrier.path):
        write_one_sided_calls(carrier, policy)
    outcome = "count as your own subscribers' calls" if policy == "own" else "are held for a decision"
    print_line(f"Calls with only one side now {outcome}.")


@trunks_app.command()
def remove(
    partner: Partner,
    trunks: Annotated[
        list[str] | None,
        typer.Argument(help="A trunk's name, or an assigned address or pattern. [default: all]"),
    ] = None,
    home: Home = None,
    url: NodeUrl = "",
    token_file: TokenFile = "",
) -> None:
    """Remove trunks from a partner. Calls that were already delivered stay on its chain.

    Example: ledgerctl trunks remove beta 203.0.113.0/24
    """
    if (node := find_node(home, url, token_file)) is not None:
        remove_on_node(node, partner, trunks or [])
        return
    carrier = Carrier.open(home)
    assigned = read_trunks(carrier)
    declared = [name for name, trunk in read_declared_trunks(carrier).items() if trunk.partner == partner]
    if partner not in assigned and not declared:
        raise ConfigError("no trunks are assigned to this partner", where="PARTNER", actual=partner)
    present = assigned.get(partner, [])
    named = [parse_trunk(text) for text in trunks if text not in declared] if trunks else present
    # A trunk that was written into the file may lack the direction that the command adds.
    unwanted = [trunk if trunk in present else Trunk(trunk.field, trunk.value) for trunk in named]
    if missing := [trunk for trunk in unwanted if trunk not in present]:
        expected = " | ".join([*declared, *map(format_trunk, present)])
        raise ConfigError(
            f"this trunk is not assigned to {partner}",
            where="TRUNKS",
            expected=expected,
            actual=format_trunk(missing[0]),
        )
    with keep_owner(carrier.path):
        write_trunks(carrier, partner, [trunk for trunk in present if trunk not in unwanted])
        delete_trunks(carrier, [name for name in declared if not trunks or name in trunks])
    _print_trunks(carrier, partner)
    _warn_of_earlier_calls(carrier, partner)


def _warn_of_unknown_partner(carrier: Carrier, partner: str) -> None:
    has_chain = any(chain.name == partner or chain.read_settings().shared for chain in carrier.chains())
    if partner != carrier.name and not has_chain and find_own_chain(carrier, partner) is None:
        typer.echo(f"{partner} is not a partner yet; its calls are held until you add or invite it", err=True)


def _warn_of_earlier_calls(carrier: Carrier, former: str) -> None:
    """Say what becomes of the calls on a trunk that was assigned to ``former``."""
    if former == carrier.name:
        warning = "Earlier calls on these trunks were not stored. If they belong to a partner, send their CDRs again"
    else:
        warning = (
            f"Earlier calls stay with {former}, as they were recorded. If that is wrong, correct the trunks, "
            f"then run: ledgerctl correction reroute {former} PERIOD --reason TEXT"
        )
    typer.echo(escape_unprintable(warning), err=True)
    typer.echo(_OR_KEEP, err=True)


def _print_trunks(carrier: Carrier, partner: str) -> None:
    declared = [name for name, trunk in read_declared_trunks(carrier).items() if trunk.partner == partner]
    trunks = ", ".join([*declared, *map(format_trunk, read_trunks(carrier).get(partner, []))])
    print_line(escape_unprintable(f"{partner}: {trunks or 'no trunks'}"))
