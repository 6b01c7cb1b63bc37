"""``ledger-agent dead``: shows CDRs that could not be recorded (dead letters), and retries or deletes them.

Source: docs/connect/agent.md, "Dead letters".
"""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Annotated

import msgspec
import typer

from ledger.errors import ConfigError
from ledgerd.agent.dead_letters.queue import DeadLetterQueue, QueueEvent, corrected_document_event, letter_to_json
from ledgerd.agent.intake.intake import find_fault
from ledgerd.cdr.platforms.base import DocumentKind
from ledgerd.cdr.platforms.mapping.adapter import decode_document
from ledgerd.cdr.platforms.registry import Adapters
from ledgerd.cdr.platforms.row_documents import read_row
from ledgerd.cli.common.command_groups import command_group
from ledgerd.cli.common.file_owner import keep_owner
from ledgerd.cli.common.options import Json
from ledgerd.cli.common.output import escape_unprintable, print_line, read_file
from ledgerd.runtime.clock import format_time, now_ms

dead_app = command_group("Inspect, correct, retry or drop undeliverable CDRs.")
SpoolOption = Annotated[Path, typer.Option("--spool", envvar="LEDGER_AGENT_SPOOL", help="The agent's spool directory.")]
Ids = Annotated[list[str] | None, typer.Argument(help="Dead letter IDs, as shown by dead list.")]
All = Annotated[bool, typer.Option("--all", help="Select all dead letters.")]
DOCUMENT_BYTES_MAX = 1024 * 1024


@dead_app.command("list")
def list_dead_letters(spool: SpoolOption, as_json: Json = False) -> None:
    """List undeliverable CDRs, oldest first, with ID, time, stage and reason."""
    letters = _open_queue(spool)
    for letter in letters:
        if as_json:
            print_line(msgspec.json.encode(letter_to_json(letter)).decode())
        else:
            mark = "  (queued for retry)" if letters.is_retry_wanted(letter.id) else ""
            when, reason = format_time(letter.time_ms), escape_unprintable(letter.reason)
            print_line(f"{letter.id}  {when}  {letter.stage:8}  {reason}{mark}")
    if not as_json and not len(letters):
        print_line("no dead letters")


@dead_app.command()
def show(
    id_: Annotated[str, typer.Argument(metavar="ID", help="Dead letter ID, as shown by dead list.")],
    spool: SpoolOption,
    document: Annotated[
        bool, typer.Option("--document", help="Print only the original CDR, e.g. to correct it.")
    ] = False,
) -> None:
    """Show an undeliverable CDR and the reason it failed."""
    letter = _open_queue(spool).get(id_)
    data = letter.data if document else msgspec.json.format(msgspec.json.encode(letter_to_json(letter)), indent=2)
    sys.stdout.buffer.write(data + b"\n")
    sys.stdout.flush()


@dead_app.command()
def retry(
    spool: SpoolOption,
    ids: Ids = None,
    is_all: All = False,
    document: Annotated[str, typer.Option("--record", help="File with the corrected CDR; - for standard input.")] = "",
) -> None:
    """Retry delivering CDRs. A running agent retries within seconds; a stopped agent retries when it next starts."""
    letters = _open_queue(spool)
    chosen = _select_ids(letters, ids, is_all=is_all)
    wanted = [QueueEvent("retry", id_, now_ms()) for id_ in chosen]
    if document:
        if len(chosen) != 1:
            raise ConfigError(
                "a corrected CDR can replace only one dead letter",
                where="--record",
                expected="one ID",
                actual=len(chosen),
            )
        data = read_file(document, bytes_max=DOCUMENT_BYTES_MAX).strip()
        _check_corrected_cdr(letters.get(chosen[0]).kind, data)
        wanted = [corrected_document_event(chosen[0], data, time_ms=now_ms())]
    with keep_owner(spool):
        letters.add(wanted)
    print_line(f"{len(chosen)} queued for retry")


def _check_corrected_cdr(kind: int, data: bytes) -> None:
    """Raise EncodingError for a corrected CDR that no agent can read.

    Only the syntax is checked. The agent checks the columns, which depend on its mapping and options.
    """
    if kind == DocumentKind.MAPPED:
        decode_document(data)
    elif kind == DocumentKind.ASTERISK_CSV:
        read_row(data)
    else:
        adapter = Adapters().by_kind.get(kind)
        fault = find_fault(adapter, data) if adapter is not None else None
        if fault is not None:
            raise fault


@dead_app.command()
def drop(spool: SpoolOption, ids: Ids = None, is_all: All = False) -> None:
    """Drop CDRs permanently, so that they are never recorded."""
    letters = _open_queue(spool)
    chosen = _select_ids(letters, ids, is_all=is_all)
    with keep_owner(spool):
        letters.add([QueueEvent("dropped", id_, now_ms()) for id_ in chosen])
    print_line(f"{len(chosen)} dropped")


def _open_queue(spool: Path) -> DeadLetterQueue:
    if not (spool / "FORMAT").exists():
        raise ConfigError("spool not found", where=f"--spool {spool}", expected="an agent's spool directory")
    return DeadLetterQueue(spool)


def _select_ids(letters: DeadLetterQueue, ids: list[str] | None, *, is_all: bool) -> list[str]:
    """Return the given ids, or those of all dead letters. Raises ConfigError if one of them does not exist."""
    if is_all == bool(ids):
        raise ConfigError(
            "specify either dead letter IDs or --all", where="ID", hint="To see the IDs, run ledger-agent dead list"
        )
    chosen = list(dict.fromkeys(ids)) if ids else [letter.id for letter in letters]
    for id_ in chosen:
        letters.get(id_)
    return chosen
