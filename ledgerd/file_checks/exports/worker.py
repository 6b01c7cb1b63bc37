"""Reads a watched export in a process of its own, so that no file can stop the agent or hold on to its memory."""

import shutil
import socket
import sys
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import closing
from itertools import islice
from pathlib import Path
from typing import Final

import msgspec

from ledger.errors import ConfigError, EncodingError, FieldError
from ledger.texts import Command, Text
from ledgerd.base.runtime.process_channel import Channel, ChildProcess
from ledgerd.cdr.files.document_reader import PIECE_DOCUMENTS, DocumentChunk, Read
from ledgerd.cdr.files.file_summary import FileSummary
from ledgerd.cdr.platforms.base import FoundDocument
from ledgerd.cdr.platforms.mapping.adapter import export_adapter
from ledgerd.file_checks.calls.call_file import NO_CALLS
from ledgerd.file_checks.exports.export_file import ExportFile, ExportRow
from ledgerd.file_checks.exports.questions import open_questions
from ledgerd.file_checks.exports.stated_columns import CHECKED_ROWS_MAX, sampler_for
from ledgerd.file_checks.verdict.choices import Choices
from ledgerd.file_checks.verdict.profiles import read_profile

MEMORY_MIB: Final = 500
COPY_BYTES: Final = 1 << 20
_HINT: Final = Text(
    "Run ",
    Command("ledgerctl connect"),
    " again to see the details and update the profile",
    otherwise="Ask your operator to connect this source again",
)


_Reply = list[ExportRow] | FileSummary | str


class _Job(msgspec.Struct):
    path: str
    source: str
    choices: Choices


def read_export(profile: Path, source: str, read: Read) -> Iterator[DocumentChunk]:
    """Yield the documents of the export that ``read`` returns. source: the name of its watch.

    Raises:
        EncodingError: the file cannot be read, or only by a guess.
        ConfigError: the profile is invalid.
    """
    choices = msgspec.structs.replace(read_profile(profile).choices, memory_mib=MEMORY_MIB)
    with tempfile.TemporaryDirectory(prefix="ledgerd-export-") as folder:
        path = Path(folder, "export")
        with path.open("wb") as copy:
            copy.writelines(iter(lambda: read(COPY_BYTES), b""))
        if not path.stat().st_size:
            return
        with closing(ChildProcess(__name__)) as process:
            process.send(msgspec.json.encode(_Job(str(path), source, choices)))
            while isinstance(reply := _receive(process), list):
                yield DocumentChunk(to_documents(reply), [], b"")
            yield DocumentChunk([], [], b"", summary=reply)


def to_documents(rows: Sequence[ExportRow]) -> list[FoundDocument]:
    """Return rows as the agent stores them."""
    adapter = export_adapter()
    documents = []
    for row in rows:
        raw = bytes(row.document)
        call = row.call
        if call is not None:
            call.raw = raw.decode()
        fault = FieldError(row.fault, where=f"row {row.number}") if row.fault else None
        documents.append(FoundDocument(adapter.document_of(raw), fault, source=call))
    return documents


def _receive(process: Channel) -> list[ExportRow] | FileSummary:
    try:
        reply: _Reply = msgspec.json.decode(process.receive(), type=_Reply)
    except EOFError, ConnectionError:
        reply = "the reader stopped unexpectedly, possibly for lack of memory"
    if isinstance(reply, str):
        raise EncodingError(reply, where="file", hint=_HINT)
    return reply


def _replies(job: _Job) -> Iterator[_Reply]:
    """Yield batches of rows and then the summary, or a refusal. That is logged, so it quotes nothing from the file."""
    try:
        with ExportFile(Path(job.path), job.choices) as export:
            if subjects := dict.fromkeys(guess.subject for guess in open_questions(Path(job.path), export)):
                yield f"the file is ambiguous (check: {', '.join(subjects)})"
                return
            summary = FileSummary(export=export.number, skipped=export.count_skipped(), doubts=export.doubts())
            summary.is_talk_time_assumed = bool(export.assumed_talk_time)
            summary.calls = export.sides["ours"].rows
            summary.numbers = export.record_numbers()
            sampler = sampler_for(export.file, export.sides["ours"].rows, CHECKED_ROWS_MAX)
            rows = export.rows(job.source)
            while batch := list(islice(rows, PIECE_DOCUMENTS)):
                for row in batch:
                    if sampler is not None and row.call is not None:
                        sampler.add(msgspec.structs.replace(row.call, raw=bytes(row.document).decode()))
                summary.unreadable += sum(bool(row.fault) for row in batch)
                yield batch
            summary.stated = sampler.sample if sampler else None
            yield summary
    except ConfigError as error:
        yield FileSummary() if error.what == NO_CALLS else error.what


def main() -> None:
    """Run the agent's job, and delete the files if the agent is gone."""
    channel = Channel(socket.socket(fileno=sys.stdin.fileno()))
    job = msgspec.json.decode(channel.receive(), type=_Job)
    tempfile.tempdir = folder = str(Path(job.path).parent)
    try:
        for reply in _replies(job):
            channel.send(msgspec.json.encode(reply))
        channel.receive()
    except EOFError, ConnectionError:
        shutil.rmtree(folder, ignore_errors=True)


if __name__ == "__main__":
    main()
