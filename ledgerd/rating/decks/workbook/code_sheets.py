"""Applies the sheets that say which codes a destination has: a list of all its codes, or the changes to them."""

import re
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Final, NamedTuple

from ledgerd.rating.decks.column_names import NEW_WORDS
from ledgerd.rating.decks.price_list_reader import FOREVER_MS
from ledgerd.rating.decks.workbook.sheet_loader import CodeRow, SheetLoader, create_table, spans_sql, stated_terms_sql
from ledgerd.rating.decks.workbook.sheet_roles import NamedCodes
from ledgerd.rating.decks.workbook.sheets import Sheet, UnusableSheetError, name_key

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection

_NEW: Final = re.compile(rf"\b(?:{NEW_WORDS}|added|to)\b", re.IGNORECASE)
_OLD: Final = re.compile(r"\b(?:old|previous|former|current|from)\b")
_TERMS: Final = "rate, first_rate, fee, least, minimum_s, increment_s, grace_s, included_s"


class Membership(NamedTuple):
    """The time in which a code belongs to a destination, or the time from which it is closed or blocked."""

    prefix: str
    priced_prefix: str
    """The code whose rates it has in ``deck_row``."""
    destination: str
    from_ms: int
    until_ms: int = FOREVER_MS
    action: str = "rate"


class PricedDestinations:
    """The destinations in the table ``deck_row``, which further sheets refer to by name.

    Attributes:
        codes: the codes of each destination, by the key of its name.
        names: for each code, its destinations as they are written.
    """

    def __init__(self, db: DuckDBPyConnection) -> None:
        rows = db.execute(f"""SELECT destination, prefix, bool_or(action = 'rate'),
                sum(hash(condition, action, {_TERMS}, CASE WHEN has_several_rates THEN from_ms END))
            FROM (SELECT *, count(*) OVER (PARTITION BY destination, prefix, condition) > 1 AS has_several_rates
                FROM deck_row) GROUP BY ALL ORDER BY ALL""").fetchall()
        self.codes = defaultdict[str, list[str]](list)
        self.names = defaultdict[str, list[str]](list)
        self._by_rates = defaultdict[str, dict[int, tuple[str, str]]](dict)
        for name, prefix, has_rate, rates_hash in rows:
            self.codes[name_key(name)].append(prefix)
            self.names[prefix].append(name)
            if has_rate:
                self._by_rates[name_key(name)].setdefault(rates_hash, (prefix, name))

    def rates_for(self, prefix: str, destination: str) -> tuple[str, str] | None:
        """Return the code and name of the rows that price a code of a destination; None if it has no single rate."""
        for name in self.names.get(prefix, ()):
            if not destination or name_key(name) == name_key(destination):
                return prefix, name
        candidates = list(self._by_rates.get(name_key(destination), {}).values()) if destination else []
        return candidates[0] if len(candidates) == 1 else None


class CodeList:
    """The codes of a deck whose rates name only destinations."""

    def __init__(self, loader: SheetLoader, source: NamedCodes) -> None:
        """Read the list. Raises ConfigError and UnusableSheetError."""
        self._loader = loader
        self._source = source
        self._rows = loader.read_codes(source.sheet)
        self._names = names_by_line(source.sheet, source.name_column)
        self._codes = defaultdict[str, dict[str, None]](dict)
        for row in self._rows:
            self._codes[name_key(self._names[row.line])][row.prefix] = None

    def cell_for(self, row: Sequence[str]) -> str:
        """Return the codes for a row of the main sheet."""
        return ";".join(self._codes.get(name_key(row[self._source.priced_column]), ()))

    def apply(self, main: Sheet) -> None:
        """Apply the list's dates and statuses to ``deck_row``, and ask about names that only one sheet has."""
        loader = self._loader
        title = self._source.sheet.title
        priced = PricedDestinations(self._loader.db)
        memberships = list[Membership]()
        unpriced = list[str]()
        for row in self._rows:
            name = self._names[row.line]
            source = priced.rates_for(row.prefix, name) if name_key(name) in priced.codes else None
            if source or row.action != "rate":
                memberships.append(_membership(row, source or ("", name)))
            else:
                unpriced.append(name)
        _apply_memberships(loader, memberships)
        with_prices = (row for row in main.rows() if any(row[column] for column in main.price_columns))
        without_codes = [row[self._source.priced_column] for row in with_prices if not self.cell_for(row)]
        for names, problem in ((unpriced, "have codes but no rate"), (without_codes, "have a rate but no codes")):
            if names := sorted(set(names) - {""}):
                reading = f"{loader.file}: destinations that {problem} on sheet {title} are left out: {_some(names)}"
                loader.ask(reading, f"{problem} {names}", is_left_out=True)
        loader.remarks[self._source.sheet] = "the destinations' codes"


