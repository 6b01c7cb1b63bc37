"""Reads the rates and surcharges that further sheets or columns state for origins, and adds them to ``deck_row``.

Until ``origin_conditions`` replaces it, the condition of such a row is a label: ``#`` and the index of its origin.
While a sheet without codes is read, ``@`` and the key of the row's destination follow.
"""

import re
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Final, NamedTuple

from ledgerd.rating.decks.calling_codes import calling_code_of
from ledgerd.rating.decks.deck_columns import NO_COLUMN
from ledgerd.rating.decks.deck_rows import check_rows
from ledgerd.rating.decks.deck_sheet import DeckSheet
from ledgerd.rating.decks.destination_names import parse_destination_name
from ledgerd.rating.decks.price_conditions import CALLERS_FROM, ORIGIN
from ledgerd.rating.decks.workbook.code_sheets import PricedDestinations
from ledgerd.rating.decks.workbook.origin_groups import Link, Origin, OriginGroups, is_general, label_columns
from ledgerd.rating.decks.workbook.sheet_loader import SheetLoader, create_table, spans_sql, stated_terms_sql
from ledgerd.rating.decks.workbook.sheets import SURCHARGE_WORDS, Sheet, UnusableSheetError, name_key

CODES_COLUMN: Final = "Codes of the destination"
WITHOUT_ORIGINS: Final = dict.fromkeys(("origin_prefix", *ORIGIN), NO_COLUMN)
"""Keeps the reader of a single table from interpreting origins itself."""
_PER_CALL: Final = re.compile(r"\bper call\b|\bset ?up\b|\bconnect")
_TOTAL: Final = re.compile(r"\b(?:total|final|all in|surcharged|(?:incl\w*|with) surcharges?)\b")
_ADDED: Final = re.compile(r"\b(?:addition\w*|added|on top|extra(?! ?e)|mark ?up|surcharges?)\b", re.IGNORECASE)
_STARTS: Final = "unnest(list_transform(range(1, length(prefix) + 1), lambda digits: left(prefix, digits)))"


class _PriceColumn(NamedTuple):
    """A column of amounts for origins."""

    column: int | None
    """None: the sheet has the usual columns of rates."""
    is_surcharge: bool
    origin: Origin | None = None
    """That of all its rows; None if each row names its own."""
    is_local: bool = False
    """Each row is for the callers in the country of its code."""


