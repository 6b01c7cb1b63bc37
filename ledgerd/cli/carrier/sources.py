"""``ledgerctl sources``: lists where calls came from, imports a file and undoes an import, through the running service.

Source: docs/connect/import.md, "Sources".
"""

import shlex
import time
from collections import Counter
from pathlib import Path
from typing import Annotated, Any, Final
from urllib.parse import quote, urlencode

import msgspec
import typer

from ledger.errors import ConfigError
from ledgerd.agent.dead_letters.waiting_cdrs import OpenQuestion
from ledgerd.agent.sources.source_gaps import SourceGap
from ledgerd.base.runtime.clock import format_time
from ledgerd.base.runtime.count_format import format_count
from ledgerd.cdr.platforms.questions import QUESTIONS
from ledgerd.cli.agent.answer import answer_question
from ledgerd.cli.common.books_client import connect, post
from ledgerd.cli.common.carrier_defaults import Home
from ledgerd.cli.common.command_groups import CommandGroup
from ledgerd.cli.common.options import Json
from ledgerd.cli.common.output import print_json, print_line, print_rows
from ledgerd.cli.common.plain_node import open_plain_node
from ledgerd.remote import Client
from ledgerd.setup.node_directory import NodeDirectory

POLL_S: Final = 0.5
OUTCOME_POLLS: Final = 20
"""How often an import asks what became of its rows, before it leaves that to the list of sources."""
_COUNTS: Final = ("read", "recorded", "repeated", "rejected", "held", "skipped", "other")

sources_app = typer.Typer(
    cls=CommandGroup, no_args_is_help=True, help="List the sources of calls, import a file, or undo an import."
)


def _counts_of(item: dict[str, Any]) -> dict[str, int]:
    return {name: item["rows"][name] for name in _COUNTS}


def _print_watches(watches: list[dict[str, Any]]) -> None:
    """Print the state of each connected source. The causes follow the table, whose cells would cut them off."""
    print_rows([{"watch": watch["name"], "kind": watch["kind"], "state": watch["state"]} for watch in watches])
    for watch in watches:
        gaps = [gap.describe() for gap in msgspec.convert(watch["gaps"], list[SourceGap])]
        for text in filter(None, ["" if watch["state"] == "gap" else watch["cause"], *gaps, watch["warning"]]):
            print_line(f"{watch['name']}: {text}")
    if any(watch["gaps"] for watch in watches):
        print_line("To close a gap, import or resend the missing CDRs, and then run: ledgerctl resent")


def _list_node_sources(node: NodeDirectory, *, as_json: bool) -> None:
    """Print what a standalone node's agent reads and waits for. It keeps no counts of sources and files."""
    agent = Client(node.api_url, node.read_token()).get("/v1/status").get("agent")
    if agent is None:
        hint = "It needs a submit key, and must have been admitted. Run ledgerctl doctor"
        raise ConfigError("this node does not record calls", where=str(node.home), hint=hint)
    watches = agent.get("watch_states", [])
    questions = agent.get("open_questions", [])
    if as_json:
        counts = {name: agent[name] for name in ("backlog", "dead_letters")}
        print_json({"watches": watches, "open_questions": questions, **counts})
        return
    if watches:
        _print_watches(watches)
    else:
        print_line("no files, databases or ports are watched; add one with ledgerctl connect")
    print_line(f"\nPlatforms can post their CDRs to {node.api_url}/v1/ingest/PLATFORM")
    print_line(f"{format_count(agent['backlog'], 'CDR')} on the way to the chain.")
    if agent["dead_letters"]:
        print_line(f"{format_count(agent['dead_letters'], 'dead letter')}. See: ledgerctl dead list")
    for each in msgspec.convert(questions, list[OpenQuestion]):
        question = QUESTIONS[each.question]
        print_line(f"\nWaiting for your answer: {format_count(each.cdrs, 'CDR')}, because {question.doubt}.")
        print_line(f"{question.describe_commands(each.platform)}.")


