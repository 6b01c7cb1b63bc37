"""Prices calls whose numbers an agent lost with its machine, once their CDRs have been sent again.

After a restore, the chain has records that the restored vault lacks. The service may read them before the CDRs are
back, and they then have no price. The same happens on a machine that gets a CDR after the member's other machine has
recorded it.

Source: docs/operate/upkeep.md, "After a restore".
"""

from __future__ import annotations

import time
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final

from ledger.util.time_units import DAY_MS, HOUR_MS
from ledgerd.backup.installation import read_restore_time
from ledgerd.remote import ApiFault, Client
from ledgerd.runtime.clock import now_ms
from ledgerd.settlement.calls.call_database import DatabaseReader
from ledgerd.settlement.calls.live_matching import LookUpNumbers
from ledgerd.settlement.calls.partner_records import RecordToMatch
from ledgerd.settlement.calls.partner_terms import PartnerTerms, TermsChange

INTERVAL_S: Final = 5.0
IDLE_INTERVAL_S: Final = 30.0
SAMPLE_CALLS: Final = 20
"""How many of the calls without a number are looked up each time."""
WATCH_MS: Final = 35 * DAY_MS
"""For how long after a restore CDRs are expected."""


class RestoredCalls:
    """Finds out whether the agents have learned numbers that the database lacks since a restore."""

    def __init__(self, folder: Path, tables: DatabaseReader, look_up_numbers: LookUpNumbers, member_id: str) -> None:
        self._member_id = member_id
        self._tables, self._look_up_numbers = tables, look_up_numbers
        self._backup_ms, self._restored_ms = read_restore_time(folder)
        self._due_s = 0.0
        self.is_watching = True
        """False if the agents cannot learn numbers that the database lacks."""
        self._found = set[str]()
        self._changes = dict[str, TermsChange]()

    def with_changes(self, terms: Sequence[PartnerTerms]) -> list[PartnerTerms]:
        """Return the terms with a change for each partner whose calls have to be read again."""
        changes = dict(self._changes)
        return [
            replace(each, changes=[*each.changes, changes.pop(each.partner)]) if each.partner in changes else each
            for each in terms
        ]

    def find_new_numbers(self, client: Client, terms: Sequence[PartnerTerms]) -> bool:
        """Return whether an agent now has a number that a call lacks. Raises LedgerError."""
        if time.monotonic() < self._due_s:
            return False
        if self._has_several_nodes(client):
            since_ms = now_ms() - WATCH_MS
        elif now_ms() <= self._restored_ms + WATCH_MS:
            since_ms = self._backup_ms - HOUR_MS
        else:
            self._due_s, self.is_watching = time.monotonic() + IDLE_INTERVAL_S, False
            return False
        self._due_s, self.is_watching = time.monotonic() + INTERVAL_S, True
        rows = self._tables.fetch_rows(
            f"""SELECT partner, agreement, record_ours, min(epoch_ms(start)) OVER (PARTITION BY partner),
                epoch_ms(start)
            FROM book.call_row WHERE found_ms >= ? AND seconds_ours > 0 AND coalesce(prefix, '') = ''
                AND outcome <> 'duplicate' ORDER BY random() LIMIT {SAMPLE_CALLS}""",
            [since_ms],
        )
        by_agreement = {(each.partner, each.agreement): each for each in terms}
        for partner, agreement, place, first_ms, start_ms in rows:
            if place in self._found or (agreed := by_agreement.get((partner, agreement))) is None:
                continue
            key = bytes.fromhex(client.get(f"/v1/records/{place}")["record_key"])
            record = RecordToMatch(partner, agreement, True, place, key, 0, start_ms, None, 0, None, None)
            if self._look_up_numbers(agreed, [record])[0].prefix:
                self._found.add(place)
                height = self._tables.read_position().height
                name = f"restored {now_ms()}"
                self._changes[partner] = TermsChange(name, first_ms // DAY_MS, None, height, is_rate=False)
                return True
        return False

    def _has_several_nodes(self, client: Client) -> bool:
        try:
            keys = client.get(f"/v1/keys?member_id={self._member_id}")["keys"]
        except ApiFault:
            # The member may await admission. A node that does not answer is reported by the next request.
            return False
        return len([key for key in keys if "node" in key["roles"] and key["standing"] == "active"]) > 1
