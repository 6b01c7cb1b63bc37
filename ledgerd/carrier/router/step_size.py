"""How much of its spool the router reads in one step."""

from __future__ import annotations

from typing import Final

from ledgerd.intake.agent.spool.spool import GROUP_BYTES_MAX

READ_DOCUMENTS: Final = 2_000
READ_BYTES: Final = GROUP_BYTES_MAX // 2
