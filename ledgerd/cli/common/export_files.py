"""Fetches records from a node in parts, and writes them to files.

The parts are stored in a folder next to the target, ``calls.parquet.part``. An interrupted export continues from there
up to the newest block, and leaves no incomplete target.

Source: docs/settle/records.md, "Take records out".
"""

import json
import os
import shutil
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from string.templatelib import Template
from typing import Any, Final
from urllib.parse import urlencode

import msgspec

from ledger.errors import ConfigError
from ledger.storage.durable_files import replace_file
from ledgerd.base.tables.sql import open_duckdb, render_sql
from ledgerd.remote import Client

FORMATS: Final = {"parquet": "FORMAT parquet", "csv": "FORMAT csv, HEADER true", "jsonl": "FORMAT json"}
"""Options of DuckDB's COPY command, by the suffix of the file."""
MEMORY_MIB: Final = 256
PART_BYTES_MAX: Final = 1 << 30
"""Maximum size of a node's response: a single block may have a million records."""
PARTS: Final = "[0-9]*.parquet"
"""Pattern for the names of saved parts. Each name has the heights of the first and the last block."""
FORMULA: Final = ("=", "+", "-", "@")
"""Characters with which a formula begins in a spreadsheet."""
TEXTS: Final = ("carrier", "codec", "grid_zone")
"""Columns with free text, which a spreadsheet might read as a formula."""


@dataclass(frozen=True, slots=True)
class ExportPart:
    """One part of an export: a Parquet file with its metadata."""

    path: Path
    height: int
    to_height: int
    records: int
    all_records: int
    chain_id: str
    private_columns: tuple[str, ...] = ()


class ExportInfo(msgspec.Struct):
    """Metadata of an exported Parquet file, with which ``ledger-verify export`` also finds missing records.

    Attributes:
        query: the filters, as parameters of the API.
        from_height, to_height: the blocks that were searched.
        day: the day of the calls, such as 2026-11-21; empty if the file is not for a single day.
    """

    chain_id: str
    query: dict[str, str]
    from_height: int
    to_height: int
    day: str = ""


INFO_KEY: Final = "ledgerd_export"
"""Name of ``ExportInfo`` in a file's metadata."""


