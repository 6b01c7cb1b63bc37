"""``ledgerctl records``: searches final records."""

import sys
from dataclasses import dataclass, fields, replace
from typing import Annotated, Any, Final
from urllib.parse import urlencode

import msgspec
import typer

from ledger.errors import ConfigError
from ledgerd.cli.common.day_names import resolve_time
from ledgerd.cli.common.formatting import format_mos, format_significant, format_time
from ledgerd.cli.common.options import PrivateQueryOptions, expand_option_classes
from ledgerd.cli.common.output import print_rows, warn_if_incomplete
from ledgerd.cli.ctl.own_calls import print_own_calls
from ledgerd.remote import Client

LIMIT: Final = 100
PAGE_RECORDS: Final = 1_000
"""Maximum number of records in a node's answer."""


@dataclass(frozen=True, slots=True)
class Filters:
    """The options that filter records."""

    from_: Annotated[
        str,
        typer.Option(
            "--from",
            metavar="TIME",
            help="Only calls from this time on (UTC), e.g. 10:15 for today, yesterday, or 2026-11-21T18:30+01:00.",
        ),
    ] = ""
    until: Annotated[str, typer.Option(metavar="TIME", help="Only calls before this time.")] = ""
    carrier: Annotated[str, typer.Option(metavar="NAME", help="Carrier that recorded the call.")] = ""
    service: Annotated[
        str,
        typer.Option(metavar="KIND", help="Service type: voice, video, conference, webrtc, emergency or streaming."),
    ] = ""
    leg: Annotated[str, typer.Option(metavar="LEG", help="Call leg: originating, terminating or transit.")] = ""
    sip: Annotated[
        str, typer.Option(metavar="CODE", help="Final SIP response code, e.g. 486, or a class such as 4xx.")
    ] = ""
    zone: Annotated[str, typer.Option(metavar="ZONE", help="Electricity grid zone, e.g. GB or US-CA.")] = ""
    codec: Annotated[str, typer.Option(metavar="NAME", help="Codec, e.g. PCMA or opus.")] = ""
    mos_method: Annotated[
        str,
        typer.Option(
            metavar="METHOD", help="MOS method, e.g. g107 or rtpengine_10, or 'none' for calls without a MOS."
        ),
    ] = ""
    mos_kind: Annotated[
        str, typer.Option(metavar="KIND", help="Kind of MOS, e.g. cq for conversational or lq for listening quality.")
    ] = ""
    mos_band: Annotated[
        str, typer.Option(metavar="BAND", help="Audio band of the MOS, e.g. narrowband or fullband.")
    ] = ""
    mos_above: Annotated[str, typer.Option(metavar="MOS", help="Only calls with a MOS above this value.")] = ""
    mos_below: Annotated[str, typer.Option(metavar="MOS", help="Only calls with a MOS below this value.")] = ""
    talk_above: Annotated[
        str, typer.Option(metavar="SECONDS", help="Only calls with a talk time longer than this.")
    ] = ""
    talk_below: Annotated[
        str, typer.Option(metavar="SECONDS", help="Only calls with a talk time shorter than this.")
    ] = ""
    energy_above: Annotated[
        str, typer.Option(metavar="WH", help="Only calls that used more than this many watt-hours.")
    ] = ""
    energy_below: Annotated[
        str, typer.Option(metavar="WH", help="Only calls that used less than this many watt-hours.")
    ] = ""
    counts: Annotated[
        str,
        typer.Option(
            metavar="WHICH", help="yes: exclude duplicates; no: only duplicates; any: all records. [default: yes]"
        ),
    ] = ""

    def query(self, **more: str) -> dict[str, str]:
        """Return these filters as parameters of the API, with ``more`` added."""
        given = {each.name.rstrip("_"): getattr(self, each.name) for each in fields(self)}
        given |= {name: resolve_time(given[name]) for name in ("from", "until")}
        return {name: value for name, value in (given | more).items() if value}


