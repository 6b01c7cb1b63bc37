"""The recorded calls that are listed as possible duplicates, until a person has dismissed them.

Source: docs/operate/release-notes.md, "From earlier releases".
"""

from typing import NamedTuple

from ledgerd.records.vault.vault import Vault

_DISMISSED, _STOPS_CLOSING, _NOTICE = range(3)


class RecordedCopy(NamedTuple):
    """A side that a partner may have twice."""

    key: int
    content: int
    partner: str
    setup_ms: int
    seconds: int
    other_setup_ms: int
    """That of the call which it may repeat."""
    found_ms: int


class RecordedCopies:
    """The recorded copies in the router's vault. Methods block, and raise StoreError."""

    def __init__(self, vault: Vault) -> None:
        self._vault = vault

    def read(self, *, stops_closing: bool = True) -> list[RecordedCopy]:
        """Return those of one kind that have not been dismissed, in the order of their setup."""
        query = """SELECT key, content, partner, setup_ms, seconds, other_setup_ms, found_ms FROM recorded_copy
            WHERE is_open = ? ORDER BY setup_ms, partner"""
        with self._vault.read_connection() as db:
            return list(map(RecordedCopy._make, db.execute(query, (_state_of(stops_closing=stops_closing),))))

    def dismiss(self, until_ms: int, *, stops_closing: bool = True) -> int:
        """Stop listing those of one kind that were found up to a time; return how many calls they are."""
        update = "UPDATE recorded_copy SET is_open = ? WHERE is_open = ? AND found_ms <= ?"
        copies = [copy for copy in self.read(stops_closing=stops_closing) if copy.found_ms <= until_ms]
        with self._vault.transaction() as db:
            db.execute(update, (_DISMISSED, _state_of(stops_closing=stops_closing), until_ms))
        return len({(copy.key, copy.content) for copy in copies})


def _state_of(*, stops_closing: bool) -> int:
    return _STOPS_CLOSING if stops_closing else _NOTICE
