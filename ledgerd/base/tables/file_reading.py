"""Describes how a file was read: which column was taken for what, and what else it could have been."""

from typing import NamedTuple


class ColumnReading(NamedTuple):
    """The column that a field was read from."""

    field: str
    """As in ``--columns``: ``called``."""
    label: str
    """For people: ``called number``."""
    column: str
    """Empty if the field is calculated from others."""
    format: str = ""
    """Such as ``in seconds`` or ``day first``."""
    alternatives: tuple[str, ...] = ()
    """Other columns whose contents would fit."""


class FileReading(NamedTuple):
    """How one file was read."""

    role: str
    """``ours``, ``theirs``, ``price`` or ``invoice``. ``Choices.ROLE_columns`` corrects the columns."""
    file: str
    names: tuple[str, ...]
    """All its columns."""
    columns: tuple[ColumnReading, ...]
    remarks: tuple[str, ...] = ()
    further_columns: tuple[ColumnReading, ...] = ()
    """Columns that were read, but which a report does not list."""

    def sentence(self) -> str:
        """Return the reading for a report."""
        columns = (
            f"{used.label} = {', '.join(filter(None, (used.column, used.format)))}"
            if used.column
            else f"{used.label} {used.format}"
            for used in self.columns
        )
        return f"{self.file}: {'; '.join(filter(None, [', '.join(columns), *self.remarks]))}"
