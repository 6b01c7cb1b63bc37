"""The OpenAPI document of the API."""

from __future__ import annotations

import importlib.resources


def openapi_document() -> bytes:
    """Return the OpenAPI 3.1 document that ships with the program."""
    return importlib.resources.files("ledgerd.api").joinpath("openapi.json").read_bytes()
