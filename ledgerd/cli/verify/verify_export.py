"""Compares exported records with a chain, for ``ledger-verify export``.

The table of records is built again from the verified blocks, and exported again in the same format. Both files must
have the same rows.
"""

from __future__ import annotations

import shutil
import tempfile
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import duckdb
import msgspec

from ledger.block import BodyItem
from ledger.codec import decode
from ledger.errors import ConfigError, LedgerError
from ledger.util.closable import Closable
from ledger.util.time_units import DAY_MS
from ledgerd.base.tables.sql import open_duckdb, quote_sql
from ledgerd.cli.common.export_files import (
    FORMATS,
    INFO_KEY,
    TEXTS,
    ExportInfo,
    formula_escaping_sql,
)
from ledgerd.cli.verify.target_detection import NOT_OK, OK
from ledgerd.node.api.records.columns import BLOCK_BITS, COLUMNS, EXPORTED_COLUMNS, make_types_sql
from ledgerd.node.api.records.duckdb_import import encode_rows, read_rows_sql
from ledgerd.node.api.records.filters import Condition, Filters, read_filters, read_time_ms

if TYPE_CHECKING:
    from ledgerd.audit.chain.raw_blocks import RawBlock
    from ledgerd.audit.chain.report import AuditReport

MEMORY_MIB: Final = 512
ROWS_BYTES: Final = 64 << 20
"""Number of bytes of the rows that are collected before they are loaded into the table."""
_TEXT_COLUMNS: Final = ", ".join(f"\"{name}\": 'VARCHAR'" for name in EXPORTED_COLUMNS)
READERS: Final = {
    "parquet": "read_parquet({})",
    "csv": "read_csv({}, all_varchar = true, header = true)",
    "jsonl": f"read_json({{}}, columns = {{{{{_TEXT_COLUMNS}}}}})",
}
"""The SQL that reads each format; values of text files are compared as text."""
_KEY: Final = "height, tx_id, index"


