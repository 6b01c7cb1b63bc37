"""Decides whether a valid transaction may be in a certain block: by its key, rules, size and times.

This needs only the summary that ``ledger.state.validation`` made when the transaction arrived.

Source: docs/spec/protocol.md, "Transaction".
"""

from ledger.errors import UnusableTransaction
from ledger.genesis import Parameters
from ledger.state.daily_record_digests import AHEAD_SLOTS, earliest_setup_minute
from ledger.state.protocol_versions import role_of
from ledger.state.state import State
from ledger.state.validation import CheckedTransaction, wrong_key_error
from ledger.util.time_units import DAY_MS, MINUTE_MS


def member_limits_in_block(parameters: Parameters) -> tuple[int, int]:
    """Return how many records, and how many bytes of transactions, one member may have in a block."""
    share = parameters.member_share_milli
    return parameters.block_records_max * share // 1000, parameters.block_bytes_max * share // 1000


class BlockTransactionChecker:
    """Checks the transactions of one block like ``check_for_block``, but faster.

    A key that signs several transactions of records is looked up only once.
    """

    def __init__(self, state: State, block_time_ms: int) -> None:
        parameters = state.parameters
        self._state = state
        self._time_ms = block_time_ms
        self._rule_set = state.rule_set
        self._version = state.protocol.version
        self._records_max, self._bytes_max = member_limits_in_block(parameters)
        self._latest_ms = block_time_ms + AHEAD_SLOTS * parameters.slot_ms
        self._earliest_ms = block_time_ms - parameters.record_window_ms
        self._first_minute = earliest_setup_minute(state)
        self._signers: set[tuple[bytes, str]] = set()
        """Keys whose records were accepted in this block, with their members."""

    def check(self, tx: CheckedTransaction) -> None:
        """Raise UnusableTransaction if a transaction may not be in the block; see ``check_for_block``."""
        envelope = tx.envelope
        if (
            tx.payload is None
            and (envelope.key_id, envelope.member_id) in self._signers
            and tx.rule_set == self._rule_set
            and tx.version <= self._version
            and envelope.item_count <= self._records_max
            and tx.size <= self._bytes_max
            and envelope.created_ms <= self._latest_ms
            and self._time_ms < envelope.expires_ms
            and self._earliest_ms <= tx.first_end_ms
            and tx.last_end_ms <= self._latest_ms
            and self._first_minute <= tx.minutes[0].minute
        ):
            return
        check_for_block(tx, self._state, self._time_ms)
        if tx.payload is None:
            self._signers.add((envelope.key_id, envelope.member_id))


def check_for_block(tx: CheckedTransaction, state: State, block_time_ms: int) -> None:
    """Raise UnusableTransaction if a transaction may not be in the block at ``block_time_ms``.

    state: the state of the chain before the block's transactions.
    """
    envelope = tx.envelope
    slack_ms = AHEAD_SLOTS * state.parameters.slot_ms
    # [IGNORE] The signing key still belongs to the member, and may sign this kind of transaction
    key = state.key_with_role(envelope.key_id, role_of(envelope.kind))
    if key is None or key.member_id != envelope.member_id:
        raise wrong_key_error(envelope)
    # [IGNORE] The transaction was checked under the rules in force
    if not tx.is_checked_for(state):
        raise UnusableTransaction(
            "the rules have changed since the transaction was validated",
            where="rule_set",
            expected=state.rule_set,
            actual=tx.rule_set,
        )
    # [IGNORE] The transaction alone fits into the member's share of a block
    records_max, bytes_max = member_limits_in_block(state.parameters)
    if tx.record_count > records_max or tx.size > bytes_max:
        raise UnusableTransaction(
            "the transaction exceeds a member's share of a block",
            where="items",
            expected=f"<= {records_max} records and <= {bytes_max} bytes",
            actual=f"{tx.record_count} records in {tx.size} bytes",
            hint="Split it into smaller transactions",
        )
    # [IGNORE] The transaction has not expired, and was not created in the future
    if envelope.expires_ms <= block_time_ms:
        raise UnusableTransaction(
            "expired", where="envelope.expires_ms", expected=f"> {block_time_ms}", actual=envelope.expires_ms
        )
    if envelope.created_ms > block_time_ms + slack_ms:
        raise UnusableTransaction(
            "the transaction's creation time is in the future",
            where="envelope.created_ms",
            expected=f"<= {block_time_ms + slack_ms}",
            actual=envelope.created_ms,
        )
    if tx.payload is not None:
        return
    # [IGNORE] Each record ends within the chain's record window
    if tx.first_end_ms < block_time_ms - state.parameters.record_window_ms:
        age_days = (block_time_ms - tx.first_end_ms) // DAY_MS
        raise UnusableTransaction(
            "a record is older than the chain's record window",
            where="end_ms",
            expected=f">= {block_time_ms - state.parameters.record_window_ms}",
            actual=tx.first_end_ms,
            hint=f"The oldest call ended {age_days:,} days ago" if age_days > 1 else "",
        )
    if tx.last_end_ms > block_time_ms + slack_ms:
        raise UnusableTransaction(
            "a record ends in the future",
            where="end_ms",
            expected=f"<= {block_time_ms + slack_ms}",
            actual=tx.last_end_ms,
        )
    first_minute = earliest_setup_minute(state)
    # [IGNORE] No call was set up before the oldest minute in which the state can still find its duplicates
    if tx.minutes[0].minute < first_minute:
        raise UnusableTransaction(
            "the call was set up before the chain's retention cutoff",
            where="setup_ms",
            expected=f">= {first_minute * MINUTE_MS}",
            actual=tx.minutes[0].minute * MINUTE_MS,
        )
