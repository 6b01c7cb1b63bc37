"""Prices calls whose numbers an agent lost with its machine, once their CDRs have been sent again.

After a restore, the chain has records that the restored vault lacks. The service may read them before the CDRs are
back, and they then have no price. The same happens on a machine that gets a CDR after the member's other machine has
recorded it, and after a return to a disk snapshot, whose only trace is a record that no agent knows. On
the carrier's chain, it happens if the database is rebuilt while the vault is an older copy.

Source: docs/operate/backup.md, "After a restore".
"""

import time
from collections.abc import Callable, Sequence
from dataclasses import replace
from http import HTTPStatus
from pathlib import Path
from typing import Final

from ledger.util.time_units import DAY_MS, HOUR_MS
from ledgerd.backup.installation import read_restore_time
from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.billing.legs.call_database import DatabaseReader
from ledgerd.carrier.billing.legs.called_numbers import UNKNOWN_NUMBER, HashedCalledNumber, LookUpNumbers
from ledgerd.carrier.billing.legs.partner_records import RecordToMatch
from ledgerd.carrier.billing.terms.partner_terms import PartnerTerms, TermsChange
from ledgerd.remote import ApiFault, Client

INTERVAL_S: Final = 5.0
IDLE_INTERVAL_S: Final = 30.0
UNKNOWN_INTERVAL_S_MAX: Final = 300.0
"""Without a known restore, the CDRs may never arrive, so the interval doubles up to this."""
SAMPLE_CALLS: Final = 20
"""How many of the calls without a number are looked up each time."""
WATCH_MS: Final = 35 * DAY_MS
"""For how long after a restore CDRs are expected."""
_WITHOUT_NUMBER: Final = """FROM book.call_row
    WHERE found_ms >= ? AND seconds_ours > 0 AND coalesce(prefix, '') = '' AND outcome <> 'duplicate'"""


