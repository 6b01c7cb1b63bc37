"""``ledgerctl genesis`` and ``network``: create and show the genesis file of a chain, and create test networks."""

from dataclasses import replace
from pathlib import Path
from typing import Annotated, Any, Literal

import msgspec
import typer

from consensus.election import founding_state
from consensus.votes import faults_tolerated, quorum_of
from ledger.errors import ConfigError
from ledger.genesis import (
    GENESIS_BYTES_MAX,
    Genesis,
    Parameters,
    Role,
    chain_id_of,
    genesis_from_json,
    genesis_to_json,
    rule_set_id_of,
)
from ledger.util.time_units import DAY_MS
from ledgerd.base.runtime.clock import now_ms, parse_time_ms
from ledgerd.cli.common.command_groups import command_group
from ledgerd.cli.common.formatting import format_time
from ledgerd.cli.common.options import Json
from ledgerd.cli.common.output import print_facts, print_json, print_line, print_rows, read_file, write_new_file
from ledgerd.setup.cluster import make_cluster
from ledgerd.setup.founding import DEFAULT_PARAMETERS, Founder, make_genesis, parse_public_key
from ledgerd.setup.member_file import MemberFile, names_member_file, read_member_file

genesis_app = command_group("Create or inspect a genesis file.")
network_app = command_group("Create a test network on this machine.")


@genesis_app.command("new")
def new(
    name: Annotated[str, typer.Option(help="Name of the chain, e.g. gsma-settlement-1.")],
    member: Annotated[
        list[str],
        typer.Option(
            help=(
                "FILE:WEIGHT, with the member file from ledgerctl node init; repeat for each member. Alternatively "
                "ID:WEIGHT:NODE[:SUBMIT[:GOVERN]], where each key is a .pub or PEM file, or hex, and omitted keys "
                "default to the node key."
            )
        ),
    ],
    out: Annotated[str, typer.Option(help="File to write.")] = "genesis.json",
    endpoint: Annotated[
        list[str] | None, typer.Option(help="ID=ws://HOST:PORT: the address at which peers connect to a member's node.")
    ] = None,
    zone: Annotated[
        list[str] | None, typer.Option(help="ID=ZONE: a member's electricity grid zone, e.g. GB or US-CA.")
    ] = None,
    observer: Annotated[
        list[str] | None, typer.Option(help="ID of a member that records calls but does not produce blocks.")
    ] = None,
    start: Annotated[str, typer.Option(help="Start of slot 0 in UTC, e.g. 2027-01-01T00:00:00, or now.")] = "now",
    slot_ms: Annotated[int, typer.Option(help="Slot duration in milliseconds.")] = 1_000,
    epoch_slots: Annotated[int, typer.Option(help="Slots between elections.")] = 3_600,
    producers: Annotated[
        int,
        typer.Option(help="Maximum number of producer seats, up to 21. At least 4 are needed to tolerate a failure."),
    ] = 21,
    max_unfinal: Annotated[
        int, typer.Option(help="Stop producing empty blocks when this many blocks are waiting to become final.")
    ] = 100,
    heartbeat_slots: Annotated[int, typer.Option(help="Slots between empty blocks when the chain is idle.")] = 60,
    record_window_days: Annotated[int, typer.Option(help="Days after which a call can no longer be recorded.")] = 35,
    block_records: Annotated[int, typer.Option(help="Maximum number of records in a block.")] = 200_000,
    block_mib: Annotated[int, typer.Option(help="Maximum size of a block in MiB.")] = 64,
    member_share: Annotated[
        int, typer.Option(help="Share of a block that one member may fill, in thousandths.")
    ] = 1_000,
    carbon_basis: Annotated[
        Literal["lifecycle", "direct"],
        typer.Option(help="lifecycle | direct: which emissions are included in CO2 figures."),
    ] = "lifecycle",
    force: Annotated[bool, typer.Option(help="Replace an existing file.")] = False,
) -> None:
    """Create the genesis file for a new chain from the public files of its founding members.

    Example: ledgerctl genesis new --name trial --member alpha.member.json:100 --member beta.member.json:100
    """
    parameters = Parameters(
        slot_ms=slot_ms,
        epoch_slots=epoch_slots,
        producer_count=producers,
        max_unfinal=max_unfinal,
        heartbeat_slots=heartbeat_slots,
        record_window_ms=record_window_days * DAY_MS,
        block_records_max=block_records,
        block_bytes_max=block_mib * 1024 * 1024,
        member_share_milli=member_share,
        carbon_basis=carbon_basis,
    )
    founders, files = parse_founders(member, endpoint or [], zone or [], observer or [])
    genesis = make_genesis(name, founders, genesis_time_ms=parse_start_time(start), parameters=parameters)
    write_new_file(out, genesis_to_json(genesis), force=force)
    print_genesis(genesis, out)
    if files:
        print_line("\nBefore you hand out the genesis file, compare each fingerprint with its member by phone:")
        print_rows([{"member": file.member, "fingerprint": file.fingerprint} for file in files])