class ExportComparison(Closable):
    """Compares an exported file with the records of a chain."""

    def __init__(self, path: Path) -> None:
        """Open the file. Raises ConfigError if it is no export."""
        self.name = str(path)
        self._kind = path.suffix.removeprefix(".").lower()
        if self._kind not in FORMATS:
            raise ConfigError(
                "unsupported export file type", where=self.name, expected=" or ".join(f"*.{kind}" for kind in FORMATS)
            )
        self._given = READERS[self._kind].format(quote_sql(path))
        self._folder = Path(tempfile.mkdtemp(prefix="ledger-verify-"))
        self._rows = (self._folder / "rows.csv").open("wb")
        self._db = open_duckdb(self._folder / "records.duckdb", memory_mib=MEMORY_MIB)
        try:
            self._db.execute(f"""{make_types_sql()}
                CREATE TABLE record ({", ".join(f'"{name}" {kind}' for name, kind in COLUMNS.items())})""")
            self.info = self._read_info(path)
            columns = [name for name, *_ in self._db.execute(f"DESCRIBE SELECT * FROM {self._given}").fetchall()]
        except duckdb.Error as error:
            self.close()
            raise self._unreadable_error(error) from None
        if columns != list(EXPORTED_COLUMNS):
            self.close()
            odd = next((name for name in columns if name not in EXPORTED_COLUMNS), "") or "missing columns"
            raise ConfigError(
                "the columns do not match the export format",
                where=self.name,
                expected="all columns, in their original order",
                actual=odd,
            )

    def close(self) -> None:
        """Delete the temporary files."""
        self._rows.close()
        self._db.close()
        shutil.rmtree(self._folder, ignore_errors=True)

    def _unreadable_error(self, error: duckdb.Error) -> ConfigError:
        return ConfigError("cannot be read", where=self.name, actual=str(error).partition("\n")[0][:200])

    def _read_info(self, path: Path) -> ExportInfo | None:
        if self._kind != "parquet":
            return None
        metadata = f"parquet_kv_metadata({quote_sql(path)})"
        sql = f"SELECT decode(value) FROM {metadata} WHERE decode(key) = '{INFO_KEY}'"
        found = self._db.execute(sql).fetchall()
        with suppress(msgspec.DecodeError):
            return msgspec.json.decode(found[0][0], type=ExportInfo) if found else None
        raise ConfigError("the file's metadata cannot be read", where=self.name)

    def add(self, block: RawBlock) -> None:
        """Add the records of a block. An unreadable block is skipped, because the audit of the chain reports it."""
        with suppress(LedgerError):
            for part in encode_rows(block.height, decode(block.body, list[BodyItem]), block.transactions):
                self._rows.write(part)
        if self._rows.tell() > ROWS_BYTES:
            self._load()

    def _load(self) -> None:
        self._rows.flush()
        if self._rows.tell():
            self._db.execute(f"INSERT INTO record SELECT * FROM {read_rows_sql(Path(self._rows.name))}")
        self._rows.seek(0)
        self._rows.truncate()

    def verdict(self, chain: AuditReport) -> tuple[int, str, dict[str, Any]]:
        """Compare the file with the chain, whose audit found no fault; return exit status, verdict and report.

        Raises ConfigError if the chain does not have all blocks of the export, or if a row cannot be read.
        """
        self._load()
        try:
            return self._compare(chain)
        except duckdb.InvalidInputException as error:
            raise self._unreadable_error(error) from None

    def _compare(self, chain: AuditReport) -> tuple[int, str, dict[str, Any]]:
        info = self.info
        db = self._db
        first_height = chain.joined_height + 1
        if info is not None and not (first_height <= info.from_height and info.to_height <= chain.height):
            expected = f"{info.from_height} to {info.to_height}"
            actual = f"{first_height} to {chain.height}"
            raise ConfigError(
                "the chain does not contain all blocks covered by the export",
                where=self.name,
                expected=expected,
                actual=actual,
            )
        self._create_comparison_views(info)
        ((records,),) = db.execute("SELECT count(*) FROM given").fetchall()
        ((wrong,),) = db.execute("SELECT count(*) FROM (FROM given EXCEPT ALL FROM expected)").fetchall()
        report: dict[str, Any] = {"records": records, "wrong": wrong, "missing": None, "filters": None}
        complete = "; missing records can be detected only in Parquet files"
        if info is not None:
            keys = f"SELECT {_KEY} FROM"
            ((missing,),) = db.execute(f"SELECT count(*) FROM ({keys} expected EXCEPT ALL {keys} given)").fetchall()
            report |= {"missing": missing, "filters": info.query}
            filters = " ".join(f"{name}={value}" for name, value in info.query.items())
            complete = (
                f", and none is missing up to block {info.to_height}{filters and f', with the filters {filters}'}"
            )
        difference = self._first_difference(report)
        if difference:
            return NOT_OK, f"NOT OK: {difference}", {"ok": False, "first_difference": difference, **report}
        return (
            OK,
            f"OK: {records:,} record{'s are' if records != 1 else ' is'} on the chain{complete}",
            {"ok": True, **report},
        )

    def _create_comparison_views(self, info: ExportInfo | None) -> None:
        """Create two database views: ``given`` with the rows of the file, ``expected`` with the rows it should have."""
        where, parameters = _filters_of(info).where()
        columns = ", ".join(f'{value} AS "{name}"' for name, value in EXPORTED_COLUMNS.items())
        path = self._folder / f"again.{self._kind}"
        shown = f"* REPLACE ({', '.join(formula_escaping_sql(name) for name in TEXTS)})" if self._kind == "csv" else "*"
        self._db.execute(
            f"""COPY (SELECT {shown} FROM (SELECT {columns} FROM record LEFT JOIN codec USING (codec) WHERE {where}))
                TO {quote_sql(path)} ({FORMATS[self._kind]})""",
            parameters,
        )
        self._db.execute(f"""CREATE VIEW given AS FROM {self._given};
            CREATE VIEW expected AS FROM {READERS[self._kind].format(quote_sql(path))}""")

    def _first_difference(self, report: dict[str, Any]) -> str:
        if report["wrong"]:
            cursor = self._db.execute(f"FROM given EXCEPT ALL FROM expected ORDER BY {_KEY} LIMIT 1")
            row = dict(zip(EXPORTED_COLUMNS, cursor.fetchone() or (), strict=True))
            place = f"height {row['height']}, record {row['index']} of transaction {row['tx_id']}"
            same = self._db.execute(
                "FROM expected WHERE height = ? AND tx_id = ? AND index = ?",
                [row["height"], row["tx_id"], row["index"]],
            ).fetchone()
            if same is None:
                return f"{place}: the chain has no such record, or it does not match the filters"
            for name, expected in zip(EXPORTED_COLUMNS, same, strict=True):
                if row[name] != expected:
                    return f"{place}, column {name}: expected {_text(expected)}, found {_text(row[name])}"
            return f"{place}: the record is in the file more than once"
        if not report["missing"]:
            return ""
        return "1 record is missing" if report["missing"] == 1 else f"{report['missing']:,} records are missing"


def _filters_of(info: ExportInfo | None) -> Filters:
    """Return the filters of the export. If the file has no metadata, return filters that select all records."""
    if info is None:
        return read_filters({"counts": "any"}, ())
    found = read_filters(info.query, {info.query.get("carrier", "")})
    span = Condition(
        "position >= ? AND position < ?", (info.from_height << BLOCK_BITS, (info.to_height + 1) << BLOCK_BITS)
    )
    day = []
    if info.day:
        begin_ms = read_time_ms("day", info.day)
        day = [Condition("setup_ms >= ? AND setup_ms < ?", (begin_ms, begin_ms + DAY_MS))]
    return Filters((*found.conditions, span, *day))


def _text(value: object) -> str:
    return "nothing" if value is None else str(value)
