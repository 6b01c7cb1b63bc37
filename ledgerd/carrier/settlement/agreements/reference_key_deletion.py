"""Deletes the partner-reference keys of past days, if both carriers have settled their calls.

Partner references stay on the chain for ever. With the key of a day, anyone can test which numbers were called. The
numbers are therefore only protected after both carriers have deleted the key. A message reports the deletion to the
partner, and asks for the same.

Source: docs/operate/privacy.md, "Links".
"""

from collections.abc import Callable
from functools import partial
from typing import Final, NamedTuple

from ledger.partner_references import move_secrets_forward
from ledger.state.disputes import is_over
from ledger.util.time_units import DAY_MS
from ledgerd.base.runtime.logs import get_log
from ledgerd.carrier.billing.legs.call_database import DatabaseReader
from ledgerd.carrier.billing.statements.own_account_log import OwnAccountLog
from ledgerd.carrier.billing.sums.billing_totals import DestinationLine, read_destination_lines
from ledgerd.carrier.settlement.messages.correspondence import Correspondence
from ledgerd.carrier.settlement.messages.encrypted_messages import MessageContents, ReferenceKeyDeletionNotice
from ledgerd.carrier.settlement.messages.key_store import KeyStore
from ledgerd.carrier.settlement.messages.settlement_client import SettlementClient

STATED_DAYS_MAX: Final = 62
"""Number of days after which the chain accepts no more statements of a day."""

ReadLines = Callable[[str, int, int], list[DestinationLine]]
"""Returns the totals of the calls with a partner, given its name and the first and last day of a period."""


class UnsettledCalls(NamedTuple):
    """The number of calls on consecutive days that have no agreed balance or are in dispute."""

    partner: str
    first_day: int
    last_day: int
    calls: int


def delete_reference_keys(key_store: KeyStore, before_day: int, partner: str = "") -> None:
    """Delete the partner-reference keys of days before ``before_day``. Raises ConfigError, StoreError.

    partner: delete only the keys for this partner; empty: for all.
    """
    with key_store.changing:
        links = key_store.read_reference_keys()
        chosen = [link for link in links if partner in {"", link.member_id}]
        others = [link for link in links if link not in chosen]
        key_store.write_reference_keys([*others, *move_secrets_forward(chosen, before_day)])


def request_reference_key_deletion(settlement: SettlementClient, partner: str, before_day: int) -> None:
    """Tell a partner that our partner-reference keys are deleted, and ask it to delete its own.

    before_day: this is about the keys of all days before this one. Raises ConfigError, ApiFault.
    """
    settlement.send_messages(partner, [MessageContents(forgotten=ReferenceKeyDeletionNotice(before_day))])


def deletion_reports(mail: Correspondence, member: str) -> list[tuple[int, int]]:
    """Return a member's reports of deleted keys: the block of each, and the day before which all were deleted."""
    # A report is never about later days: it would stop all adjustments of periods that have not even begun.
    return [
        (message.height, min(said.before_day, message.time_ms // DAY_MS + 1) if message.time_ms else said.before_day)
        for message in mail.others.values()
        if message.sender == member and (said := message.contents.forgotten) is not None
    ]


def reference_keys_deleted_before(mail: Correspondence, member: str) -> int:
    """Return the day before which a member reported to have deleted all partner-reference keys; 0 without a report."""
    return max((before_day for _, before_day in deletion_reports(mail, member)), default=0)


def find_unsettled_calls(
    settlement: SettlementClient | OwnAccountLog, partner: str, before_day: int, read: ReadLines, *, today: int
) -> list[UnsettledCalls]:
    """Return the unsettled calls before a day, whose partner-reference keys are still needed. Raises LedgerError.

    Calls that are more than STATED_DAYS_MAX days old count as settled: the chain accepts no more statements of them.
    """
    settled = _read_settled_days(settlement, partner)
    first = min(
        (link.day for link in settlement.key_store.read_reference_keys() if link.member_id == partner),
        default=before_day,
    )
    found: list[UnsettledCalls] = []
    for day in range(max(first, today - STATED_DAYS_MAX), min(before_day, today + 1)):
        if day in settled:
            continue
        calls = sum(max(line.ours.calls, line.theirs.calls) for line in read(partner, day, day))
        if found and found[-1].last_day == day - 1 and calls:
            found[-1] = found[-1]._replace(last_day=day, calls=found[-1].calls + calls)
        elif calls:
            found.append(UnsettledCalls(partner, day, day, calls))
    return found


def _read_settled_days(log: SettlementClient | OwnAccountLog, partner: str) -> set[int]:
    if isinstance(log, OwnAccountLog):
        closed = log.read_statements(partner).periods
        return {day for period in closed for day in range(period.first_day, period.last_day + 1)}
    disputed = {state.statement for state in log.disputes_with(partner) if not is_over(state)}
    statements = log.correspondence(partner).statements
    settled = set[int]()
    for entry in log.statements_with(partner):
        if entry.agreed is not None and disputed.isdisjoint([entry.agreed, *entry.digests]):
            # The chain has only the last day of a week or a range.
            period = statements[entry.agreed].statement.period if entry.agreed in statements else entry
            settled.update(range(period.first_day, period.last_day + 1))
    return settled


def delete_requested_reference_keys(settlement: SettlementClient, tables: DatabaseReader, time_ms: int) -> None:
    """Delete the partner-reference keys that partners asked to delete, if all calls of the days are settled.

    time_ms: the present time. Raises LedgerError.
    """
    log = get_log("ledger-settle")
    read = partial(read_destination_lines, tables)
    for partner in sorted(settlement.partners()):
        mail = settlement.correspondence(partner)
        before_day = reference_keys_deleted_before(mail, partner)
        if before_day <= reference_keys_deleted_before(mail, settlement.member_id):
            continue
        unsettled = find_unsettled_calls(settlement, partner, before_day, read, today=time_ms // DAY_MS)
        if unsettled:
            calls = sum(one.calls for one in unsettled)
            log.info("link key deletion: waiting for a balance", partner=partner, calls=calls)
            continue
        delete_reference_keys(settlement.key_store, before_day, partner)
        # After a crash before this, the next check sends the message, because the partner's request is still open.
        request_reference_key_deletion(settlement, partner, before_day)
        hint = "copy the updated links file to your agents"
        log.warning("link keys deleted", partner=partner, links=str(settlement.key_store.links), hint=hint)