def apply_code_changes(loader: SheetLoader, sheet: Sheet) -> None:
    """Add, move and close codes in ``deck_row``. Raises ConfigError and UnusableSheetError."""
    names = sheet.destination_columns
    new_column = next((at for at in names if _NEW.search(sheet.words[at])), None)
    old_column = next((at for at in names if _OLD.search(sheet.words[at]) and at != new_column), None)
    name_column = next((at for at in (new_column, *names) if at not in {None, old_column}), None)
    says_what_changes = sheet.status_column is not None or new_column is not None or _NEW.search(sheet.title)
    if sheet.topic != "closed" and not says_what_changes:
        raise UnusableSheetError("it does not say whether its codes are added or closed")
    rows = loader.read_codes(sheet, status="closed" if sheet.topic == "closed" and sheet.status_column is None else "")
    cells = dict(sheet.lines())
    priced = PricedDestinations(loader.db)
    added = {row.prefix for row in rows if row.action == "rate"}
    memberships = list[Membership]()
    earlier = dict[str, Membership]()
    for row in rows:
        name, old_name = ("" if at is None else cells[row.line][at] for at in (name_column, old_column))
        source = priced.rates_for(row.prefix, name or old_name)
        if row.action == "rate":
            if source is None or (old_name and not name):
                raise UnusableSheetError(f"the rates have no single price for {row.prefix} {name}".rstrip())
            former = priced.rates_for(row.prefix, old_name)
        elif row.prefix in priced.names and row.prefix not in added and (source is None or source[0] != row.prefix):
            listed = priced.names[row.prefix][0]
            raise UnusableSheetError(f"it ends {row.prefix} for {name or old_name}, but the rates list it for {listed}")
        else:
            former = source
        memberships.append(_membership(row, source or ("", name)))
        if former is not None and (row.action != "rate" or former != source):
            earlier[row.prefix] = Membership(row.prefix, *former, from_ms=0)
    undated = {membership.prefix for membership in memberships if not membership.from_ms}
    _apply_memberships(loader, [*memberships, *(old for prefix, old in earlier.items() if prefix not in undated)])
    loader.remarks[sheet] = "code changes"


