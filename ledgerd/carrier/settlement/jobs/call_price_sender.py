"""Sends partners the destination and price of calls that they did not record.

Only the carrier that recorded a call knows the called number. Without these messages, the two carriers would see
different balances until one of them sends its statement.

Source: docs/settle/partners.md, "Follow the calls".
"""

from collections.abc import Callable
from typing import Final

from ledger.errors import LedgerError
from ledger.util.time_units import DAY_MS
from ledgerd.base.runtime import clock
from ledgerd.base.runtime.logs import get_log
from ledgerd.carrier.billing.legs.call_database import DatabaseReader
from ledgerd.carrier.settlement.calls.disputed_calls import find_partners_lacking_prices
from ledgerd.carrier.settlement.messages.claims import CALL_MESSAGES_MAX
from ledgerd.carrier.settlement.messages.settlement_client import SettlementClient
from ledgerd.carrier.settlement.statements.statement_messages import list_unreported_prices

PAUSE_MS: Final = 480_000
"""Pause after a message to a partner, because the chain accepts only a limited number per day. An agreement ends it."""
DAYS_BACK: Final = 7
"""Number of past days whose calls are sent. Calls of earlier days are sent with the statement."""


class CallPriceSender:
    """Sends each partner the destination and price of calls that only we recorded, and again if the price changes."""

    def __init__(
        self,
        settlement: SettlementClient,
        tables: DatabaseReader,
        now_ms: Callable[[], int] = clock.now_ms,
    ) -> None:
        self._settlement = settlement
        self._tables = tables
        self._now_ms = now_ms
        self._applied: dict[str, int] = {}
        """For each partner, how many changes the calls reflected when all their prices had last been sent."""
        self._due_ms: dict[str, int] = {}
        self._agreements: dict[str, int] = {}
        self._checked_ms: int | None = None
        """The database's time when it was last searched for new calls."""
        self._new_since: dict[str, int] = {}
        """For each partner with new calls whose prices it may lack, the first day of these calls."""
        self._finished_version: object = None

    def send_new_call_prices(self) -> bool:
        """Send the prices of new calls to each partner, at most once in PAUSE_MS; return whether all have been sent.

        Raises LedgerError if no node answers.
        """
        now_ms = self._now_ms()
        if not self._tables.wait_until_synced(0, 0):
            return False
        self._find_new_calls()
        applied = dict(self._tables.fetch_rows("SELECT partner, count(*) FROM book.applied GROUP BY partner"))
        agreements = dict(self._tables.fetch_rows("SELECT partner, count(*) FROM book.calendar GROUP BY partner"))
        # The partner's next statement needs the new prices. It cannot use up our messages this way, because we agreed.
        for partner, _ in agreements.items() - self._agreements.items():
            self._due_ms.pop(partner, None)
        self._agreements = agreements

        def has_news(partner: str) -> bool:
            return partner in self._new_since or self._applied.get(partner) != applied.get(partner, 0)

        partners = sorted(self._settlement.partners())
        for partner in partners:
            if has_news(partner) and now_ms >= self._due_ms.get(partner, 0):
                try:
                    self._send_new_calls(partner, now_ms, applied.get(partner, 0))
                except LedgerError as error:
                    # Go on with the other partners.
                    self._due_ms[partner] = now_ms + PAUSE_MS
                    log = get_log("ledger-settle")
                    log.warning("price notices: sending failed", partner=partner, error=error.sentence())
        return not any(map(has_news, partners))

    def send_after_changes(self, read_version: Callable[[], object]) -> None:
        """Call ``send_new_call_prices``, unless it has left nothing to do since the version of the calls changed."""
        if (version := read_version()) != self._finished_version:
            self._finished_version = version if self.send_new_call_prices() else None

    def _find_new_calls(self) -> None:
        time_ms = self._tables.read_position().time_ms
        if self._checked_ms not in {None, time_ms}:
            for partner, day in find_partners_lacking_prices(self._tables, self._checked_ms or 0).items():
                self._new_since[partner] = min(day, self._new_since.get(partner, day))
        self._checked_ms = time_ms

    def _send_new_calls(self, partner: str, now_ms: int, applied: int) -> None:
        own = self._settlement.member_id
        today = now_ms // DAY_MS
        # A billing day may begin on the day before in UTC.
        first_day = max(self._new_since.get(partner, 0) - 1, today - DAYS_BACK)
        # A new rate or a correction may have changed the prices of calls on any day.
        days = first_day if self._applied.get(partner) == applied else 0, today + 1
        messages = list_unreported_prices(
            self._tables, own, partner, lambda: self._settlement.correspondence(partner), days
        )
        if messages:
            self._settlement.send_messages(partner, messages[:CALL_MESSAGES_MAX])
            self._due_ms[partner] = now_ms + PAUSE_MS
            calls = sum(len(each.calls.calls) for each in messages[:CALL_MESSAGES_MAX] if each.calls is not None)
            get_log("ledger-settle").info("price notice sent", partner=partner, calls=calls)
        if len(messages) <= CALL_MESSAGES_MAX:
            self._applied[partner] = applied
            self._new_since.pop(partner, None)
