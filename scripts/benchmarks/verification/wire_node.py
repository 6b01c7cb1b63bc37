"""A node that tells the other carriers' nodes of calls all the time, and writes down how soon it hears of theirs.

Run as ``python -m benchmarks.verification.wire_node --config NODE.toml`` in the place of ``ledgerd``. The lines are in
``heard`` beside that file: when the call was announced, by the wall clock, and how long it took until it was known
here, both in microseconds.
"""

import asyncio
import sys
import time
from pathlib import Path
from typing import Final

from ledgerd.base.runtime.logs import run_in_background
from ledgerd.call_verification.messages import CallAnnouncement, CallMessage
from ledgerd.call_verification.service import call_service
from ledgerd.call_verification.service.call_messenger import CallMessenger
from ledgerd.cli.ledgerd import main

EVERY_S: Final = 0.01


class BusyWire(CallMessenger):
    """A wire on which calls are announced a hundred times a second."""

    async def run(self) -> None:
        """See ``CallMessenger.run``."""
        heard = (
            Path(sys.argv[sys.argv.index("--config") + 1]).with_name("heard").open("w", buffering=1, encoding="ascii")
        )

        def note(_member_id: str, message: CallMessage) -> None:
            sent_us = int.from_bytes(message.announcement_id)
            heard.write(f"{sent_us} {time.time_ns() // 1_000 - sent_us}\n")

        self.on_message = note
        announcing = run_in_background(self._announce())
        try:
            await super().run()
        finally:
            announcing.cancel()
            heard.close()

    async def _announce(self) -> None:
        own = self._member_of(self._own_id)
        while True:
            await asyncio.sleep(EVERY_S)
            for member_id in self._node.state.members:
                if member_id != own:
                    sent = (time.time_ns() // 1_000).to_bytes(16)
                    self.send(member_id, CallAnnouncement(sent, "442071838750", "4930901820", bytes(16), 0))


if __name__ == "__main__":
    call_service.CallMessenger = BusyWire  # type: ignore[misc]
    main()