@sources_app.command("list")
def list_sources(home: Home = None, as_json: Json = False) -> None:
    """List the sources, their files, and the calls that may be missing.

    Example: ledgerctl sources list
    """
    if (node := open_plain_node(home)) is not None:
        _list_node_sources(node, as_json=as_json)
        return
    listed = connect(home).get("/v1/sources")
    if as_json:
        print_json(listed)
        return
    sources = [
        {"source": each["name"], **_counts_of(each), "last_read": format_time(each["read_ms"])}
        for each in listed["sources"]
    ]
    print_rows(sources, empty="no calls have arrived yet")
    print_line("")
    files = [
        {"id": each["id"], "file": each["name"], "source": each["source"], "state": each["state"], **_counts_of(each)}
        for each in listed["files"]
    ]
    print_rows(files, empty="no files have been imported yet")
    if watches := listed.get("watches"):
        print_line("")
        _print_watches(watches)
    for source in listed["sources"]:
        for note in source["notes"]:
            print_line(f"{source['name']}: {note}")
    for file in (each for each in listed["files"] if each["problem"]):
        print_line(f"{file['name'] or file['id']}: {file['problem']}")
    for question in listed["questions"]:
        worth = ", worth about {amount} {currency}".format(**question["worth"]) if question["worth"] else ""
        print_line("")
        label = "Question" if question.get("stops_closing", True) else "Notice"
        size = f" (about {format_count(question['size']['calls'], 'call')}{worth})"
        print_line(f"{label} {question['id']}{size if question.get('is_size_known', True) else ''}:")
        print_line(question["text"])
        if question["can_confirm"]:
            print_line(f"If {question['finding']}, run: ledgerctl sources confirm {question['id']}")
        if question["kind"] == "source_gap" and question["can_confirm_permanently"]:
            print_line("If this downtime recurs daily, add --always to cover all of them.")


@sources_app.command()
def confirm(
    question_id: Annotated[str, typer.Argument(metavar="ID", help="The question's ID.")],
    is_retired: Annotated[bool, typer.Option("--retired", help="The source is no longer used.")] = False,
    is_permanent: Annotated[
        bool,
        typer.Option("--always", help="Also accept later downtime at that time of day, or the switch's later charges."),
    ] = False,
    home: Home = None,
) -> None:
    """Confirm that no calls are missing, wrong or repeated, so that a question no longer stops any closing.

    Example: ledgerctl sources confirm 5c1f09ab
    """
    path = f"/v1/sources/questions/{quote(question_id, safe='')}/confirmation"
    decision = {"is_retired": is_retired} | ({"is_permanent": True} if is_permanent else {})
    question = connect(home).post(path, msgspec.json.encode(decision))
    print_line(f"Confirmed that {'the source is no longer used' if is_retired else question['finding']}.")


sources_app.command("answer")(answer_question)


@sources_app.command("import")
def import_file(
    file: Annotated[Path, typer.Argument(help="A CDR file or a call export.")],
    timezone: Annotated[str, typer.Option(help="The time zone of its times, e.g. Europe/London.")] = "",
    choices: Annotated[
        str, typer.Option(metavar="JSON", help='Further settings as in the API, e.g. {"country": "GB"}.')
    ] = "{}",
    customer: Annotated[str, typer.Option(help="Who sent all its calls, if the file names no trunks.")] = "",
    supplier: Annotated[str, typer.Option(help="Who received all its calls, if the file names no trunks.")] = "",
    home: Home = None,
) -> None:
    """Import a file of your own calls. The service completes the import even if this command is interrupted.

    Example: ledgerctl sources import calls.csv --timezone Europe/London
    """
    if customer and supplier:
        raise ConfigError("--customer and --supplier cannot be combined", hint="Pass only one of them")
    partner = customer or supplier or None
    direction = "incoming" if customer else "outgoing"
    try:
        settings = msgspec.json.decode(choices, type=dict[str, Any]) | ({"timezone": timezone} if timezone else {})
        content = file.read_bytes()
    except msgspec.DecodeError:
        raise ConfigError("invalid settings", where="--choices", expected="a JSON object", actual=choices) from None
    except OSError as error:
        raise ConfigError(f"cannot read the file: {error.strerror}", where=str(file)) from None
    client = connect(home)
    query = urlencode({"name": file.name})
    earlier_files = client.get("/v1/sources")["files"]
    upload = (
        "/v1/uploads/" + client.post(f"/v1/uploads?{query}", content, content_type="application/octet-stream")["id"]
    )
    client.post(
        f"{upload}/import", msgspec.json.encode({"choices": settings, "partner": partner, "direction": direction})
    )
    while (state := client.get(upload))["progress"] is not None:
        time.sleep(POLL_S)
    report = state["result"]
    if state["error"] or not report["is_imported"]:
        problem = state["error"] or report["refusal"]
        zone_option = [] if settings.get("timezone") else ["--timezone"]
        partner_options = [] if partner else ["--customer", "--supplier"]
        hint = f"{problem or 'It has no calls.'} Pass {_offer_options(zone_option)}"
        for question in () if problem else report["questions"]:
            _print_question(question, settings)
            hint = f"Answer with {_offer_options(zone_option + partner_options)}"
        raise ConfigError("the file was not imported", where=str(file), hint=hint)
    _print_outcome(file.name, report, _read_new_rows(home, report, earlier_files))
    for note in report["source"]["notes"]:
        print_line(note)
    if report["comparison"] and report["comparison"]["unpriced"]:
        print_line("The switch's own charges were not compared for calls that have no trunk or rate yet.")
        print_line("They will be compared when these calls are priced.")
    if report["excluded"]:
        rows = format_count(report["excluded"], "row")
        print_line(f"Skipped {rows}: excluded by the filter, not a call, internal, or to a name or a short number.")
    if report["doubts"]:
        print_line("Some calls are in doubt, unless you have confirmed this source. See: ledgerctl sources list")


