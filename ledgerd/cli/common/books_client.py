"""Requests to the books of a carrier's running service."""

from collections.abc import Iterable, Sequence
from datetime import date
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlencode

import msgspec
import typer

from ledger.errors import ConfigError
from ledgerd.base.runtime.process.user_name import user_name
from ledgerd.carrier.installation.directory import Carrier
from ledgerd.cli.common.day_names import resolve_days
from ledgerd.cli.common.output import escape_unprintable, print_line, write_new_file
from ledgerd.rating.periods import parse_period
from ledgerd.remote import Client

TIMEOUT_S: Final = 600.0
FILE_BYTES_MAX: Final = 1 << 28


def connect(home: Path | None) -> Client:
    """Return a client with the carrier's admin token."""
    carrier = Carrier.open(home)
    return Client(carrier.api_url, carrier.read_admin_token(), timeout_s=TIMEOUT_S)


def post(home: Path | None, path: str, **fields: Any) -> Any:
    """Change the books in the user's name."""
    return connect(home).post(path, msgspec.json.encode({**fields, "person": user_name()}))


def parse_day(text: str, option: str) -> date:
    """Return a date. Raises ConfigError."""
    try:
        return date.fromisoformat(text)
    except ValueError:
        raise ConfigError("invalid date", where=option, expected="e.g. 2027-02-20", actual=text) from None


def parse_range(text: str) -> dict[str, date]:
    """Return the ``first_day`` and ``last_day`` of a period, or of a range of any length. Raises ConfigError."""
    ends = [parse_period(part) for part in resolve_days(text).split("..", 1)]
    return {"first_day": ends[0][0], "last_day": ends[-1][1]}


def save_export(home: Path | None, path: str, query: dict[str, Any], out: Path, *, suffixes: Sequence[str]) -> None:
    """Download a new file from the carrier's service. Raises LedgerError."""
    download_export(connect(home), path, query, out, suffixes=suffixes)


def download_export(client: Client, path: str, query: dict[str, Any], out: Path, *, suffixes: Sequence[str]) -> None:
    """Download a new file in the format of its suffix. Raises LedgerError."""
    if out.suffix.lower() not in suffixes:
        raise ConfigError(f"the file name must end in {', '.join(suffixes[:-1])} or {suffixes[-1]}", where=str(out))
    if out.exists():
        raise ConfigError("the file already exists", where=str(out), hint="Choose another name")
    address = f"{path}?{urlencode(query | {'format': out.suffix[1:].lower()})}"
    body = client.get_bytes(address, bytes_max=FILE_BYTES_MAX)
    write_new_file(str(out), body, force=False, is_private=True)
    print_line(f"Wrote {out}.")


def print_entry(entry: dict[str, Any]) -> None:
    """Print an entry that was made, and whom it favours."""
    verb = "Recorded" if entry["is_new"] else "Already recorded"
    size = entry["amount"].removeprefix("-")
    favoured = "your" if size == entry["amount"] else f"{entry['partner']}'s"
    effect = f"changes by {size} {entry['currency']} in {favoured} favour" if size.strip("0.") else "is unchanged"
    print_line(f"{verb} entry {entry['id']}: {entry['description']}. The balance {effect}.")
    print_warnings(entry)


def print_warnings(response: dict[str, Any]) -> None:
    """Print the warnings about an entry or fee."""
    for warning in filter(None, [response.get("warning"), *response.get("warnings", ())]):
        typer.echo(escape_unprintable(f"Warning: {warning}"), err=True)


def warn_of(problems: Iterable[dict[str, str]]) -> None:
    """Print why the amounts of some chains are missing."""
    for problem in problems:
        typer.echo(escape_unprintable(f"Warning: {problem['chain']}: {problem['text']}"), err=True)
