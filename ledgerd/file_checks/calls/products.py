"""Rates the calls of an account that has several products with one supplier.

Its rates are in one table, in which each prefix follows its product, as in ``premium:44``.
"""

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection

PRODUCT_COLUMN: Final = "product"
WITHOUT_PRODUCT_SQL: Final = "split_part(prefix, ':', -1)"


def product_prefix(product: str, prefix: str) -> str:
    """Return the prefix of a product's rate."""
    return f"{product}:{prefix}"


def assign_products(db: DuckDBPyConnection, number: str, *, has_theirs: bool) -> str:
    """Give each call its product, and return the SQL of the text by which it is rated. number: SQL.

    The supplier's record of a call has the product of ours. A call that we lack has our most used product.
    """
    db.execute("""ALTER TABLE ours ADD COLUMN product VARCHAR;
        UPDATE ours SET product = coalesce(texts.product, '') FROM ours_text texts WHERE texts.rowid = ours.row""")
    if has_theirs:
        db.execute("""ALTER TABLE theirs ADD COLUMN product VARCHAR;
            UPDATE theirs SET product = (SELECT product FROM ours GROUP BY 1 ORDER BY count(*) DESC, 1 LIMIT 1);
            UPDATE theirs SET product = ours.product
            FROM pair JOIN ours ON ours.row = pair.ours WHERE pair.theirs = theirs.row""")
    return f"product || ':' || ({number})"