@genesis_app.command("show")
def show(
    file: Annotated[Path, typer.Argument(help="A genesis file.")] = Path("genesis.json"),
    as_json: Annotated[bool, typer.Option("--json", help="Print the validated genesis file as JSON.")] = False,
) -> None:
    """Validate a genesis file and show the chain's ID, members, seats, rules and fault tolerance."""
    genesis = genesis_from_json(read_file(str(file), bytes_max=GENESIS_BYTES_MAX), where=str(file))
    if as_json:
        print_line(genesis_to_json(genesis).decode().rstrip())
    else:
        print_genesis(genesis, str(file))


@network_app.command("new")
def new_network(
    directory: Annotated[Path, typer.Argument(help="Directory to create.")],
    members: Annotated[str, typer.Option(help="Member names, separated by commas.")] = "alpha,beta,gamma,delta",
    slot_ms: Annotated[int, typer.Option(help="Slot duration in milliseconds.")] = 500,
    epoch_slots: Annotated[int, typer.Option(help="Slots between elections.")] = 3_600,
    producers: Annotated[
        int,
        typer.Option(help="Maximum number of producer seats, up to 21. At least 4 are needed to tolerate a failure."),
    ] = 21,
    base_port: Annotated[
        int | None, typer.Option(help="First port to use; each node needs two. [default: free ports]")
    ] = None,
    as_json: Json = False,
) -> None:
    """Create a test network on this machine: keys, tokens, genesis file and a configuration for each node.

    Example: ledgerctl network new /tmp/network

    Each node's token has the submit and private roles; see ledgerctl token new --help.
    """
    cluster = make_cluster(
        directory,
        [name.strip() for name in members.split(",") if name.strip()],
        genesis_time_ms=now_ms(),
        parameters=msgspec.structs.replace(
            DEFAULT_PARAMETERS, slot_ms=slot_ms, epoch_slots=epoch_slots, producer_count=producers
        ),
        base_port=base_port,
    )
    if as_json:
        nodes = [
            {"member_id": n.member_id, "config": str(n.config), "api": n.url, "token_file": str(n.home / "token")}
            for n in cluster.nodes
        ]
        print_json({"genesis": str(cluster.genesis_file), "nodes": nodes})
        return
    print_genesis(cluster.genesis, str(cluster.genesis_file))
    print_line("\nStart each node with:")
    for node in cluster.nodes:
        print_line(f"  ledgerd --config {node.config}    # API {node.url}, token in {node.home / 'token'}")