class OriginPrices:
    """The prices for origins in one file.

    Attributes:
        origins: by the index in their labels.
        has_surcharges: some rates are the sum of a general rate and a surcharge.
    """

    def __init__(self, loader: SheetLoader, groups: OriginGroups) -> None:
        self._loader = loader
        self._groups = groups
        self.origins: list[Origin] = []
        self.has_surcharges = False

    def label_of(self, origin: Origin | None) -> str:
        """Return the provisional condition for an origin."""
        if origin is not None and origin not in self.origins:
            self.origins.append(origin)
        return "" if origin is None else f"#{self.origins.index(origin)}"

    def read_labels(self, sheet: Sheet, link: Link | None) -> dict[int, str]:
        """Return the label of each row that has a price. Raises UnusableSheetError."""
        columns = sorted({*label_columns(sheet, link), *(link.pairs if link else ())})
        known = {}
        labels = {}
        for line, row in sheet.lines():
            if sum(map(bool, row)) > 1:
                if (key := tuple(row[column] for column in columns)) not in known:
                    known[key] = self.label_of(self._groups.origin_of_row(sheet, row, link))
                labels[line] = known[key]
        return labels

    def apply_labels(self, table: str, labels: Mapping[int, str]) -> None:
        """Make the labels of a sheet's rows their conditions."""
        create_table(self._loader.db, "line_label", {"line": "BIGINT", "label": "VARCHAR"}, labels.items())
        self._loader.db.execute(f"""UPDATE {table} SET condition = '';
            UPDATE {table} SET condition = label FROM line_label WHERE line_label.line = {table}.line""")

    def columns_by_origin(self, sheet: Sheet) -> dict[int, Origin]:
        """Return the columns of amounts whose headings name an origin."""
        origins = {column: self._groups.find(sheet.names[column]) for column in sheet.price_columns}
        return {column: origin for column, origin in origins.items() if origin is not None}

    def add_sheet(self, sheet: Sheet) -> None:
        """Add a sheet's prices if they are for origins. Raises ConfigError and UnusableSheetError."""
        link = self._groups.link(sheet)
        has_labels = bool(label_columns(sheet, link))
        if not has_labels and (by_origin := self.columns_by_origin(sheet)):
            for column in set(sheet.price_columns).difference(by_origin, sheet.fields.get("fee", ())):
                if not is_general(sheet.names[column]):
                    raise UnusableSheetError(f"no sheet defines an origin for its column {sheet.names[column]}")
            prices = [_PriceColumn(at, self._is_surcharge(sheet, at), origin) for at, origin in by_origin.items()]
        elif has_labels:
            prices = [self._choose_column(sheet)]
        elif sheet.topic and (origin := self._groups.find(sheet.title)):
            prices = [self._choose_column(sheet)._replace(origin=origin)]
        elif sheet.is_local and sheet.called_code_columns:
            reading = f"the prices on sheet {sheet.title} are assumed to be for callers in the destination's country"
            self._loader.ask(f"{self._loader.file}: {reading}", reading)
            prices = [self._choose_column(sheet)._replace(is_local=True)]
        elif (price := self._choose_column(sheet)).is_surcharge:
            reading = f"the surcharges on sheet {sheet.title} are assumed to be for callers outside the EEA"
            self._loader.ask(f"{self._loader.file}: {reading}", reading)
            prices = [price._replace(origin=self._groups.find("non-EEA"))]
        else:
            return
        labels = self.read_labels(sheet, link) if has_labels else {}
        for price in prices:
            self._add_prices(sheet, price, labels, label_columns(sheet, link))
        kind = "surcharges" if any(price.is_surcharge for price in prices) else "rates"
        self._loader.remarks[sheet] = f"{kind} by origin"

    def add_columns(self, main: Sheet, by_origin: Mapping[int, Origin]) -> None:
        """Add columns of the main sheet that each have the prices for one origin."""
        for column, origin in by_origin.items():
            self._add_prices(main, _PriceColumn(column, self._is_surcharge(main, column), origin), {}, ())

    def _choose_column(self, sheet: Sheet) -> _PriceColumn:
        totals = [column for column in sheet.price_columns if _TOTAL.search(sheet.words[column])]
        surcharges = [column for column in sheet.price_columns if SURCHARGE_WORDS.search(sheet.words[column])]
        if len(totals or surcharges) > 1:
            names = ", ".join(sheet.names[column] for column in totals or surcharges)
            raise UnusableSheetError(f"several of its columns may be the price ({names})")
        if totals or surcharges:
            return _PriceColumn((totals or surcharges)[0], is_surcharge=not totals)
        return _PriceColumn(None, self._is_surcharge(sheet, None))

    def _is_surcharge(self, sheet: Sheet, column: int | None) -> bool:
        if column is not None and SURCHARGE_WORDS.search(sheet.words[column]):
            return not _TOTAL.search(sheet.words[column])
        headings = [sheet.words[at] for at in (sheet.price_columns if column is None else [column])]
        if sheet.topic != "surcharge" and not any(map(_ADDED.search, [*headings, *sheet.table.above])):
            return False
        reading = f"the amounts on sheet {sheet.title} are added to the general rates"
        other = "they replace the general rates"
        return not self._loader.prefers(other, to=f"{self._loader.file}: {reading}", key=reading)

    def _add_prices(
        self, sheet: Sheet, price: _PriceColumn, labels: Mapping[int, str], named_in: Sequence[int]
    ) -> None:
        loader = self._loader
        db = self._loader.db
        columns = dict(WITHOUT_ORIGINS)
        without = set(named_in)
        added = dict[str, Callable[[Sequence[str]], str]]()
        if price.is_surcharge:
            _check_is_per_minute(sheet, price)
        if price.column is not None:
            other_terms = {at for field in ("fee", "minimum_charge") for at in sheet.fields.get(field, ())}
            without |= set(sheet.price_columns) - other_terms - {price.column}
            columns["rate"] = sheet.names[price.column]
        if price.origin is not None:
            labels = dict.fromkeys((line for line, _ in sheet.lines()), self.label_of(price.origin))
        if not set(sheet.called_code_columns).difference(without):
            codes = PricedDestinations(db).codes
            named_at = _find_destination_column(sheet, codes.keys() - {""}, without)
            added[CODES_COLUMN] = lambda row: ";".join(codes.get(name_key(row[named_at]), ())) if row[named_at] else ""
            columns["prefix"] = CODES_COLUMN
            # A code that moves has the prices of each destination only while it belongs to it.
            labels = {
                line: f"{labels[line]}@{name_key(row[named_at])}" for line, row in sheet.lines() if labels.get(line)
            }
        loaded = loader.load(sheet, sheet.rewritten(without=without, added=added), columns, into="origin_row")
        if any(name not in ORIGIN and not name.startswith(CALLERS_FROM) for name in loaded.reader.conditions):
            raise UnusableSheetError("its rates depend on more than the caller")
        loader.check_prices(sheet, loaded, "origin_row")
        self.apply_labels("origin_row", self._local_labels(sheet) if price.is_local else labels)
        loader.notes += check_rows(db, [loaded.reader.sheet] * (loader.part + 1), table="origin_row")
        self._drop_general_rates(price)
        self._find_covered_codes(sheet, price, has_codes=not added)
        self._combine(loaded, price)
        self.has_surcharges |= price.is_surcharge

    def _local_labels(self, sheet: Sheet) -> dict[int, str]:
        """Return for each row of ``origin_row`` the label of the callers in its country. Raises UnusableSheetError."""
        countries = dict[int, str]()
        query = "SELECT DISTINCT line, left(prefix, 3) FROM origin_row ORDER BY ALL"
        for line, digits in self._loader.db.execute(query).fetchall():
            country = calling_code_of(digits)
            if not country or countries.setdefault(line, country) != country:
                raise UnusableSheetError(f"the codes in its line {line} do not belong to one country")
        labels = {code: self.label_of(Origin(sheet.title, frozenset({code}))) for code in sorted({*countries.values()})}
        return {line: labels[country] for line, country in countries.items()}

    def _drop_general_rates(self, price: _PriceColumn) -> None:
        """Remove the rows for all callers, which may only repeat the main sheet."""
        db = self._loader.db
        repeats = (
            "own.rate = 0"
            if price.is_surcharge
            else "own.rate IN (SELECT rate FROM deck_row WHERE prefix = own.prefix AND condition = '')"
        )
        query = f"SELECT min(line) FROM origin_row own WHERE condition = '' AND action = 'rate' AND NOT ({repeats})"
        if (line := db.execute(query).fetchall()[0][0]) is not None:
            raise UnusableSheetError(f"its line {line} names no origin, and changes the general rate")
        db.execute("DELETE FROM origin_row WHERE condition = ''")

    def _find_covered_codes(self, sheet: Sheet, price: _PriceColumn, *, has_codes: bool) -> None:
        """Create the table ``covered``: each code that gets a price, the code that states it, and its general one.

        A longer code of the main sheet would otherwise hide the price, because the longest prefix rates a call.
        """
        loader = self._loader
        db = self._loader.db
        db.execute(f"""CREATE OR REPLACE TEMP TABLE general_code AS
                SELECT prefix, arg_max(lower(destination), from_ms) AS name
                FROM deck_row WHERE condition = '' GROUP BY 1;
            CREATE OR REPLACE TEMP TABLE stated_code AS
                SELECT own.prefix AS stated, condition, arg_max(lower(destination), from_ms) AS own_name,
                    any_value(name) AS general_name
                FROM origin_row own LEFT JOIN general_code USING (prefix) GROUP BY ALL;
            CREATE OR REPLACE TEMP TABLE covered AS
                SELECT prefix, stated, condition, name,
                    prefix = stated OR name <> '' AND name IN (own_name, coalesce(general_name, '')) AS is_certain,
                    general_name IS NOT NULL AND own_name IN ('', general_name) AS is_exact
                FROM (SELECT prefix, name, {_STARTS} AS stated
                    FROM (FROM general_code UNION SELECT stated, '' FROM stated_code WHERE general_name IS NULL))
                JOIN stated_code USING (stated)
                QUALIFY row_number() OVER (PARTITION BY prefix, condition ORDER BY length(stated) DESC) = 1""")
        if not has_codes and not (price.is_surcharge and _names_only_countries(sheet)):
            db.execute("DELETE FROM covered WHERE prefix <> stated")
        elif not price.is_surcharge:
            # A sheet that has the main sheet's codes and names lists every destination to which it applies.
            db.execute("DELETE FROM covered WHERE is_exact AND NOT is_certain")
        doubt = db.execute("SELECT stated, prefix FROM covered WHERE NOT is_certain ORDER BY ALL LIMIT 1").fetchone()
        if doubt is not None:
            key = f"the prices on sheet {sheet.title} also apply to longer codes of other destinations"
            reading = f"{loader.file}: {key}, e.g. that for {doubt[0]} to {doubt[1]}"
            if loader.prefers("they apply only to the destinations that it names", to=reading, key=key):
                db.execute("DELETE FROM covered WHERE NOT is_certain")
        db.execute(f"""CREATE OR REPLACE TEMP TABLE covered AS SELECT covered.*, general FROM covered LEFT JOIN (
            SELECT prefix, max(general) AS general
            FROM (SELECT prefix, {_STARTS} AS general FROM (SELECT DISTINCT prefix FROM covered))
            WHERE general IN (SELECT prefix FROM general_code) GROUP BY prefix) USING (prefix)""")
        query = "SELECT min(stated) FROM (SELECT stated FROM covered GROUP BY stated HAVING count(general) = 0)"
        if (code := db.execute(query).fetchall()[0][0]) is None:
            return
        if price.is_surcharge:
            reading = f"surcharges on sheet {sheet.title} are left out where the deck has no rate to add them to"
            loader.ask(f"{loader.file}: {reading}, e.g. for {code}", f"{reading} {code}", is_left_out=True)
        elif price.is_local or (price.origin is not None and price.column is None):
            raise UnusableSheetError(f"its title may describe the destinations: {code} has no general rate")

    def _combine(self, loaded: DeckSheet, price: _PriceColumn) -> None:
        """Add a row for each time in which a price for an origin and the general rate of its code stay the same."""
        general = spans_sql("(FROM deck_row WHERE condition = '')", "prefix")
        stated = stated_terms_sql(loaded, "own")
        if price.is_surcharge:
            rate = "general.rate + own.rate"
            first_rate = "general.first_rate + own.rate"
            stated = dict.fromkeys(stated, "FALSE") | {"fee": stated["fee"]}
            join = "JOIN"
        else:
            rate = "own.rate"
            first_rate = "own.first_rate"
            join = "LEFT JOIN"
            # A rate of its own also applies before the first general rate does.
            general = f"""(SELECT * REPLACE (
                CASE WHEN action = 'rate' AND from_ms = min(from_ms) OVER (PARTITION BY prefix)
                THEN 0 ELSE from_ms END AS from_ms) FROM {general} WHERE action <> 'prior')"""
        terms = {
            term: f"CASE WHEN {is_stated} OR general.prefix IS NULL THEN own.{term} ELSE general.{term} END"
            for term, is_stated in stated.items()
        }
        if price.is_surcharge:
            terms["fee"] = "general.fee + own.fee"
        db = self._loader.db
        keys = (
            (name, name_key(name)) for (name,) in db.execute("SELECT DISTINCT destination FROM deck_row").fetchall()
        )
        create_table(db, "destination_key", {"destination": "VARCHAR", "key": "VARCHAR"}, keys)
        is_same_destination = """CASE WHEN NOT covered.is_certain OR general.action <> 'rate' THEN TRUE
            WHEN contains(own.condition, '@') THEN split_part(own.condition, '@', 2) = destination_key.key
            ELSE covered.prefix = covered.stated OR lower(general.destination) = covered.name END"""
        db.execute(f"""INSERT INTO deck_row BY NAME SELECT own.* REPLACE (
                split_part(own.condition, '@', 1) AS condition,
                covered.prefix AS prefix, coalesce(nullif(general.destination, ''), own.destination) AS destination,
                CASE WHEN general.action IN ('close', 'block') OR own.action = 'rate' AND general.action = 'prior'
                    THEN general.action ELSE own.action END AS action,
                CASE WHEN coalesce(general.action, '') NOT IN ('close', 'block') THEN {rate} END AS rate,
                {first_rate} AS first_rate, {", ".join(f'{sql} AS "{term}"' for term, sql in terms.items())},
                greatest(own.from_ms, general.from_ms) AS from_ms, least(own.until_ms, general.until_ms) AS until_ms)
            FROM covered
            JOIN {spans_sql("origin_row", "prefix, condition")} own
                ON own.prefix = covered.stated AND own.condition = covered.condition
            {join} {general} general ON general.prefix = covered.general
            LEFT JOIN destination_key ON destination_key.destination = general.destination
            WHERE general.prefix IS NULL
                OR general.from_ms < own.until_ms AND own.from_ms < general.until_ms AND {is_same_destination}""")


