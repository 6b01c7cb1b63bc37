"""The client of a ledger's nodes: ``from ledgerd import Client``.

Nothing else of the project is imported from here, so whatever a program's own modules are called, this one works.

Source: docs/develop/client.md.
"""

from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from ledgerd.client.async_client import AsyncClient
    from ledgerd.client.call_record import (
        CallRecord,
        Energy,
        Levels,
        Quality,
        Reading,
        Shown,
        Stalls,
        Stream,
        StreamQuality,
    )
    from ledgerd.client.client import Client
    from ledgerd.client.errors import (
        Busy,
        InvalidReceipt,
        LedgerdError,
        NoAnswer,
        NodeError,
        NotFound,
        Refused,
        TokenRefused,
        WaitTimeout,
        WrongArgument,
    )
    from ledgerd.client.found_records import Filters, FollowedRecord, FoundRecord
    from ledgerd.client.outcome import SubmitResult
    from ledgerd.client.receipt import Receipt, check_receipt

    __version__: str

__all__ = [
    "AsyncClient",
    "Busy",
    "CallRecord",
    "Client",
    "Energy",
    "Filters",
    "FollowedRecord",
    "FoundRecord",
    "InvalidReceipt",
    "LedgerdError",
    "Levels",
    "NoAnswer",
    "NodeError",
    "NotFound",
    "Quality",
    "Reading",
    "Receipt",
    "Refused",
    "Shown",
    "Stalls",
    "Stream",
    "StreamQuality",
    "SubmitResult",
    "TokenRefused",
    "WaitTimeout",
    "WrongArgument",
    "check_receipt",
]

# Imported when first asked for: the commands begin in this package as well, and AsyncClient and receipts stand on
# libraries that take longer to import than all the rest.
_MODULES = {
    "async_client": ("AsyncClient",),
    "call_record": (
        *("CallRecord", "Energy", "Levels", "Quality", "Reading"),
        *("Shown", "Stalls", "Stream", "StreamQuality"),
    ),
    "client": ("Client",),
    "found_records": ("Filters", "FollowedRecord", "FoundRecord"),
    "outcome": ("SubmitResult",),
    "receipt": ("Receipt", "check_receipt"),
}


if not TYPE_CHECKING:
    # Type checkers have the imports above, and find what is misspelt.
    def __getattr__(name: str) -> Any:
        if name == "__version__":
            from importlib.metadata import PackageNotFoundError, version

            try:
                return version("ledgerd")
            except PackageNotFoundError:
                return version("ledgerd-client")
        if name not in __all__:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        module = next((module for module, names in _MODULES.items() if name in names), "errors")
        value = globals()[name] = getattr(import_module(f"ledgerd.client.{module}"), name)
        return value


def __dir__() -> list[str]:
    return __all__
