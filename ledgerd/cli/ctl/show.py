"""``ledgerctl show``, ``receipt`` and ``tail``: show blocks, records and events."""

import json
from typing import Annotated, Any

import typer

from ledger.errors import ConfigError
from ledgerd.cli.common.call_summary import summarise_call
from ledgerd.cli.common.command_groups import command_group
from ledgerd.cli.common.formatting import (
    add_readable_times,
    describe_event,
    describe_flag,
    describe_totals,
    format_mos,
    format_time,
    mos_of_record,
)
from ledgerd.cli.common.options import (
    NodeAccessOptions,
    NodeQueryOptions,
    PrivateQueryOptions,
    escape_path_part,
    expand_option_classes,
)
from ledgerd.cli.common.output import (
    print_facts,
    print_json,
    print_line,
    print_rows,
    write_new_file,
)
from ledgerd.remote import Client

show_app = command_group("Show blocks, transactions, records and peers.")


@show_app.command()
@expand_option_classes
def head(node: NodeQueryOptions) -> None:
    """Show the latest block and the latest final block."""
    print_facts(add_readable_times(node.get("/v1/head")))


@show_app.command()
@expand_option_classes
def block(
    block: Annotated[str, typer.Argument(help="Block height, or block ID in hex.")], node: NodeQueryOptions
) -> None:
    """Show a block's header, totals and transactions."""
    answer = node.get(f"/v1/blocks/{escape_path_part(block)}")
    transactions = answer.pop("transactions")
    totals = answer["header"].pop("totals")
    for bulky in ("certificate", "signature"):
        answer.pop(bulky, None)
    print_facts(add_readable_times(answer))
    print_line(f"\n{describe_totals(totals)}\n")
    print_rows([{"transaction": tx["tx_id"], "void": tx["void"]} for tx in transactions], empty="no transactions")


@show_app.command()
@expand_option_classes
def tx(tx_id: Annotated[str, typer.Argument(help="Transaction ID in hex.")], node: NodeQueryOptions) -> None:
    """Show a transaction's signer, status, and records or state changes."""
    answer = node.get(f"/v1/transactions/{escape_path_part(tx_id)}")
    records = answer.pop("records")
    void = answer.pop("void")
    payload = answer.pop("payload")
    print_facts(add_readable_times(answer))
    print_line("")
    if payload is not None:
        print_json(payload)
        return
    rows = [_table_row(index, record, is_void=index in void) for index, record in enumerate(records)]
    print_rows(rows, empty="no records")


@show_app.command()
@expand_option_classes
def record(
    place: Annotated[str, typer.Argument(metavar="TXID/INDEX", help="The record's position on the chain.")],
    node: PrivateQueryOptions,
    distance_km: Annotated[
        int | None,
        typer.Option(min=0, help="Distance between caller and callee, used to flag implausibly short delays."),
    ] = None,
) -> None:
    """Show a call's times, outcome and quality, and then all its fields.

    Private fields are shown if the token has the private role. A flagged record is still valid. Its flags suggest
    where to look first when two carriers' figures differ.
    """
    from ledger.models.tables import CODECS

    path = f"/v1/records/{parse_record_place(place)}"
    answer = node.get(path if distance_km is None else f"{path}?distance_km={distance_km}")
    flags = answer.pop("flags", [])
    private = answer.get("private") or {}
    parties = {name: private[name].get("value", "erased") for name in ("caller", "callee") if name in private}
    origin = f"{answer['member_id']}, {answer['record']['leg']} leg; {answer['promise']['state']}"
    print_facts({**parties, **summarise_call(answer["record"]), "recorded by": origin})
    for flag in flags:
        print_line(f"\n{describe_flag(flag)}")

    print_line("\nAll fields:")
    quality = answer["record"]["quality"]
    if quality is not None and not quality["packets_expected"]:
        # Zeros would contradict the loss that was measured.
        quality |= dict.fromkeys(
            ("packets_expected", "packets_lost", "packets_discarded", "loss_events"), "not counted"
        )
    if codec := CODECS.get(answer["record"].get("codec")):
        answer["record"]["codec"] = codec.name
    if stream := answer["record"].get("stream"):
        # Print each version of the video separately, numbered from 0.
        stream["video"] = {str(place): version for place, version in enumerate(stream["video"])}
    print_facts(add_readable_times(answer))


