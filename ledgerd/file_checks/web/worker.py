"""The process that runs one page's checks, and keeps the latest one open for its calls and its dispute package."""

import os
import shutil
import socket
import sys
import tempfile
from contextlib import ExitStack, suppress
from pathlib import Path

import msgspec

from ledger.errors import ConfigError, LedgerError
from ledgerd.base.runtime.logs import format_traceback
from ledgerd.base.runtime.process_channel import Channel
from ledgerd.file_checks.verdict.progress import listen_to_progress, report_progress
from ledgerd.file_checks.web.call_list import list_calls
from ledgerd.file_checks.web.checked_files import CheckedFiles, check_files
from ledgerd.file_checks.web.column_lists import column_lists, unread_column_lists
from ledgerd.file_checks.web.dispute_package import write_package
from ledgerd.file_checks.web.findings import describe_findings
from ledgerd.file_checks.web.messages import ListCalls, Outcome, Reply, Request, RunCheck
from ledgerd.file_checks.web.open_checks import FILES_DIRECTORY, PACKAGE_FILE
from ledgerd.file_checks.web.wording import controls_to_highlight, page_error


class Worker:
    """Answers the requests about the files in the current directory."""

    def __init__(self, package: Path) -> None:
        """package: where to write the dispute package."""
        self._package = package
        self._open = ExitStack()
        self._checked: CheckedFiles | None = None

    def answer(self, request: Request) -> object:
        """Return the result of a request. Raises LedgerError."""
        if isinstance(request, RunCheck):
            return self._run(request)
        if self._checked is None:
            raise ConfigError("the files have not been checked yet")
        if isinstance(request, ListCalls):
            return list_calls(self._checked, request.line, request.offset)
        write_package(self._checked, request, self._package)
        return None

    def _run(self, request: RunCheck) -> Outcome:
        self.close()
        # Bare names, so that no message shows a directory of the server.
        files = {role: list(map(Path, names)) for role, names in request.files.items()}
        try:
            checked = self._open.enter_context(check_files(files, request.choices))
        except LedgerError as error:
            return Outcome(
                refusal=page_error(error), settings=controls_to_highlight(error), files=unread_column_lists(files)
            )
        report_progress("Preparing the results")
        outcome = Outcome(findings=describe_findings(checked), files=column_lists(checked.readings))
        self._checked = checked
        return outcome

    def close(self) -> None:
        """Close the latest check."""
        self._checked = None
        self._open.close()


def _reply(worker: Worker, request: Request) -> Reply:
    try:
        return Reply(result=msgspec.Raw(msgspec.json.encode(worker.answer(request))))
    except LedgerError as error:
        return Reply(refusal=page_error(error))
    except Exception as error:  # noqa: BLE001 - the page has to be told, whatever failed
        # The traceback is without the error's words, which may quote the files.
        sys.stderr.write(f"a check failed: {format_traceback(error)}\n")
        return Reply(refusal="The check failed because of an internal error. See the server log for details.")


def main() -> None:
    """Answer the server's requests. If the server is gone, even by a crash, delete the files."""
    channel = Channel(socket.socket(fileno=sys.stdin.fileno()))
    directory = Path(os.fsdecode(bytes(channel.receive())))
    try:
        os.chdir(directory / FILES_DIRECTORY)
        # Converted copies and spilled tables are then deleted with the files, even if this process is killed.
        tempfile.tempdir = str(directory)
        worker = Worker(directory / PACKAGE_FILE)
        steps = listen_to_progress(lambda step: channel.send(msgspec.json.encode(Reply(step=step))))
        with suppress(EOFError, ConnectionError), steps:
            while True:
                request = msgspec.json.decode(channel.receive(), type=Request)
                channel.send(msgspec.json.encode(_reply(worker, request)))
    finally:
        shutil.rmtree(directory, ignore_errors=True)


if __name__ == "__main__":
    main()
