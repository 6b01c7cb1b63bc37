"""How much of its spool the router reads in one step."""

from typing import Final

from ledgerd.agent.spool.spool import GROUP_BYTES_MAX

READ_DOCUMENTS: Final = 2_000
"""So many documents are worth a step without waiting for more."""
READ_DOCUMENTS_MAX: Final = 8_000
"""A backlog is read in larger steps, which share their commits and queries. One takes a few seconds."""
READ_BYTES: Final = GROUP_BYTES_MAX // 2
