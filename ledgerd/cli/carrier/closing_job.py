"""Starts the closing of all partners in the service, and shows its progress on standard error.

Source: docs/settle/closing.md.
"""

import time
from datetime import date
from pathlib import Path
from typing import Any, Final

import typer

from ledger.errors import LedgerError
from ledgerd.cli.common.books_client import connect, post

PATH: Final = "/v1/books/closing-job"
POLL_INTERVAL_S: Final = 0.5
PROGRESS_INTERVAL_S: Final = 2.0
_RERUN: Final = "Run the command again to close the remaining periods"


def run_closing(home: Path | None, last_day: date) -> Any:
    """Close the periods up to a day, and return the report. Raises LedgerError."""
    client = connect(home)
    job = post(home, PATH, last_day=last_day)
    shown = ""
    shown_s = time.monotonic()
    while job["state"] == "running":
        progress = f"{job['partners_done']} of {len(job['partners'])} accounts done"
        if job.get("is_awaiting_rates"):
            progress = "waiting until a backdated rate deck has been applied"
        if progress != shown and time.monotonic() >= shown_s + PROGRESS_INTERVAL_S:
            shown = progress
            shown_s = time.monotonic()
            typer.echo(f"Closing: {progress}", err=True)
        time.sleep(POLL_INTERVAL_S)
        latest = client.get(PATH)["job"]
        if latest is None or latest["id"] != job["id"]:
            raise LedgerError("the service has restarted, or another closing has begun", hint=_RERUN)
        job = latest
    if job["state"] == "failed":
        raise LedgerError(f"the closing failed: {job['error']}", hint=_RERUN)
    return job["report"]