@show_app.command()
@expand_option_classes
def peers(node: NodeQueryOptions) -> None:
    """Show connected peers."""
    rows = [peer | {"link": _describe_link(peer["link"])} for peer in node.get("/v1/peers")["peers"]]
    print_rows(rows, empty="no peers")


def _describe_link(link: dict[str, Any]) -> str:
    """Return the round trip of a connection, and what is unusual about it."""
    parts = [f"{link['round_trip_ms']:,} ms"]
    if link["send_full_ms"] or link["receive_full_ms"]:
        parts.append("full")
    if link["loss_milli"]:
        parts.append(f"{link['loss_milli'] / 10:.1f} % loss")
    return ", ".join(parts)


@show_app.command()
@expand_option_classes
def genesis(node: NodeQueryOptions) -> None:
    """Show the chain's genesis settings; with --json, the genesis file itself."""
    from ledger.genesis import genesis_from_json
    from ledgerd.cli.ctl.genesis import print_genesis

    where = f"{node.url}/v1/genesis"
    body = node.client().get_bytes("/v1/genesis")
    # The chain id is calculated from the file, not taken from the node.
    found = genesis_from_json(body, where=where)
    if node.as_json:
        print_line(body.decode().rstrip())
    else:
        print_genesis(found, where)


@expand_option_classes
def receipt(
    place: Annotated[str, typer.Argument(metavar="TXID/INDEX", help="The position of a final record on the chain.")],
    node: NodeAccessOptions,
    out: Annotated[str, typer.Option(help="File to write; - for standard output.")] = "-",
    force: Annotated[bool, typer.Option(help="Replace an existing file.")] = False,
    reveal: Annotated[
        str, typer.Option("--reveal", metavar="FIELDS", help="Private fields to reveal, e.g. caller,call_id, or all.")
    ] = "",
) -> None:
    """Fetch a proof that a record is on the chain, which ledger-verify can check offline.

    --reveal adds private fields, each with its own proof, and requires a token with the private role.

    Example: ledgerctl receipt TXID/0 --out receipt.json
    """
    from ledgerd.audit.receipts.revealed_fields import parse_private_fields

    path = f"/v1/records/{parse_record_place(place)}/receipt"
    client = Client(node.url)
    if reveal:
        parse_private_fields(reveal)
        path = f"{path}?reveal={reveal}"
        client = node.client()
    body = client.get_bytes(path)
    if out == "-":
        print_line(body.decode().rstrip())
        return
    write_new_file(out, body, force=force, is_private=bool(reveal))
    if reveal:
        typer.echo(f"{out} contains personal data, so it is readable only by its owner", err=True)
    typer.echo(f"Wrote {out}. Verify it with: ledger-verify receipt {out} --genesis genesis.json", err=True)


@expand_option_classes
def tail(node: NodeQueryOptions) -> None:
    """Print events as they happen, such as new and final blocks. Press Ctrl-C to stop."""
    client = node.client()
    try:
        if not node.as_json:
            final = client.get("/v1/head")["final"]["height"]
            typer.echo(f"Block {final} is final. Waiting for the next one; press Ctrl-C to stop.", err=True)
        for event in client.events():
            print_line(json.dumps(event) if node.as_json else describe_event(event))
    except KeyboardInterrupt:
        return


def parse_record_place(text: str) -> str:
    """Return a record's place on the chain, ``TXID/INDEX``, in the form that URLs need. Raises ConfigError."""
    tx_id, _, index = text.partition("/")
    if len(tx_id) != 64 or set(tx_id) - set("0123456789abcdef") or not index.isascii() or not index.isdigit():
        expected = "TXID/INDEX: 64 hex digits, a slash and a number"
        raise ConfigError("invalid record position", where="TXID/INDEX", expected=expected, actual=text)
    return f"{tx_id}/{int(index)}"


def _table_row(index: int, record: dict[str, Any], *, is_void: bool) -> dict[str, Any]:
    """Return the fields of a record that fit into a table row."""
    energy = record.get("energy")
    rating = mos_of_record(record)
    talk_ms = record["end_ms"] - record["answer_ms"] if record["answer_ms"] else 0
    return {
        "index": index,
        "counts": not is_void,
        "ended": format_time(record["end_ms"]),
        "leg": record["leg"],
        "sip": record["sip_code"],
        "talk_s": talk_ms // 1000,
        "method": rating[0] if rating else None,
        "mos": format_mos(rating[1]) if rating else None,
        "co2_ug": energy["co2_ug"] if energy else None,
    }
