"""``ledgerctl status``: shows what an operator needs to know about nodes."""

from typing import Annotated, Any

import typer

from ledger.errors import LedgerError
from ledgerd.base.runtime.count_format import format_bytes, format_count
from ledgerd.cli.common.formatting import add_readable_times, format_time
from ledgerd.cli.common.options import LOCAL_URL, Json, Urls, choose_urls
from ledgerd.cli.common.output import escape_unprintable, print_columns, print_error, print_json, print_line
from ledgerd.remote import Client


def status(
    urls: Annotated[
        list[str] | None,
        typer.Argument(
            help=f"API addresses of the nodes. [default: LEDGERCTL_URL, else {LOCAL_URL}]", show_default=False
        ),
    ] = None,
    url: Urls = None,
    as_json: Json = False,
    verbose: Annotated[bool, typer.Option("--verbose", help="Show every field, with its name in --json.")] = False,
) -> None:
    """Show each node's sync state, final block, peers, pending calls, clock and disk.

    The output ends with a verdict for each node. The exit status is 1 only if a node does not respond.

    Example: ledgerctl status
    """
    found: dict[str, dict[str, Any]] = {}
    asked = choose_urls(urls, url)
    for one in asked:
        try:
            found[one] = Client(one).get("/v1/status")
        except LedgerError as error:
            print_error(error)
    if as_json:
        # Without addresses on the command line, the JSON has the one node's status itself, as with other commands.
        print_json(found if urls or len(asked) > 1 else found.get(asked[0]))
    elif found:
        describe = add_readable_times if verbose else _summary
        print_columns({one: describe(facts) for one, facts in found.items()})
        print_line("")
        for address in dict.fromkeys(asked):
            verdict = _verdict(found[address]) if address in found else "Needs attention: the status request failed."
            print_line(escape_unprintable(f"{address}: {verdict}" if len(asked) > 1 else verdict))
    if len(found) < len(set(asked)):
        raise typer.Exit(1)


def _summary(facts: dict[str, Any]) -> dict[str, str]:
    """Return the main facts of a status. Some have a line only if they apply."""
    sync = facts["sync"]
    signing = facts["signing"]
    is_sealing = signing["state"] == "clear"
    lines = {
        "chain": f"{facts['chain_name']} ({facts['chain_id'][:12]})",
        "member": facts["member_id"] or "not admitted yet",
        "version": facts["version"],
        "sync": sync["state"]
        + (f", {format_count(sync['behind_blocks'], 'block')} behind" if sync["behind_blocks"] else ""),
        "final block": f"{facts['final']['height']:,}, {max(facts['final_age_ms'], 0) // 1000:,} s ago",
        "peers": str(facts["peers"]),
        "producer": "no" if not facts["is_producer"] else "yes" if is_sealing else f"yes, but {signing['state']}",
        "not final yet": format_count(facts["pool_records"], "record"),
    }
    if not is_sealing:
        until = f" (until {format_time(signing['until_ms'])} at the latest)" if signing["until_ms"] else ""
        lines["not signing"] = signing["reason"] + until
    if slow := facts.get("slow_votes"):
        lines["slow votes"] = f"{slow['round_ms']:,} ms, caused by the {slow['cause']}"
    if agent := facts.get("agent"):
        lines["own calls waiting"] = f"{agent['backlog']:,}"
        lines["dead letters"] = f"{agent['dead_letters']:,}"
    lines["clock"] = f"{facts['clock_skew_ms']:+,} ms from its peers"
    if disk := facts["disk"]:
        lines["disk"] = f"{format_bytes(disk['store_bytes'])} used, {format_bytes(disk['free_bytes'])} free"
    if facts.get("first_height", 1) > 1:
        lines["first block"] = f"{facts['first_height']:,}" + (", fetching earlier ones" if facts["backfill"] else "")
    if export := facts.get("handing_on"):
        lines["Kafka export"] = export["problem"] or f"up to block {export['height']:,}"
    return lines


def _verdict(facts: dict[str, Any]) -> str:
    """Summarise a node's status in one line."""
    sync = facts.get("sync", {}).get("state", "unknown")
    signing = facts.get("signing", {}).get("state", "clear")
    checks = {
        "stored data is corrupt": facts.get("is_store_damaged"),
        "the disk is full": facts.get("is_disk_full"),
        f"the node is not in sync ({sync})": sync != "in-step",
        f"the node is not sealing blocks ({signing})": facts.get("is_producer") and signing != "clear",
        "votes take longer than a slot": facts.get("slow_votes"),
        "protection against forged calls is reduced": facts.get("call_impairments"),
        "a background job has failed": facts.get("failed_jobs"),
    }
    if problems := [problem for problem, applies in checks.items() if applies]:
        return f"Needs attention: {'; '.join(problems)}. For advice, run ledgerctl doctor."
    return "OK: the node is in sync."
