"""What the queries for records have in common: how far they look, and how they pass many keys."""

from collections.abc import Iterable


def integers_sql(parameter: str) -> str:
    """Return a subquery of the integers in a parameter that ``join_integers`` made."""
    return f"(SELECT try_cast(unnest(string_split({parameter}, ' ')) AS BIGINT))"


def join_integers(values: Iterable[int | None]) -> str:
    """Return integers as one parameter, which DuckDB reads much faster than a list. None is left out."""
    return " ".join([str(value) for value in values if value is not None])
