"""Adds the member's private fields to the parts of an export.

They are fetched last, and are not kept for a later run, so a resumed export has nothing that was erased meanwhile.

Source: docs/settle/records.md, "Take records out".
"""

import shutil
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Final

import msgspec

from ledgerd.base.schemas.records import OWN_FIELDS_RECORDS_MAX, OwnFields, OwnFieldsList
from ledgerd.base.tables.sql import bind_sql, render_sql
from ledgerd.cli.common.export_files import ExportFolder, ExportPart, convert_disk_errors
from ledgerd.remote import Client

_COLUMNS: Final = tuple(t"{name}: 'VARCHAR'" for name in OwnFields.__struct_fields__)


def fetch_own_fields(client: Client, positions: Sequence[tuple[str, int]]) -> OwnFieldsList:
    """Return the private fields of records, given by transaction ID and index. Raises ApiFault."""
    body = msgspec.json.encode({"records": [{"tx_id": tx_id, "index": index} for tx_id, index in positions]})
    return msgspec.convert(client.post("/v1/records/private", body), OwnFieldsList)


@contextmanager
def with_private_fields(
    work: ExportFolder, parts: list[ExportPart], client: Client, member_id: str
) -> Iterator[list[ExportPart]]:
    """Yield temporary copies of the parts, with further columns. Raises LedgerError."""
    folder = work.output
    shutil.rmtree(folder, ignore_errors=True)
    try:
        with convert_disk_errors(folder):
            work.folder.chmod(0o700)
            (folder / "parts").mkdir(parents=True)
            extended = [_extend(work, part, client, member_id, folder / "parts") for part in parts]
        yield extended
    finally:
        shutil.rmtree(folder, ignore_errors=True)


def _extend(work: ExportFolder, part: ExportPart, client: Client, member_id: str, folder: Path) -> ExportPart:
    source = t"read_parquet({part.path:literal})"
    lines = folder / "fields.jsonl"
    rows = work.db.execute(*bind_sql(t'SELECT carrier = {member_id}, tx_id, "index" FROM {source}'))
    with lines.open("wb") as file:
        while batch := rows.fetchmany(OWN_FIELDS_RECORDS_MAX):
            positions = [(tx_id, index) for is_own, tx_id, index in batch if is_own]
            fields = iter(fetch_own_fields(client, positions).records if positions else ())
            file.write(msgspec.json.Encoder().encode_lines([next(fields) if is_own else {} for is_own, _, _ in batch]))
    private = t"read_json({lines}, format = 'newline_delimited', columns = {{{_COLUMNS}}})"
    path = folder / part.path.name
    work.db.execute(render_sql(t"COPY (SELECT * FROM {source} POSITIONAL JOIN {private}) TO {path} (FORMAT parquet)"))
    return replace(part, path=path, private_columns=OwnFields.__struct_fields__)
