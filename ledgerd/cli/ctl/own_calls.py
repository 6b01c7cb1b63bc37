"""``ledgerctl records --number`` and ``--call-id``: finds this carrier's calls by phone number or Call-ID."""

import json
import sys
from collections.abc import Mapping
from typing import Any
from urllib.parse import urlencode

import typer

from ledger.errors import ConfigError
from ledgerd.cli.common.formatting import format_mos, format_time, mos_of_record
from ledgerd.cli.common.output import print_json, print_rows, write_new_file
from ledgerd.remote import Client

BODY_FIELDS = ("number", "call_id", "from", "until")
"""The terms that a search has in its body. The other filters are in its query."""
RECORDS_MAX = 50
"""Maximum number of records to show: as many as a node returns at once."""
SHOWN_FIELDS = ("caller", "callee", "call_id")
ORDERS = ("newest", "oldest", "worst")


def print_own_calls(
    client: Client,
    query: dict[str, str],
    *,
    order: str,
    limit: int,
    receipt: str,
    as_json: bool,
    agent: Client | None = None,
) -> None:
    """Find and print this carrier's calls, and write a receipt if there is only one. Raises ApiFault, ConfigError.

    receipt: path of the file for the receipt; empty: none. agent: the agent whose vault has the calls; without it, the
    node is searched.
    """
    if "page" in query:
        raise ConfigError("cannot be combined with --number or --call-id", where="--page", hint="Use --until instead")
    if order not in ORDERS:
        raise ConfigError("invalid sort order", where="--order", expected=" | ".join(ORDERS), actual=order)
    # All users of the machine can see the command line, so "-" reads a line of standard input.
    terms = {name: value for name, value in query.items() if name in BODY_FIELDS}
    search = {name: sys.stdin.readline().strip() if value == "-" else value for name, value in terms.items()}
    filters = urlencode({name: value for name, value in query.items() if name not in BODY_FIELDS})
    answer = _search_node(client, search, filters) if agent is None else _search_agent(client, agent, search, filters)
    # A Call-ID belongs to one call, so the order does not matter.
    if answer["has_more"] and order != "newest" and "number" in search:
        raise ConfigError(
            f"too many matching calls to sort by {order}",
            where="--order",
            expected=f"at most {RECORDS_MAX}",
            hint="Narrow the time range with --from and --until",
        )
    found = sort_records(answer["records"], order)
    records = answer["records"] = found[:limit]
    answer["has_more"] = answer["has_more"] or len(found) > limit
    if as_json:
        print_json(answer)
    else:
        print_rows(
            [_table_row(record) for record in records], empty="no matching calls by this carrier are on the ledger"
        )
        if answer["has_more"]:
            typer.echo(
                (f"There are {'older calls: use --until' if order == 'newest' else 'more calls: raise --limit'}"),
                err=True,
            )
    if not receipt:
        return
    if len(records) != 1:
        hint = "Narrow the time range, or use ledgerctl receipt TXID/INDEX" if records else ""
        raise ConfigError(
            "the search must match exactly one record", where="--receipt", actual=f"{len(records)} records", hint=hint
        )
    place = f"{records[0]['tx_id']}/{records[0]['index']}"
    write_new_file(receipt, client.get_bytes(f"/v1/records/{place}/receipt"), force=False)
    typer.echo(f"Wrote {receipt}. Verify it with: ledger-verify receipt {receipt} --genesis genesis.json", err=True)


def sort_records(records: list[dict[str, Any]], order: str) -> list[dict[str, Any]]:
    """Sort records by one of ORDERS. The order ``worst`` leaves out records without a MOS."""
    if order == "worst":
        ratings = [(rating, found) for found in records if (rating := mos_of_record(found["record"])) is not None]
        return [found for _, found in sorted(ratings, key=lambda each: each[0][1])]
    # A vault returns the calls in the order in which it received them, not by time.
    return sorted(records, key=lambda found: found["record"]["setup_ms"], reverse=order == "newest")


def _post_search(client: Client, search: dict[str, str], filters: str = "") -> dict[str, Any]:
    body = json.dumps(search).encode()
    answer: dict[str, Any] = client.post(f"/v1/records/find?{filters}".removesuffix("?"), body)
    return answer


def _search_node(client: Client, search: dict[str, str], filters: str) -> dict[str, Any]:
    """Search a node's calls, further back with each request until some are found. Raises ApiFault."""
    while True:
        answer = _post_search(client, search, filters)
        back_to_ms = answer["looked_back_to_ms"]
        if answer["records"] or back_to_ms is None:
            return answer
        typer.echo(f"no matches since {format_time(back_to_ms)}; searching further back ...", err=True)
        search = {**search, "until": str(back_to_ms)}


def _search_agent(client: Client, agent: Client, search: dict[str, str], filters: str) -> dict[str, Any]:
    """Search an agent's calls, and fetch their records from the node. Raises ApiFault."""
    from ledgerd.node.api.records.filters import read_time_ms

    from_ms, until_ms = (read_time_ms(name, search[name]) if name in search else None for name in ("from", "until"))
    records: list[dict[str, Any]] = []
    while True:
        answer = _post_search(agent, search)
        for call in answer["calls"]:
            if call["tx_id"] is None:
                # The record is not on the ledger yet.
                continue
            record = client.record(call["tx_id"], call["index"])
            setup_ms = record["record"]["setup_ms"]
            is_in_period = (from_ms is None or setup_ms >= from_ms) and (until_ms is None or setup_ms < until_ms)
            if is_in_period and (not filters or _meets_filters(client, record, filters)):
                records.append({**record, "private": call["private"]})
        if answer["calls"] and "number" not in search:
            # A Call-ID belongs to one call.
            return {"records": records, "has_more": False}
        if not answer["has_more"] or len(records) >= RECORDS_MAX:
            return {"records": records, "has_more": answer["has_more"]}
        if not records and "after" not in search:
            typer.echo("no matches among the newest calls; searching further back ...", err=True)
        search = {**search, "after": answer["after"]}


def _meets_filters(client: Client, document: Mapping[str, Any], filters: str) -> bool:
    """Return whether a record is among those of its millisecond that meet the filters. Raises ApiFault."""
    setup_ms = document["record"]["setup_ms"]
    page = client.get(f"/v1/records?{filters}&from={setup_ms}&until={setup_ms + 1}&limit=1000")
    return any((each["tx_id"], each["index"]) == (document["tx_id"], document["index"]) for each in page["records"])


def _table_row(document: dict[str, Any]) -> dict[str, Any]:
    """Return the fields of a record that fit into a table row."""
    record = document["record"]
    private = document.get("private") or {}
    talk_ms = record["end_ms"] - record["answer_ms"] if record["answer_ms"] else 0
    rating = mos_of_record(record)
    return {
        "set up": format_time(record["setup_ms"]),
        **{name: private.get(name, {}).get("value", "erased") for name in SHOWN_FIELDS},
        "sip": record["sip_code"],
        "talk_s": f"{talk_ms / 1000:.1f}",
        "mos": format_mos(rating[1]) if rating else None,
        "state": document["promise"]["state"],
        "record": f"{document['tx_id']}/{document['index']}",
    }
