"""``ledgerctl export``: writes final records to files."""

import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext
from hashlib import sha256
from pathlib import Path
from typing import Annotated, Any

import typer

from ledger.errors import ConfigError
from ledgerd.audit.archive.uploads import create_folder, upload
from ledgerd.base.runtime.count_format import format_count
from ledgerd.cli.common.export_files import FORMATS, ExportFolder, ExportPart, convert_disk_errors
from ledgerd.cli.common.export_private import fetch_own_fields, with_private_fields
from ledgerd.cli.common.options import NodeAccessOptions, expand_option_classes, warn_unused_options
from ledgerd.cli.common.output import warn_if_incomplete
from ledgerd.cli.ctl.records import Filters
from ledgerd.remote import Client


@expand_option_classes
def export(
    target: Annotated[
        str,
        typer.Argument(help="A .parquet, .csv or .jsonl file, a directory (one file per day), or an s3:// URL."),
    ],
    filters: Filters,
    form: Annotated[
        str,
        typer.Option(
            "--format",
            metavar="FORMAT",
            help="Format of the files in a directory: parquet, csv or jsonl. [default: parquet]",
        ),
    ] = "",
    force: Annotated[
        bool, typer.Option("--force", help="Replace existing files, and an unfinished export with other filters.")
    ] = False,
    private: Annotated[
        bool,
        typer.Option(
            "--private",
            help="Add the numbers, Call-IDs and gateways of your own calls. Requires the private role.",
        ),
    ] = False,
    *,
    at: NodeAccessOptions,
) -> None:
    """Export final records to a file, one row per record.

    Example: ledgerctl export calls.parquet --from 2026-11-01 --sip 4xx

    If the export is interrupted, run the same command again. It resumes from TARGET.part, up to the newest block.
    """
    query = filters.query()
    place = _parse_target(target, form, is_private=private)
    place.check(force=force)
    # The environment's token may be for another node, so a public export uses it only at the environment's address.
    client = (
        at.client() if private or at.token_file or at.token != os.environ.get("LEDGERCTL_TOKEN") else Client(at.url)
    )
    # Asked first, so that a token without the role fails before the long part.
    member_id = fetch_own_fields(client, []).member_id if private else ""
    work = ExportFolder(place.work, {"url": client.url, "query": query}, force=force)
    is_done = False
    try:
        covered = client.get("/v1/records?limit=1")
        work.from_height = covered.get("from_height", 1)
        with _progress_bar() as show:
            parts = work.fetch(client, query, show)
        with with_private_fields(work, parts, client, member_id) if private else nullcontext(parts) as written:
            records = place.write_records(work, written, force=force)
        is_done = True
    except _AlreadyExists:
        # Repeating the command would be refused again, so there is nothing to resume.
        is_done = True
        raise
    except KeyboardInterrupt:
        typer.echo(f"\nstopped; progress is saved in {place.work}. Repeat the command to resume", err=True)
        raise typer.Exit(130) from None
    finally:
        work.close(is_done=is_done)
    typer.echo(f"{target}: {format_count(records)}, up to block {parts[-1].height:,}", err=True)
    if kept := place.earlier_files:
        typer.echo(f"kept from an earlier export: {format_count(len(kept), 'file')}, such as {kept[0]}", err=True)
    warn_if_incomplete(covered)


class _AlreadyExists(ConfigError):
    """The target has a file for one of the days."""


class _LocalTarget:
    """A local file or folder to which records are exported.

    Attributes:
        work: the folder for temporary files.
        earlier_files: the names of a local folder's files for other days, which the export has left as they are.
    """

    def __init__(self, target: str, form: str) -> None:
        path = Path(target)
        self._kind = "" if target.endswith("/") or path.is_dir() else _parse_ending(path.name)
        self._is_folder = not self._kind
        if self._kind and form not in {"", self._kind}:
            warn_unused_options(f"the file extension already selects {self._kind}", {"--format": form})
        self._kind = self._kind or form or "parquet"
        self._path = path
        self.earlier_files: list[str] = []
        self.work = path.absolute().with_name(f"{path.absolute().name}.part")

    def check(self, *, force: bool) -> None:
        """Raise ConfigError if the target cannot be written. Called before any records are fetched."""
        if not self._path.absolute().parent.is_dir():
            raise ConfigError("no such directory", where=str(self._path.absolute().parent))
        if self._is_folder and self._path.exists() and not self._path.is_dir():
            raise ConfigError("not a directory", where=str(self._path))
        if not self._is_folder and self._path.exists() and not force:
            raise ConfigError("already exists", where=str(self._path), hint="Choose another name, or use --force")

    def write_records(self, work: ExportFolder, parts: list[ExportPart], *, force: bool) -> int:
        """Write the records to this target; return how many. Raises ConfigError."""
        made, records = write_export_files(work, parts, self._kind, self._path.name, by_day=self._is_folder)
        places = {path: self._path / path.name if self._is_folder else self._path for path in made}
        self._store_files(places, force=force)
        return records

    def _store_files(self, targets: dict[Path, Path], *, force: bool) -> None:
        there = [path for path in targets.values() if path.exists()]
        if there and not force:
            raise _AlreadyExists(
                "already exists", where=str(there[0]), hint="Choose another destination, or use --force"
            )
        with convert_disk_errors(self._path):
            if self._is_folder:
                self._path.mkdir(exist_ok=True)
            for made, path in targets.items():
                made.replace(path)
            if self._is_folder:
                days = set(self._path.glob(f"????-??-??.{self._kind}"))
                self.earlier_files = sorted(path.name for path in days.difference(targets.values()))