def parse_founders(
    members: list[str], endpoints: list[str], zones: list[str], observers: list[str]
) -> tuple[list[Founder], list[MemberFile]]:
    """Return the founders given by the options, and the member files that were read. Raises ConfigError."""
    endpoint_of = _parse_pairs(endpoints, "--endpoint")
    zone_of = _parse_pairs(zones, "--zone")
    founders = []
    files = []
    for text in members:
        founder, file = _parse_founder(text)
        name = founder.member_id
        endpoint = endpoint_of.pop(name, founder.endpoint)
        zone = zone_of.pop(name, founder.grid_zone)
        founders.append(replace(founder, endpoint=endpoint, grid_zone=zone, stands=name not in observers))
        if file is not None:
            files.append(file)
    known = {founder.member_id for founder in founders}
    for name in (*endpoint_of, *zone_of, *observers):
        if name not in known:
            raise ConfigError("no such member", where="--endpoint, --zone or --observer", actual=name)
    return founders, files


def _parse_founder(text: str) -> tuple[Founder, MemberFile | None]:
    name, *rest = text.split(":")
    is_file = len(rest) == 1 and names_member_file(name)
    if not (is_file or 2 <= len(rest) <= 4) or not rest[0].isascii() or not rest[0].isdigit():
        expected = "FILE:WEIGHT, e.g. alpha.member.json:100, or ID:WEIGHT:NODE[:SUBMIT[:GOVERN]]"
        raise ConfigError("invalid member", where="--member", expected=expected, actual=text)
    weight = int(rest[0])
    if is_file:
        file = read_member_file(name)
        return Founder(file.member, weight, *file.keys, endpoint=file.endpoint, grid_zone=file.zone), file
    where = f"--member {name}"
    keys = [parse_public_key(key, where=where) if key else None for key in (*rest[1:], "", "")]
    if keys[0] is None:
        raise ConfigError("a node key is required for each member", where=where)
    return Founder(name, weight, node=keys[0], submit=keys[1], govern=keys[2]), None


def _parse_pairs(texts: list[str], option: str) -> dict[str, str]:
    pairs = {}
    for text in texts:
        name, separator, value = text.partition("=")
        if not name or not separator or not value:
            raise ConfigError("invalid format", where=option, expected="ID=VALUE", actual=text)
        pairs[name] = value
    return pairs


def parse_start_time(text: str) -> int:
    """Return a start time in UTC milliseconds. Raises ConfigError."""
    try:
        return now_ms() if text == "now" else parse_time_ms(text)
    except ValueError:
        expected = "now, or e.g. 2027-01-01T00:00:00"
        raise ConfigError("invalid time", where="--start", expected=expected, actual=text) from None


def print_genesis(genesis: Genesis, where: str) -> None:
    """Print the facts of a genesis that founders compare, the chain id first."""
    producers = founding_state(genesis).voting.producers
    seats = {producer.member_id: rank for rank, producer in enumerate(producers)}
    parameters = genesis.parameters
    facts: dict[str, Any] = {
        "file": where,
        "chain_id": chain_id_of(genesis).hex(),
        "name": genesis.name,
        "start": format_time(genesis.genesis_time_ms),
        "producers": len(producers),
        "quorum": quorum_of(len(producers)),
        "faults tolerated": faults_tolerated(len(producers)),
        "seats": parameters.producer_count,
        "slot_ms": parameters.slot_ms,
        "epoch_slots": f"{parameters.epoch_slots}, {parameters.epoch_slots * parameters.slot_ms / 1000:g} s",
        "record window": f"{parameters.record_window_ms / DAY_MS:g} days",
        "carbon basis": parameters.carbon_basis,
        "rule set": rule_set_id_of(genesis.rules).hex(),
        "rules": ", ".join(f"{rule.module} {rule.version}" for rule in genesis.rules.modules),
        "tables": ", ".join(table.table_id for table in genesis.rules.tables),
    }
    print_facts(facts)
    rows = []
    for member in genesis.members:
        roles = [str(Role(key.roles).name).lower().replace("|", "+") for key in member.keys]
        rows.append(
            {
                "member": member.member_id,
                "weight": member.weight,
                "seat": seats.get(member.member_id),
                "keys": ", ".join(roles),
                "endpoint": (member.candidate.endpoint if member.candidate else "") or None,
                "zone": (member.candidate.grid_zone if member.candidate else "") or None,
            }
        )
    print_line("")
    print_rows(rows, empty="no members")
