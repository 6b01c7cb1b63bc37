"""Dates, times and durations that are written as bare digits, such as ``28122026`` or ``141030``.

Such digits have a meaning only in a column that is known to have one of these, so ``dates`` does not read them.
"""

import re
from typing import Final, NamedTuple

from ledgerd.base.tables.sql import render_sql


class DigitSpelling(NamedTuple):
    """Digits without separators, of which a spreadsheet may have dropped the leading zeros."""

    digits: int
    pattern: str
    usual: str

    def rewrite(self, cell: str) -> str:
        """Return the usual spelling, or the cell if it has another."""
        found = re.fullmatch(self.pattern, cell.zfill(self.digits) if cell.isdecimal() else cell)
        return found.expand(self.usual) if found else cell

    def fits(self, cell: str) -> bool:
        """Return whether a cell has this spelling."""
        return self.rewrite(cell) != cell

    def sql(self, cell: str) -> str:
        """Return the SQL of ``rewrite``, given that of the cell."""
        text = f"trim({cell})"
        is_short = f"regexp_full_match({text}, '[0-9]{{1,{self.digits}}}')"
        padded = f"CASE WHEN {is_short} THEN lpad({text}, {self.digits}, '0') ELSE {text} END"
        return render_sql(t"regexp_replace({padded:sql}, {f'^{self.pattern}$'}, {self.usual})")


_DAY_OR_MONTH: Final = "(0[1-9]|[12][0-9]|3[01])"
_LONG_DATE: Final = f"{_DAY_OR_MONTH}{_DAY_OR_MONTH}(20[0-9]{{2}})"
_SHORT_DATE: Final = f"(0[1-9]|[1-9][0-9]){_DAY_OR_MONTH}([0-9]{{2}})"
_ANY_CLOCK: Final = "((?:[ T].*:.*)?)"
_BARE_CLOCK: Final = "[ T]?([0-9]{2})([0-9]{2})([0-9]{2})"
SHORT_DATE: Final = DigitSpelling(6, _SHORT_DATE + _ANY_CLOCK, r"\1/\2/\3\4")
DATES: Final = (
    DigitSpelling(8, _LONG_DATE + _ANY_CLOCK, r"\1/\2/\3\4"),
    DigitSpelling(14, _LONG_DATE + _BARE_CLOCK, r"\1/\2/\3 \4:\5:\6"),
    SHORT_DATE,
    DigitSpelling(12, _SHORT_DATE + _BARE_CLOCK, r"\1/\2/\3 \4:\5:\6"),
)
"""The order of day, month and year is then decided as for any other date."""
HHMMSS: Final = DigitSpelling(6, r"([01][0-9]|2[0-3])([0-5][0-9])([0-5][0-9])((?:[.,][0-9]+)?Z?)", r"\1:\2:\3\4")
HHMM: Final = DigitSpelling(4, r"([01][0-9]|2[0-3])([0-5][0-9])", r"\1:\2")
