"""Finds the levels of a month in a running node's store."""

import asyncio
from typing import Final

from ledger.state.transition import ChainState
from ledgerd.audit.chain.raw_blocks import read_final_block_range
from ledgerd.base.http.errors import NotFound, Overloaded
from ledgerd.governance.levels.level_history import StoredVotes
from ledgerd.governance.service_level import Level
from ledgerd.node.api.backend import Backend

WRITE_WAIT_S: Final = 2.0
WRITE_POLL_S: Final = 0.005


async def stored_final(node: Backend) -> ChainState:
    """Return the final block, once the store has it too. Raises Overloaded."""
    final = node.engine.final.chain
    for _ in range(int(WRITE_WAIT_S / WRITE_POLL_S)):
        if read_final_block_range(node.store, node.chain_id).final_height >= final.height:
            return final
        await asyncio.sleep(WRITE_POLL_S)
    raise Overloaded("the node is still writing its last final block", hint="Retry in a few seconds")


async def levels_of_month(node: Backend, month: str) -> list[Level]:
    """Return the levels that judge a month. Raises LedgerError."""
    final = await stored_final(node)
    levels = await asyncio.to_thread(lambda: StoredVotes(node.store, node.genesis, final).levels_at_end(month))
    return [adopted.level for adopted in levels.levels]


async def find_level(node: Backend, name: str, month: str) -> Level:
    """Return the level with this name that judges a month. Raises LedgerError."""
    by_name = {level.name: level for level in await levels_of_month(node, month)}
    if name not in by_name:
        what = "no such level was in force at the end of this month"
        raise NotFound(what, where="level", expected=" | ".join(by_name), actual=name)
    return by_name[name]
