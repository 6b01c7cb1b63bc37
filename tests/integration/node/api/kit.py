"""Samples and helpers that several test files share."""

import asyncio

from tests.kits.waiting import WAIT_S

Connection = tuple[asyncio.StreamReader, asyncio.StreamWriter]


async def ends(connection: Connection) -> bool:
    """Tell whether a connection ends by itself."""
    try:
        return await asyncio.wait_for(connection[0].read(), WAIT_S) == b""
    except ConnectionResetError:
        return True
    except TimeoutError:
        return False
