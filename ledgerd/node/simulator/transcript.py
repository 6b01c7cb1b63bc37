"""Records what happens in a simulation, line by line.

Lines are formatted only when somebody reads them, because most transcripts are never read.
"""

from hashlib import sha256
from typing import Any

from ledgerd.node.simulator.sim_chain import GENESIS_MS, SLOT_MS


class Transcript:
    """The transcript of a simulation. Its hash shows whether two runs of a seed were the same."""

    def __init__(self) -> None:
        self._entries: list[tuple[int, str, str, tuple[Any, ...]]] = []

    def add_line(self, now_ms: int, who: str, text: str, *facts: Any) -> None:
        """Add a line: ``text`` formatted with ``facts``. Ids (bytes) are shortened."""
        self._entries.append((now_ms, who, text, facts))

    @property
    def lines(self) -> list[str]:
        """Return the lines, each with the time in slots since genesis."""
        return [_format_line(*part) for part in self._entries]

    @property
    def digest(self) -> str:
        """Return the hash of all lines."""
        return sha256("".join(f"{line}\n" for line in self.lines).encode()).hexdigest()


def _format_line(now_ms: int, who: str, text: str, facts: tuple[Any, ...]) -> str:
    slot, ms = divmod(now_ms - GENESIS_MS, SLOT_MS)
    shown = [fact.hex()[:6] if isinstance(fact, bytes) else fact for fact in facts]
    return f"{slot:4}.{ms:03} {who:>4} {text.format(*shown) if facts else text}"