def _offer_options(omitted_options: list[str]) -> str:
    """Return the ways to change how a file is read, beginning with the options that the user has not given."""
    options = f"{', '.join(omitted_options)} or --choices" if omitted_options else "--choices"
    return f"{options}, or use the Import page"


def _read_new_rows(home: Path | None, report: dict[str, Any], earlier_files: list[dict[str, Any]]) -> Counter[str]:
    """Return what became of the rows of an import. Those of an earlier import of the file do not count."""

    def rows_in(files: list[dict[str, Any]]) -> Counter[str]:
        return Counter(next((each["rows"] for each in files if each["id"] == report["file_id"]), {}))

    for _ in range(OUTCOME_POLLS):
        rows = rows_in(connect(home).get("/v1/sources")["files"]) - rows_in(earlier_files)
        # Calls are also held for a moment while a new trunk takes effect.
        is_settled = not rows["held"] or "" in report["by_partner"]
        if is_settled and rows["read"] - rows["skipped"] >= report["calls"] - report["reread"]:
            break
        time.sleep(POLL_S)
    return rows


def _print_outcome(name: str, report: dict[str, Any], rows: Counter[str]) -> None:
    known = min(report["reread"] + rows["repeated"], report["calls"])
    unreadable = sum(report["unreadable"].values())
    if known and known == report["calls"]:
        print_line(
            f"No new calls in {name} ({report['file_id']}): the service already has its {format_count(known, 'call')}."
        )
    else:
        print_line(f"Imported {name} as {report['file_id']}: {format_count(report['calls'] - known, 'call')}.")
        if known:
            print_line(f"The service already had the other {format_count(known, 'call')}.")
    remarks = (
        ("Skipped, because an earlier import read them with other settings", report["reread"], "sources list"),
        ("Held until their trunk, partner or rates are set up", rows["held"], "trunks propose"),
        ("Rejected, or held as possible duplicates", rows["rejected"] - unreadable, "dead list"),
        ("Unreadable, too old or too recent", unreadable + report["too_old"] + report["too_new"], "sources list"),
    )
    for text, count, command in remarks:
        if count > 0:
            print_line(f"{text}: {format_count(count, 'row')}. See: ledgerctl {command}")


@sources_app.command()
def undo(
    file_id: Annotated[str, typer.Argument(metavar="ID", help="The file's ID.")],
    reason: Annotated[str, typer.Option(help="Why the import is undone.")],
    home: Home = None,
) -> None:
    """Withdraw the calls of an import, so that its file can be imported again with other settings.

    Example: ledgerctl sources undo 3fa91c07d2b4 --reason "Read in the wrong time zone"
    """
    file = post(home, f"/v1/sources/files/{quote(file_id, safe='')}/undo", reason=reason)
    while True:
        listed = connect(home).get(f"/v1/sources?from_ms={file['from_ms']}")
        file = next((each for each in listed["files"] if each["id"] == file["id"]), file)
        if file["state"] != "undoing" or file["problem"]:
            break
        time.sleep(POLL_S)
    if file["state"] != "undone":
        what = "the undo is delayed, and continues by itself" if file["state"] == "undoing" else "nothing was undone"
        raise ConfigError(what, where=file_id, hint=file["problem"].removesuffix("."))
    print_line(f"Undid the import of {file['name'] or file_id}: withdrew {format_count(file['withdrawn'], 'record')}.")
    if file["unfound"]:
        print_line(f"{format_count(file['unfound'], 'record')} of answered calls could not be found in any account.")
    for question in (each for each in listed["questions"] if each["kind"] == "dropped_copies"):
        print_line(question["text"])


def _print_question(question: dict[str, Any], settings: dict[str, Any]) -> None:
    """Print an assumption about a file, and the option that gives each answer."""
    print_line(question["text"])
    for answer in question["answers"]:
        choices = msgspec.json.encode(settings | answer["choices"]).decode()
        print_line(f"  {answer['label']}: --choices {shlex.quote(choices)}")
