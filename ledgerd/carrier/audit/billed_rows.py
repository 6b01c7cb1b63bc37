"""Loads the rows of statements into the table ``billed``, and checks each statement's files against each other.

A row is from ``calls``, which the partner gets, or from ``prices``, which has the new prices of a period that is
adjusted. The table ``span`` has the periods that each statement bills.
"""

# ruff: noqa: S608 - the SQL is made of constants

import gzip
import shutil
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from hashlib import file_digest
from itertools import chain, groupby, islice
from operator import itemgetter
from pathlib import Path
from typing import Final

import duckdb
import msgspec

from ledger import merkle
from ledger.errors import ConfigError, StoreDamaged
from ledger.storage.durable_files import is_present
from ledgerd.audit.statements.records import root_of_stream
from ledgerd.carrier.audit.chains import ShowProgress
from ledgerd.carrier.audit.statement_files import GZIP_ERRORS, StoredStatement
from ledgerd.carrier.audit.units import Days, format_amount, format_days, overlaps, parse_period
from ledgerd.carrier.audit.workspace import Workspace, sql_text

BATCH_BYTES: Final = 16 << 20
"""The compressed size of the statements that are read together."""
_COLUMNS: Final = {
    "calls": "kind start_utc period charged_by destination seconds price currency record rate_ids",
    "records": "place start_ms answer_ms talk_ms",
    "prices": "place period charged_by destination seconds price rate_ids",
}
_BILLED: Final = """CREATE TABLE billed (key UBIGINT, partner VARCHAR, place VARCHAR, statement INTEGER, step INTEGER,
    period VARCHAR, is_incoming BOOLEAN, seconds BIGINT, units BIGINT, rate_ids VARCHAR, kind VARCHAR, currency VARCHAR,
    start_s BIGINT, start_ms BIGINT, answer_ms BIGINT, talk_ms BIGINT)"""
_COMMON: Final = """key_of(partner, place), partner, place, id, step, period, charged_by <> partner, seconds::BIGINT,
    units_of(price), rate_ids"""
_RECORD_IDS: Final = {"calls": "record", "records": "left(sha256(place), 32)", "prices": "NULL"}
"""In the tables of the files, ``key`` is a hash of this, because a call does not name its place."""
_INSERT_CALLS: Final = f"""
INSERT INTO billed SELECT {_COMMON}, kind, currency, epoch(start_utc::TIMESTAMP)::BIGINT,
        start_ms::BIGINT, answer_ms::BIGINT, talk_ms::BIGINT
    FROM (
        SELECT * REPLACE (coalesce(place, record) AS place)
        FROM (FROM file_calls WHERE kind <> 'adjustment' AND {{part}})
            LEFT JOIN (SELECT *, {_RECORD_IDS["records"]} AS record FROM file_records WHERE {{part}})
            USING (key, id, record)
    ) JOIN statement USING (id)"""
_INSERT_PRICES: Final = f"""
INSERT INTO billed SELECT {_COMMON}, NULL, NULL, NULL, NULL, NULL, NULL FROM file_prices JOIN statement USING (id)"""
_LEAVES: Final = """SELECT id, unhex(sha256(chr(0) || concat_ws(',', left(sha256(place), 32), start_ms, answer_ms,
    talk_ms))) AS leaf FROM file_records ORDER BY id, leaf"""
_SUMS: Final = """SELECT id, period, charged_by, currency, coalesce(sum(units_of(price)), 0),
    count(*) FILTER (kind <> 'adjustment') FROM file_calls GROUP BY ALL"""


class _Statement(msgspec.Struct, gc=False):
    id: int
    partner: str
    step: int


class _Span(msgspec.Struct, gc=False):
    """A period on a statement, with its times by the terms that applied then."""

    statement: int
    period: str
    first_day: int
    from_ms: int
    until_ms: int
    terms_step: int


def load_billed(work: Workspace, statements: Sequence[StoredStatement], period: Days, show: ShowProgress) -> None:
    """Create the tables for the statements that bill any day of a period. Their IDs are their indexes.

    Raises StoreDamaged.
    """
    chosen = {
        number: each
        for number, each in enumerate(statements)
        if any(overlaps(days, period) for days in _periods_of(each))
    }
    rows = (_Statement(number, each.account.partner, each.closed.step) for number, each in chosen.items())
    work.load("statement", _Statement, rows)
    work.db.execute(_BILLED)
    folder = work.folder / "statements"
    batch = dict[int, StoredStatement]()
    size = 0
    for done, (number, statement) in enumerate(chosen.items(), 1):
        batch[number] = statement
        size += _unpack(work, statement, number, folder)
        if size >= BATCH_BYTES or done == len(chosen):
            _load_batch(work, batch, folder)
            shutil.rmtree(folder)
            batch = {}
            size = 0
            show("statements", done, len(chosen))
    work.sort_by_key("billed")
    work.load("span", _Span, _list_spans(work, statements, period))