def _check_is_per_minute(sheet: Sheet, price: _PriceColumn) -> None:
    """Raise UnusableSheetError unless surcharges are amounts per minute."""
    columns = sheet.price_columns[:1] if price.column is None else [price.column]
    text = " ".join([sheet.title, *(sheet.names[column] for column in columns)]).lower()
    if _PER_CALL.search(text):
        raise UnusableSheetError("surcharges per call are not supported")
    if re.search("%|percent", text):
        raise UnusableSheetError("surcharges in per cent are not supported")


def _find_destination_column(sheet: Sheet, known: Collection[str], without: Collection[int]) -> int:
    """Return the column that names a known destination in every row with a price. Raises UnusableSheetError."""
    rows = [row for row in sheet.rows() if any(row[column] for column in sheet.price_columns)]
    columns = [column for column in sheet.text_columns if column not in without]
    if not columns:
        raise UnusableSheetError("it names neither codes nor destinations")
    unknown = {column: [row[column] for row in rows if name_key(row[column]) not in known] for column in columns}
    # Of a country and a destination, the destination has more different names.
    column = min(columns, key=lambda at: (len(unknown[at]), -len({row[at] for row in rows})))
    if unknown[column]:
        raise UnusableSheetError(f'the rates have no destination named "{unknown[column][0]}"')
    return column


def _names_only_countries(sheet: Sheet) -> bool:
    """Return whether a sheet's destinations may mean whole countries, and not only their fixed networks."""
    names = (parse_destination_name(name) for column in sheet.destination_columns[:1] for name in sheet.values(column))
    return not any(name.countries and name.words for name in names)