class _RemoteTarget(_LocalTarget):
    """A remote store to which records are exported."""

    def __init__(self, target: str, form: str) -> None:
        self._target = target
        try:
            import fsspec
        except ImportError:
            hint = "Run pip install fsspec, and install the package for your store: s3fs, gcsfs or adlfs"
            raise ConfigError("object stores require fsspec", where=target, hint=hint) from None
        with _convert_store_errors(target):
            self._store, at = fsspec.core.url_to_fs(target)
        # Only the name and format are used from this: the target is not on this machine.
        super().__init__(at, form)
        self._at = at.rstrip("/")
        # Targets in different buckets or directories may have the same last name.
        self.work = Path.cwd() / f"{self._path.name}.{sha256(target.rstrip('/').encode()).hexdigest()[:8]}.part"

    def check(self, *, force: bool) -> None:
        """Raise ConfigError if the target cannot be written. Called before any records are fetched."""
        with _convert_store_errors(self._target):
            is_there = not self._is_folder and self._store.exists(self._at)
        if is_there and not force:
            raise ConfigError("already exists", where=self._target, hint="Choose another name, or use --force")

    def _store_files(self, targets: dict[Path, Path], *, force: bool) -> None:
        names = {path: f"{self._at}/{path.name}" if self._is_folder else self._at for path in targets}
        with _convert_store_errors(self._target):
            there = [name for name in names.values() if self._store.exists(name)]
        if there and not force:
            raise _AlreadyExists("already exists", where=there[0], hint="Choose another destination, or use --force")
        with _convert_store_errors(self._target):
            if self._is_folder:
                create_folder(self._store, self._at)
            for path, name in names.items():
                upload(self._store, path, name)


def write_export_files(
    work: ExportFolder, parts: list[ExportPart], kind: str, name: str, *, by_day: bool
) -> tuple[list[Path], int]:
    """Write the files of an export to its work folder; return them, and the number of records."""
    folder = work.output
    folder.mkdir(exist_ok=True)
    if not by_day:
        return [folder / name], work.write_file(parts, kind, folder / name)
    made = {folder / f"{day}.{kind}": day for day in work.list_days(parts)}
    return list(made), sum(work.write_file(parts, kind, path, day=day) for path, day in made.items())


def _parse_target(target: str, form: str, *, is_private: bool) -> _LocalTarget:
    if target == "-":
        hint = (
            "To write to a pipe, use curl http://127.0.0.1:8080/v1/records/calls.csv (or calls.jsonl) with "
            "the same filters"
        )
        raise ConfigError(
            "an export must be written to a file", where="TARGET", expected="e.g. calls.csv", actual=target, hint=hint
        )
    if form and form not in FORMATS:
        raise ConfigError("unknown format", where="--format", expected=" | ".join(FORMATS), actual=form)
    scheme, is_address, path = target.partition("://")
    if not is_address:
        return _LocalTarget(target, form)
    # A local address needs no object store, whose unfinished file would have the same name as the work folder.
    if scheme in {"file", "local"}:
        return _LocalTarget(path, form)
    if is_private:
        hint = "An object store has no file mode to protect them. Export to a local file"
        raise ConfigError("private fields cannot be written to an object store", where="--private", hint=hint)
    return _RemoteTarget(target, form)


def _parse_ending(name: str) -> str:
    """Return the format by a file's ending; empty for a folder. Raises ConfigError for an unknown ending."""
    ending = Path(name).suffix.removeprefix(".").lower()
    if ending and ending not in FORMATS:
        expected = (
            "a name that ends in "
            + ", ".join(f".{known}" for known in FORMATS)
            + ", or a directory name without an extension"
        )
        raise ConfigError("unsupported file extension", where="TARGET", expected=expected, actual=name)
    return ending


@contextmanager
def _convert_store_errors(target: str) -> Iterator[None]:
    """Raise errors of an object store as ConfigError while the context is open."""
    try:
        yield
    except ImportError as error:
        raise ConfigError(
            "this type of object store requires an additional package", where=target, hint=str(error)
        ) from None
    except Exception as error:  # noqa: BLE001 - each kind of store has errors of its own
        reason = str(error).partition("\n")[0] or type(error).__name__
        hint = "Check the address and permissions, then repeat the command to resume"
        raise ConfigError(f"object store error: {reason}", where=target, hint=hint) from None


@contextmanager
def _progress_bar() -> Iterator[Callable[[ExportPart], Any]]:
    """Show a progress bar on a terminal; yield the function that updates it."""
    from rich.console import Console
    from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeRemainingColumn

    console = Console(stderr=True)
    columns = (TextColumn("records"), BarColumn(), MofNCompleteColumn(), TimeRemainingColumn())
    with Progress(*columns, console=console, disable=not console.is_terminal, transient=True) as progress:
        task = progress.add_task("records", total=None)
        yield lambda part: progress.update(task, completed=part.records, total=part.all_records)