def _periods_of(statement: StoredStatement) -> set[Days]:
    closing = statement.closed.closing
    return {closing.days, *(line.days for line in closing.details.lines)}


def _unpack(work: Workspace, statement: StoredStatement, number: int, folder: Path) -> int:
    """Decrypt the tables of a statement, and check their hashes; return their size."""
    file = statement.file
    size = 0
    hashes = {"calls": file.calls_sha256, "rates": file.rates_sha256} if file else {}
    for kind in statement.tables:
        name = statement.name_of(kind)
        path = folder / kind / f"{number}.csv.gz"
        path.parent.mkdir(parents=True, exist_ok=True)
        with path.open("wb") as target:
            statement.account.copy(name, target)
            size += target.tell()
        try:
            with gzip.open(path) as unpacked:
                if kind in hashes and file_digest(unpacked, "sha256").hexdigest() != hashes[kind]:
                    work.findings.fail("statements", statement.title, f"{kind}.csv is not the file that it names")
        except GZIP_ERRORS:
            raise StoreDamaged("the file cannot be read", where=str(statement.account.path / name)) from None
    return size


def _load_batch(work: Workspace, batch: Mapping[int, StoredStatement], folder: Path) -> None:
    try:
        for kind, names in _COLUMNS.items():
            columns = dict.fromkeys(names.split(), "VARCHAR")
            texts = ", ".join(f"{name} VARCHAR" for name in columns)
            work.db.execute(f"CREATE TABLE file_{kind} (id INTEGER, key UBIGINT, {texts})")
            if is_present(folder / kind):
                # The calls of a statement without ``statement.json`` lack the last column.
                work.db.execute(f"""INSERT INTO file_{kind}
                    SELECT split_part(parse_filename(filename), '.', 1), hash({_RECORD_IDS[kind]}), {", ".join(columns)}
                    FROM read_csv({sql_text(folder / kind / "*")}, header = true, auto_detect = false, filename = true,
                        columns = {columns}, null_padding = true, parallel = false, buffer_size = 2100000)""")
        work.sort_by_key("file_calls")
        work.sort_by_key("file_records")
        for part in work.parts("file_calls", "file_records"):
            work.db.execute(_INSERT_CALLS.format(part=part))
        work.db.execute(_INSERT_PRICES)
        _check_sums(work, batch)
    except (duckdb.InvalidInputException, duckdb.ConversionException, ConfigError) as error:
        where = "; ".join(statement.title for statement in islice(batch.values(), 3))
        raise StoreDamaged("a statement has an invalid row", where, actual=str(error).splitlines()[0]) from None
    roots = {
        number: root_of_stream(leaf for _, leaf in rows)
        for number, rows in groupby(chain.from_iterable(work.stream(_LEAVES)), itemgetter(0))
    }
    for number, statement in batch.items():
        root = roots.get(number, merkle.EMPTY_ROOT).hex()
        if statement.file and statement.has_tree and root != statement.file.records_root:
            work.findings.fail("statements", statement.title, "its records are not those that it names")
    work.db.execute("DROP TABLE file_calls; DROP TABLE file_records; DROP TABLE file_prices")


def _check_sums(work: Workspace, batch: Mapping[int, StoredStatement]) -> None:
    """Compare the rows of each statement with its lines."""
    listed = Counter[tuple[int, Days, str, str]]()
    due = Counter[tuple[int, Days, str, str]]()
    for number, period, party, currency, units, _ in work.rows(_SUMS):
        listed[number, parse_period(period or ""), party or "", currency or ""] += units
    for number, statement in batch.items():
        parties = sorted((statement.account.carrier, statement.account.partner))
        for line in statement.closed.closing.details.lines:
            due[number, line.days, parties[line.charged_by], line.currency] += line.amount
    for key in sorted(listed.keys() | due.keys()):
        number, days, party, currency = key
        if listed[key] != due[key]:
            work.findings.fail(
                "statements",
                batch[number].title,
                f"the calls that {party} charges for {format_days(days)} do not add up to its lines",
                expected=format_amount(due[key], currency),
                actual=format_amount(listed[key], currency),
            )


def _list_spans(work: Workspace, statements: Sequence[StoredStatement], period: Days) -> Iterator[_Span]:
    for number, name in work.rows("SELECT DISTINCT statement, coalesce(period, '') FROM billed"):
        statement = statements[number]
        account = statement.account
        step = statement.closed.step
        closed = {each.closing.days for each in account.closed[: statement.closed.number]}
        try:
            days = parse_period(name)
        except ConfigError:
            days = (0, 0)
        if days not in closed:
            work.findings.fail("statements", statement.title, "it bills a period that is not closed", actual=name)
        elif overlaps(days, period):
            from_ms = account.day_start_ms(days[0], step)
            until_ms = account.day_start_ms(days[1] + 1, step)
            yield _Span(number, name, days[0], from_ms, until_ms, terms_step=account.last_terms_step(step))
