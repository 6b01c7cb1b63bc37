"""``ledgerd`` without the background updates of its records table.

The table takes whatever CPU time the node leaves, and works on the records of earlier loads. With it, the CPU time of
one load cannot be compared with that of the next.
"""

from __future__ import annotations

from ledgerd.cli.ledgerd import main
from ledgerd.node.api.records import record_endpoints


async def _no_updates(*_arguments: object) -> None:
    """Leave the table as it is."""


if __name__ == "__main__":
    record_endpoints.keep_table_updated = _no_updates  # type: ignore[attr-defined,assignment]
    main()
