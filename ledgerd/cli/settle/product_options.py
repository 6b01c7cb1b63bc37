"""The options of ``ledgerctl agreement propose`` that name the decks of each product.

Source: docs/settle/rates.md, "Products".
"""

from dataclasses import dataclass
from pathlib import Path
from typing import Annotated

import typer

from ledger.errors import ConfigError


@dataclass(frozen=True, slots=True)
class ProductOptions:
    """The rate decks of the default product, and of further ones."""

    prices: Annotated[Path | None, typer.Option(help="Rate deck with the rates that you charge (CSV or Excel).")] = None
    their_prices: Annotated[
        Path | None, typer.Option(help="Rate deck with the rates that the partner charges you.")
    ] = None
    product_prices: Annotated[
        list[str] | None, typer.Option(metavar="PRODUCT=FILE", help="Your rates for another product; may be repeated.")
    ] = None
    their_product_prices: Annotated[
        list[str] | None, typer.Option(metavar="PRODUCT=FILE", help="The partner's rates for another product.")
    ] = None

    def our_products(self) -> dict[str, Path]:
        """Return our further decks by product. Raises ConfigError."""
        return _parse_products(self.product_prices or [], "--product-prices")

    def their_products(self) -> dict[str, Path]:
        """Return the partner's further decks by product. Raises ConfigError."""
        return _parse_products(self.their_product_prices or [], "--their-product-prices")


def _parse_products(values: list[str], option: str) -> dict[str, Path]:
    files = {}
    for value in values:
        product, _, file = value.partition("=")
        if not file or product in files:
            raise ConfigError("invalid value", option, expected="PRODUCT=FILE, once for each product", actual=value)
        files[product] = Path(file)
    return files