def apply_rate_changes(loader: SheetLoader, sheet: Sheet) -> None:
    """Add a sheet's later rates to ``deck_row``. Raises ConfigError and UnusableSheetError."""
    db = loader.db
    loaded = loader.load(sheet, sheet.table, {}, into="changed_row")
    if loaded.reader.conditions or db.execute("FROM deck_row WHERE condition <> '' LIMIT 1").fetchone():
        raise UnusableSheetError("changes to rates that depend on the caller or the hour are not supported")
    loader.check_prices(sheet, loaded, "changed_row")
    is_same = (
        "main.prefix = changed.prefix AND main.action = changed.action AND main.rate IS NOT DISTINCT FROM changed.rate"
    )
    is_new = f"changed.action <> 'prior' AND NOT EXISTS (FROM deck_row main WHERE {is_same})"
    conflict = db.execute(f"""SELECT min(prefix) FROM changed_row changed WHERE {is_new}
        AND from_ms <= (SELECT max(from_ms) FROM deck_row main WHERE main.prefix = changed.prefix)""").fetchall()[0][0]
    if conflict is not None:
        raise UnusableSheetError(f"its rate for {conflict} differs from that of the rates, and has no later date")
    inherited = ", ".join(
        f'CASE WHEN {is_stated} OR main.prefix IS NULL THEN changed.{term} ELSE main.{term} END AS "{term}"'
        for term, is_stated in stated_terms_sql(loaded, "changed").items()
    )
    db.execute(f"""CREATE OR REPLACE TEMP TABLE later_row AS
            SELECT changed.* REPLACE ({inherited}) FROM (FROM changed_row changed WHERE {is_new}) changed
            LEFT JOIN (FROM deck_row QUALIFY row_number() OVER (PARTITION BY prefix ORDER BY from_ms DESC) = 1) main
                ON main.prefix = changed.prefix;
        UPDATE deck_row main SET from_ms = changed.from_ms FROM changed_row changed
            WHERE {is_same} AND main.from_ms = 0 AND main.action <> 'prior';
        INSERT INTO later_row SELECT * FROM changed_row changed WHERE action = 'prior'
            AND until_ms <= coalesce((SELECT min(from_ms) FROM deck_row main WHERE main.prefix = changed.prefix), 0);
        INSERT INTO deck_row BY NAME FROM later_row""")
    loader.remarks[sheet] = "rate changes"


def names_by_line(sheet: Sheet, column: int) -> Mapping[int, str]:
    """Return the name for each row. An empty cell has the name above it, as merged cells do."""
    names = {}
    name = ""
    for line, row in sheet.lines():
        names[line] = name = row[column] or name
    return names


def _membership(row: CodeRow, source: tuple[str, str]) -> Membership:
    return Membership(row.prefix, *source, from_ms=row.from_ms, until_ms=row.until_ms, action=row.action)


def _apply_memberships(loader: SheetLoader, memberships: Iterable[Membership]) -> None:
    """Replace the rows of some codes in ``deck_row`` by the rates of the destinations to which they belong."""
    kinds = ("VARCHAR", "VARCHAR", "VARCHAR", "BIGINT", "BIGINT", "VARCHAR")
    create_table(loader.db, "membership", dict(zip(Membership._fields, kinds, strict=True)), dict.fromkeys(memberships))
    loader.db.execute(f"""CREATE OR REPLACE TEMP TABLE member_row AS
            SELECT priced.* REPLACE (code.prefix AS prefix, greatest(code.from_ms, priced.from_ms) AS from_ms,
                least(code.until_ms, priced.until_ms) AS until_ms)
            FROM {spans_sql("membership", "prefix")} code
            JOIN {spans_sql("deck_row", "prefix, destination, condition")} priced
                ON priced.prefix = code.priced_prefix AND priced.destination = code.destination
                AND priced.from_ms < code.until_ms AND code.from_ms < priced.until_ms
            WHERE code.action = 'rate';
        INSERT INTO member_row BY NAME
            SELECT DISTINCT code.prefix, code.destination, code.from_ms, code.until_ms, code.action,
                {loader.part} AS part,
                coalesce(priced.condition, '') AS condition, 0 AS line, '' AS currency, 0 AS fee, 1 AS minimum_s,
                1 AS increment_s, 0 AS grace_s, 0 AS included_s, TRUE AS has_increment, TRUE AS has_own_increment
            FROM membership code LEFT JOIN deck_row priced ON priced.prefix = code.priced_prefix
            WHERE code.action <> 'rate';
        DELETE FROM deck_row WHERE prefix IN (SELECT prefix FROM membership);
        INSERT INTO deck_row BY NAME FROM member_row""")


def _some(names: Sequence[str], shown: int = 3) -> str:
    return ", ".join(names[:shown]) + (f" and {len(names) - shown:,} more" if len(names) > shown else "")
