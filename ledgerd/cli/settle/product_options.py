"""The options of ``ledger-settle agreement propose`` that name the decks of further products.

Source: docs/settle/rates.md, "Products".
"""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path
from typing import Annotated

import typer

from ledger.errors import ConfigError


@dataclass(frozen=True, slots=True)
class ProductOptions:
    """Rate decks besides those of the default product."""

    product_prices: Annotated[
        list[str] | None, typer.Option(metavar="PRODUCT=FILE", help="Your rates for another product; may be repeated.")
    ] = None
    their_product_prices: Annotated[
        list[str] | None, typer.Option(metavar="PRODUCT=FILE", help="The partner's rates for another product.")
    ] = None

    def ours(self) -> dict[str, Path]:
        """Return our decks by product. Raises ConfigError."""
        return _parse_products(self.product_prices or [], "--product-prices")

    def theirs(self) -> dict[str, Path]:
        """Return the partner's decks by product. Raises ConfigError."""
        return _parse_products(self.their_product_prices or [], "--their-product-prices")


def _parse_products(values: list[str], option: str) -> dict[str, Path]:
    files = {}
    for value in values:
        product, _, file = value.partition("=")
        if not file or product in files:
            raise ConfigError("invalid value", option, expected="PRODUCT=FILE, once for each product", actual=value)
        files[product] = Path(file)
    return files