class ExportFolder:
    """The work folder of an export. If the export is interrupted, the next one continues from it.

    Attributes:
        from_height: the first block that the node has.
        output: the directory for files that are not kept for a later run.
    """

    def __init__(self, folder: Path, request: Mapping[str, Any], *, force: bool = False) -> None:
        """Create the folder, or continue with an existing one. Raises ConfigError if it belongs to another export.

        request: the query and the chain. force: delete the parts of another export, and begin again.
        """
        self.folder = folder
        self.output = folder / "whole"
        self.from_height = 1
        self._query: dict[str, str] = request.get("query", {})
        about = folder / "export.json"
        with convert_disk_errors(folder):
            if about.exists() and json.loads(about.read_bytes()) != request:
                if not force and self._has_parts():
                    hint = "Use the same filters to resume it, or --force to start again"
                    raise ConfigError(
                        "an unfinished export to this destination already exists", where=str(folder), hint=hint
                    )
                shutil.rmtree(folder)
            folder.mkdir(exist_ok=True)
            try:
                replace_file(about, json.dumps(request).encode())
            except OSError:
                self._remove_if_empty()
                raise
        # Threads would each hold a group of rows, and the machine may be a node's.
        self.db = open_duckdb(memory_mib=MEMORY_MIB, threads=1, spill_directory=folder / "spill")

    def fetch(
        self, client: Client, query: Mapping[str, str], on_part: Callable[[ExportPart], None]
    ) -> list[ExportPart]:
        """Fetch the parts that are not saved yet, up to the node's newest block; return all. Raises ApiFault."""
        parts = self._saved_parts()
        for part in parts[-1:]:
            on_part(part)
        # The first response of this run says where it ends, however far an earlier run wanted to go.
        to_height: int | None = None
        while to_height is None or parts[-1].height < to_height:
            ask = dict(query) | ({"after": str(parts[-1].height)} if parts else {})
            ask |= {} if to_height is None else {"to_height": str(to_height)}
            body = client.get_bytes(f"/v1/records/export?{urlencode(ask)}", bytes_max=PART_BYTES_MAX)
            beside = self.folder / "part.new"
            with convert_disk_errors(beside):
                beside.write_bytes(body)
                part = self._read_part(beside)
                to_height = part.to_height
                if parts:
                    self._check_continues(parts[-1], part, client.url)
                if not parts or part.height > parts[-1].height:
                    parts.append(self._read_part(beside.replace(self._path_after(parts, part.height))))
            on_part(parts[-1])
        return parts

    def _check_continues(self, saved: ExportPart, part: ExportPart, url: str) -> None:
        hint = f"Delete {self.folder} to start again"
        if part.chain_id != saved.chain_id:
            raise ConfigError("the node is on a different chain from the unfinished export", where=url, hint=hint)
        if part.to_height < saved.height:
            raise ConfigError("the node has fewer blocks than the unfinished export", where=url, hint=hint)

    def _path_after(self, parts: list[ExportPart], height: int) -> Path:
        first_height = parts[-1].height + 1 if parts else self.from_height
        return self.folder / f"{first_height:012d}-{height:012d}.parquet"

    def _saved_parts(self) -> list[ExportPart]:
        """Return the parts that an interrupted run has saved without a gap from the first block; delete all others."""
        import duckdb

        parts: list[ExportPart] = []
        paths = sorted(self.folder.glob(PARTS))
        with suppress(duckdb.Error, KeyError):
            for path in paths:
                part = self._read_part(path)
                if path != self._path_after(parts, part.height):
                    break
                parts.append(part)
        with convert_disk_errors(self.folder):
            for path in paths[len(parts) :]:
                path.unlink()
        return parts

    def _read_part(self, path: Path) -> ExportPart:
        sql = render_sql(t"SELECT decode(key), decode(value) FROM parquet_kv_metadata({path})")
        facts = dict(self.db.execute(sql).fetchall())
        return ExportPart(
            path,
            int(facts["height"]),
            int(facts["to_height"]),
            int(facts["records"]),
            int(facts["all_records"]),
            facts["chain_id"],
        )

    def write_file(self, parts: list[ExportPart], kind: str, path: Path, *, day: str = "") -> int:
        """Write the records of all parts, or of one day, as one file; return how many. Raises ConfigError."""
        source = t"read_parquet([{[part.path for part in parts]}])"
        where = t"WHERE setup_utc >= {day} AND setup_utc < DATE {day} + 1" if day else t""
        ((count,),) = self.db.execute(render_sql(t"SELECT count(*) FROM {source} {where}")).fetchall()
        texts = *TEXTS, *parts[-1].private_columns
        columns = t"* REPLACE ({[formula_escaping_sql(name) for name in texts]})" if kind == "csv" else t"*"
        form = t"{FORMATS[kind]:sql}"
        if kind == "parquet":
            info = ExportInfo(parts[-1].chain_id, self._query, self.from_height, parts[-1].height, day)
            form += t", KV_METADATA {{{INFO_KEY:name}: {msgspec.json.encode(info).decode()}}}"
        with convert_disk_errors(path):
            self.db.execute(render_sql(t"COPY (SELECT {columns} FROM {source} {where}) TO {path} ({form})"))
            if parts[-1].private_columns:
                path.chmod(0o600)
            with path.open("rb") as file:
                os.fsync(file.fileno())
        return int(count)

    def list_days(self, parts: list[ExportPart]) -> list[str]:
        """Return the days (UTC) of the calls."""
        source = t"read_parquet([{[part.path for part in parts]}])"
        query = render_sql(t"SELECT DISTINCT setup_utc::DATE::VARCHAR AS day FROM {source} ORDER BY day")
        return [day for (day,) in self.db.execute(query).fetchall()]

    def close(self, *, is_done: bool) -> None:
        """Close the database; delete the folder if the export is done or has no parts."""
        self.db.close()
        if is_done:
            shutil.rmtree(self.folder, ignore_errors=True)
        self._remove_if_empty()

    def _has_parts(self) -> bool:
        return any(self.folder.glob(PARTS))

    def _remove_if_empty(self) -> None:
        """Delete the folder if it has no parts."""
        if not self._has_parts():
            shutil.rmtree(self.folder, ignore_errors=True)


@contextmanager
def convert_disk_errors(path: Path) -> Iterator[None]:
    """Convert disk errors to a ConfigError that names the file."""
    import duckdb

    hint = "Free some space and repeat the command to resume, or choose another destination"
    try:
        yield
    except OSError as error:
        raise ConfigError(f"cannot be written: {error.strerror}", where=str(path), hint=hint) from None
    except duckdb.IOException as error:
        reason = str(error).partition("\n")[0].removeprefix("IO Error: ")
        raise ConfigError(f"cannot be written: {reason}", where=str(path), hint=hint) from None


def formula_escaping_sql(column: str) -> Template:
    """Return SQL for a column of texts, with a quote before each that a spreadsheet would read as a formula."""
    name = t"{column:name}"
    return t"CASE WHEN left({name}, 1) IN ({FORMULA}) THEN '''' || {name} ELSE {name} END AS {name}"