@expand_option_classes
def records(
    filters: Filters,
    node: PrivateQueryOptions,
    number: Annotated[
        str,
        typer.Option(
            metavar="NUMBER", help="Find this carrier's calls for a phone number; - to read it from standard input."
        ),
    ] = "",
    call_id: Annotated[str, typer.Option(metavar="CALL_ID", help="Find this carrier's call with this Call-ID.")] = "",
    agent: Annotated[
        str, typer.Option(metavar="URL", help="With --number or --call-id: the agent that received the calls.")
    ] = "",
    receipt: Annotated[
        str,
        typer.Option(metavar="FILE", help="With --number or --call-id: also write the call's receipt to this file."),
    ] = "",
    order: Annotated[
        str, typer.Option(metavar="ORDER", help="Sort order: newest, oldest, or worst (lowest MOS first).")
    ] = "newest",
    limit: Annotated[int, typer.Option(min=1, help="Maximum number of records.")] = LIMIT,
    page: Annotated[
        str, typer.Option(metavar="PAGE", help="Continue a previous search, using the page value that it printed.")
    ] = "",
    *,
    follow: Annotated[
        bool, typer.Option("--follow", help="Print every record that counts, in the chain's order, and wait for more.")
    ] = False,
    after: Annotated[
        str,
        typer.Option(
            metavar="CURSOR", help="With --follow: the last record's cursor, a block's height, or now. [default: 0]"
        ),
    ] = "",
) -> None:
    """Search final records by time, carrier, SIP response, quality, energy and more.

    Example: ledgerctl records --number +442071838750 --from 10:00 --until 10:30

    Example: ledgerctl records --from 2026-11-21 --sip 4xx --order worst

    A record is shown if all filters match. --number and --call-id only find calls that were submitted to this node, and
    require a token with the private role.
    """
    query = filters.query(page=page, number=number, call_id=call_id)
    if follow:
        given = [*query, *(["agent"] if agent else []), *(["receipt"] if receipt else [])]
        given += [name for name, is_set in {"order": order != "newest", "limit": limit != LIMIT}.items() if is_set]
        if given:
            raise ConfigError("cannot be combined with --follow", where=f"--{given[0].replace('_', '-')}")
        _follow(node.client(), after, as_json=node.as_json)
    elif after:
        raise ConfigError("requires --follow", where="--after", hint="For calls after a time, use --from")
    if number or call_id:
        # The token is for the agent. The node gets that of its directory, or of LEDGERCTL_URL.
        vault = replace(node, url=agent).client() if agent else None
        client = Client(node.url) if agent else node.client()
        print_own_calls(client, query, order=order, limit=limit, receipt=receipt, as_json=node.as_json, agent=vault)
        return
    if receipt or agent:
        option = "--receipt" if receipt else "--agent"
        raise ConfigError(
            "requires --number or --call-id", where=option, hint="Alternatively, use ledgerctl receipt TXID/INDEX"
        )
    query["order"] = order
    answer = node.return_or_print_json(fetch_records(Client(node.url), query, limit))
    print_rows([_table_row(record) for record in answer["records"]], empty="no records match these filters")
    if answer["next_page"]:
        typer.echo(f"There are more records: repeat with --page {answer['next_page']}, or raise --limit", err=True)
    if not page:
        warn_if_incomplete(answer)


def _follow(client: Client, after: str, *, as_json: bool) -> None:
    """Print a line for each record, until the command is interrupted. Raises ApiFault."""
    for page in client.follow_pages(after):
        if as_json:
            sys.stdout.buffer.write(msgspec.json.Encoder().encode_lines(page))
        else:
            rows = ({**_table_row(record), "cursor": record.cursor} for record in page)
            sys.stdout.writelines(
                "  ".join(f"{name} {value}" for name, value in row.items() if value is not None) + "\n" for row in rows
            )
        sys.stdout.flush()


def fetch_records(client: Client, query: dict[str, str], limit: int) -> dict[str, Any]:
    """Return up to ``limit`` records as one page. Raises ApiFault."""
    found: list[Any] = []
    while True:
        part = {**query, "limit": str(min(limit - len(found), PAGE_RECORDS))}
        answer = client.get(f"/v1/records?{urlencode(part)}")
        found += answer["records"]
        if not answer["next_page"] or len(found) >= limit:
            return {**answer, "records": found}
        query = {**query, "page": answer["next_page"]}


def _table_row(record: dict[str, Any]) -> dict[str, Any]:
    """Return the fields of a record that fit into a table row."""
    talk_ms = record["end_ms"] - record["answer_ms"] if record["answer_ms"] else 0
    mos_milli = record["mos_milli"] or record["stream_mos_milli"]
    energy_mj = (
        None if record["device_mj"] is None else sum(record[f"{part}_mj"] for part in ("device", "network", "server"))
    )
    return {
        "set up": format_time(record["setup_ms"]),
        "carrier": record["member_id"],
        "leg": record["leg"],
        "sip": record["sip_code"],
        "talk_s": f"{talk_ms / 1000:.1f}",
        "mos": None if mos_milli is None else format_mos(mos_milli),
        "zone": record["grid_zone"],
        "wh": None if energy_mj is None else format_significant(energy_mj / 3_600_000),
        **({} if record["counts"] else {"counts": False}),
        **({"by": "user"} if record.get("is_user_record") else {}),
        "record": f"{record['tx_id']}/{record['index']}",
    }