class RestoredCalls:
    """Finds out whether the agents have learned numbers that the database lacks since a restore."""

    def __init__(
        self,
        folder: Path,
        tables: DatabaseReader,
        look_up_numbers: LookUpNumbers,
        member_id: str,
        *,
        has_local_agent: bool,
        read_resent_ms: Callable[[], int],
    ) -> None:
        """has_local_agent: whether the only agent runs in this process, so that it should know every record.

        read_resent_ms: returns when a person last confirmed that lost CDRs were resent; 0 if that never happened.
        """
        self._member_id = member_id
        self._has_local_agent = has_local_agent
        self._may_have_unknown = has_local_agent
        self._unknown_interval_s = INTERVAL_S
        self._read_resent_ms = read_resent_ms
        self._resent_ms = 0
        self._tables = tables
        self._look_up_numbers = look_up_numbers
        self._backup_ms, self._restored_ms = read_restore_time(folder)
        self._due_s = 0.0
        self.is_watching = True
        """Whether a restore or a second machine is known, so that the agents are expected to learn numbers."""
        self._found = set[str]()
        self._changes = dict[str, TermsChange]()

    @property
    def is_due(self) -> bool:
        """Whether ``find_new_numbers`` has to be called even without new blocks."""
        is_unknown_due = self._may_have_unknown and time.monotonic() >= self._due_s
        return self.is_watching or is_unknown_due or self._has_new_confirmation

    @property
    def _has_new_confirmation(self) -> bool:
        return self._may_have_unknown and self._read_resent_ms() > self._resent_ms

    def look_up_numbers(self, terms: PartnerTerms, records: Sequence[RecordToMatch]) -> Sequence[HashedCalledNumber]:
        """Return the called numbers of records that are being read, and watch unknown ones. Raises LedgerError."""
        numbers = self._look_up_numbers(terms, records)
        is_unknown = (number is UNKNOWN_NUMBER or number.is_lost for number in numbers)
        if self._has_local_agent and not self._may_have_unknown and any(is_unknown):
            self._may_have_unknown = True
            self._unknown_interval_s = INTERVAL_S
            self._due_s = min(self._due_s, time.monotonic() + INTERVAL_S)
        return numbers

    def with_changes(self, terms: Sequence[PartnerTerms]) -> list[PartnerTerms]:
        """Return the terms with a change for each partner whose calls have to be read again."""
        changes = dict(self._changes)
        return [
            replace(each, changes=[*each.changes, changes.pop(each.partner)]) if each.partner in changes else each
            for each in terms
        ]

    def find_new_numbers(self, client: Client, terms: Sequence[PartnerTerms]) -> bool:
        """Return whether an agent now has a number that a call lacks. Raises LedgerError."""
        if self._has_new_confirmation and self._follow_confirmation():
            return True
        if time.monotonic() < self._due_s:
            return False
        if (since_ms := self._schedule(client)) is None:
            return False
        rows = self._tables.fetch_rows(
            f"""SELECT partner, agreement, record_ours, min(epoch_ms(start)) OVER (PARTITION BY partner),
                epoch_ms(start)
            {_WITHOUT_NUMBER} ORDER BY random() LIMIT {SAMPLE_CALLS}""",
            [since_ms],
        )
        self._may_have_unknown &= bool(rows)
        by_agreement = {(each.partner, each.agreement): each for each in terms}
        for partner, agreement, place, first_ms, start_ms in rows:
            if place in self._found or (agreed := by_agreement.get((partner, agreement))) is None:
                continue
            if (key := _find_record_key(client, place)) is None:
                continue
            record = RecordToMatch(
                partner=partner,
                agreement=agreement,
                is_ours=True,
                place=place,
                record_key=key,
                leg=0,
                start_ms=start_ms,
                answer_ms=None,
                talk_ms=0,
                call_key=None,
                number_key=None,
            )
            if self._look_up_numbers(agreed, [record])[0].prefix:
                self._found.add(place)
                self._unknown_interval_s = INTERVAL_S
                height = self._tables.read_position().height
                name = f"restored {now_ms()}"
                self._changes[partner] = TermsChange(name, first_ms // DAY_MS, None, height, is_rate=False)
                return True
        return False

    def _follow_confirmation(self) -> bool:
        """Have all recent calls without a number read again, which a sample may miss; return whether there are any."""
        resent_ms = self._read_resent_ms()
        height = self._tables.read_position().height
        query = f"SELECT partner, min(start_ms) // {DAY_MS} {_WITHOUT_NUMBER} GROUP BY partner"
        rows = self._tables.fetch_rows(query, [now_ms() - WATCH_MS]) if now_ms() <= resent_ms + WATCH_MS else []
        for partner, first_day in rows:
            self._changes[partner] = TermsChange(f"resent {resent_ms}", first_day, None, height, is_rate=False)
        # The last CDRs may still be on their way.
        self._resent_ms = resent_ms
        self._unknown_interval_s = INTERVAL_S
        self._due_s = min(self._due_s, time.monotonic() + INTERVAL_S)
        return bool(rows)

    def _schedule(self, client: Client) -> int | None:
        """Set the time of the next search. Return since when calls are searched now; None if none are."""
        since_ms: int | None = now_ms() - WATCH_MS
        if self._has_several_nodes(client):
            interval_s = INTERVAL_S
            self.is_watching = True
        elif now_ms() <= self._restored_ms + WATCH_MS:
            interval_s = INTERVAL_S
            self.is_watching = True
            since_ms = self._backup_ms - HOUR_MS
        elif self._may_have_unknown:
            interval_s = self._unknown_interval_s
            self.is_watching = False
            self._unknown_interval_s = min(2 * interval_s, UNKNOWN_INTERVAL_S_MAX)
        else:
            interval_s = IDLE_INTERVAL_S
            self.is_watching = False
            since_ms = None
        self._due_s = time.monotonic() + interval_s
        return since_ms

    def _has_several_nodes(self, client: Client) -> bool:
        try:
            keys = client.get(f"/v1/keys?member_id={self._member_id}")["keys"]
        except ApiFault:
            # The member may await admission. A node that does not answer is reported by the next request.
            return False
        return len([key for key in keys if "node" in key["roles"] and key["standing"] == "active"]) > 1


def _find_record_key(client: Client, place: str) -> bytes | None:
    """Return None for a record that the node lacks, such as one from an account's former chain. Raises ApiFault."""
    try:
        return bytes.fromhex(client.get(f"/v1/records/{place}")["record_key"])
    except ApiFault as error:
        if error.status in {HTTPStatus.NOT_FOUND, HTTPStatus.GONE}:
            return None
        raise
