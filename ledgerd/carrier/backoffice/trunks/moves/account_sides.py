"""Finds and corrects our records of a call in the accounts of all running chains.

When corrected trunks move a call to another partner, its record is withdrawn from one account, and a new one arrives in
another. To complete the move, the service must find the new record, and give it the corrections of the old one. A
*side* is one such record: a transit call has one in the customer's account, and one in the supplier's.

No account has an index of Call-IDs, which are private. So a call is found in two steps:

1. ``with_times_of`` selects the records with the call's setup time and duration as they are on the chain. The
   constructor loads them by setup time. The database has the times after any *shift* (a correction of a wrong time
   zone), so the query subtracts each record's shift, and widens its range by the largest possible shift.
2. ``of_call`` keeps the withdrawn record itself, and those whose partner reference (``ledger.partner_references``)
   matches the Call-ID under a key of that partner and day.

If an account cannot be searched, ``is_complete`` is false, and the absence of a record proves nothing.

Source: docs/settle/balances.md, "Correct your trunks".
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping
from functools import cache
from typing import Final, NamedTuple

from ledger.errors import LedgerError, StoreError
from ledger.partner_references import ReferencedCall, compute_reference_tokens
from ledger.util.time_units import DAY_MS, MINUTE_MS
from ledgerd.carrier.billing.corrections.corrections import ChangedRecord, normalize_reason, send_changed_records
from ledgerd.carrier.billing.formats.account_parts import SHIFT_DAYS, CorrectionKind, TimeShift, clean_actor
from ledgerd.carrier.billing.legs.call_database import DatabaseReader
from ledgerd.carrier.billing.legs.called_numbers import ASSUMED_MARK
from ledgerd.carrier.billing.legs.partner_records import short_token
from ledgerd.carrier.billing.legs.rereading import reread_height
from ledgerd.carrier.billing.statements.account_log import AccountLog
from ledgerd.carrier.billing.statements.own_account_log import OwnAccountLog
from ledgerd.carrier.billing.terms.correction_history import CorrectionHistory
from ledgerd.carrier.billing.terms.partner_terms import Amendment
from ledgerd.carrier.mediation.routed_calls.withdrawn_calls import WithdrawnCall
from ledgerd.carrier.mediation.trunks.open_moves import OpenMove
from ledgerd.carrier.service.chain_runner import ChainRunner
from ledgerd.records.partners.call_routes import LOOP_SUFFIX
from ledgerd.records.partners.day_keys import key_of_day
from ledgerd.records.vault.vault import Vault

_QUERY: Final = f"""WITH wanted AS (
        SELECT partner, place, start_ms - coalesce(shift_ms, 0) AS setup_ms, talk_ms, call_key, shift_ms
        FROM book.seen
        WHERE is_ours AND start_ms BETWEEN $low AND $high
            AND start_ms - coalesce(shift_ms, 0) IN (SELECT unnest(string_split($setups, ' '))::BIGINT)
    )
    SELECT wanted.*, CASE WHEN trunk LIKE '{ASSUMED_MARK}%' THEN '' ELSE direction END
    FROM wanted JOIN book.call_row calls ON calls.partner = wanted.partner AND record_ours = place
    WHERE outcome <> 'duplicate' AND start_ms BETWEEN $low AND $high"""  # noqa: S608 - a constant


class AccountSide(NamedTuple):
    """One of our records in an account, with its times as they are on the chain."""

    chain: str
    partner: str
    place: str
    setup_ms: int
    talk_ms: int
    call_key: int | None
    shift_ms: int | None
    direction: str
    """Empty if the trunks do not confirm it."""

    @property
    def record(self) -> tuple[str, str, str]:
        """What identifies it in any account, as in ``OpenMove.leaves``."""
        return self.chain, self.partner, self.place

    def may_go(self, direction: str) -> bool:
        """Return whether the record may be of the side with a direction, which is empty if it is unknown."""
        return not direction or self.direction in {"", direction}


class AccountSides:
    """The records that were set up at one of some times. Methods block, and raise LedgerError.

    Attributes:
        is_complete: whether all accounts could be searched.
    """

    def __init__(self, runners: Mapping[str, ChainRunner], setups_ms: Collection[int]) -> None:
        self._clients: dict[str, AccountLog] = {}
        self._by_setup = defaultdict[int, list[AccountSide]](list)
        self._amendments = cache(self._read_amendments)
        self._day_keys = cache(self._read_day_keys)
        self._corrections = cache(self._read_corrections)
        self._shifted_places = cache(self._read_shifted_places)
        self.is_complete = True
        for name, runner in list(runners.items()) if setups_ms else ():
            if (follower := runner.settlement.follower) is None:
                self.is_complete = False
            else:
                self._clients[name] = follower.settlement
                self._search(name, follower.tables, setups_ms)

    def _search(self, chain: str, tables: DatabaseReader, setups_ms: Collection[int]) -> None:
        import duckdb

        margin_ms = SHIFT_DAYS * DAY_MS
        span = {"low": min(setups_ms) - margin_ms, "high": max(setups_ms) + margin_ms}
        try:
            with tables.snapshot() as snapshot:
                self.is_complete &= reread_height(snapshot) is None
                rows = snapshot.fetch_rows(_QUERY, span | {"setups": " ".join(map(str, setups_ms))})
        except duckdb.Error, LedgerError:
            # That chain reports its own failure, and must not stop moves between others.
            self.is_complete = False
            rows = []
        for side in (AccountSide(chain, *row) for row in rows):
            self._by_setup[side.setup_ms].append(side)

    def _client(self, chain: str) -> AccountLog:
        if chain not in self._clients:
            raise StoreError("the chain is not running", where=chain)
        return self._clients[chain]

    def _read_corrections(self, chain: str, partner: str) -> CorrectionHistory:
        return self._client(chain).read_corrections(partner)

    def _read_amendments(self, chain: str, partner: str) -> Mapping[tuple[bool, str], Amendment]:
        return self._corrections(chain, partner).amendments()

    def _read_shifted_places(self, chain: str, partner: str) -> set[str]:
        return self._corrections(chain, partner).shifted_places()

    def _read_day_keys(self, chain: str, partner: str, day: int) -> list[bytes]:
        links = self._client(chain).key_store.read_reference_keys()
        return [key_of_day(link, day) for link in links if link.member_id == partner and link.day - 1 <= day]

    def with_times_of(self, call: WithdrawnCall) -> list[AccountSide]:
        """Return the records with the setup time and the duration of a call."""
        # The database has a corrected direction only once it has read the call again.
        return [
            side._replace(direction=self.amendment(*side.record).direction or side.direction)
            for side in self._by_setup.get(call.setup_ms, ())
            if side.talk_ms == call.talk_ms
        ]

    def of_call(self, call: WithdrawnCall, call_id: str) -> Iterator[AccountSide]:
        """Yield the records of a call, at either side."""
        calls = [ReferencedCall(0, name, "") for name in (call_id, call_id + LOOP_SUFFIX)]
        for side in self.with_times_of(call):
            keys = self._day_keys(side.chain, side.partner, side.setup_ms // DAY_MS)
            tokens = (each.call for key in keys for each in compute_reference_tokens(key, calls))
            if side.place == call.place or side.call_key in map(short_token, tokens):
                yield side

    def amendment(self, chain: str, partner: str, place: str) -> Amendment:
        """Return the last correction of a record, or one that changes nothing."""
        return self._amendments(chain, partner).get((True, place), Amendment(range(0), 0, None))

    def corrected_ms(self, side: AccountSide) -> int | None:
        """Return the corrected duration of a record; 0 if it is withdrawn, None if it is as recorded."""
        return self.amendment(*side.record).talk_ms

    def missing_shift_ms(self, side: AccountSide, move: OpenMove) -> int:
        """Return the shift that a moved record has yet to get: that of its former account, or else of its new one."""
        if side.shift_ms is not None or side.place in self._shifted_places(side.chain, side.partner):
            return 0
        if move.shift_ms is not None:
            return move.shift_ms
        return self._corrections(side.chain, side.partner).shift_since(move.call.block_ms, side.setup_ms) or 0

    def shift(self, shifts_ms: Iterable[tuple[AccountSide, int]], *, reason: str, actor: str) -> None:
        """Shift the times of single records in own accounts."""
        groups = defaultdict[tuple[str, str, int], list[AccountSide]](list)
        for side, shift_ms in shifts_ms:
            groups[side.chain, side.partner, shift_ms // MINUTE_MS].append(side)
        for (chain, partner, minutes), sides in groups.items():
            client = self._client(chain)
            setups_ms = [side.setup_ms for side in sides]
            assert isinstance(client, OwnAccountLog)
            shift = TimeShift(min(setups_ms), max(setups_ms) + 1, minutes, normalize_reason(reason), clean_actor(actor))
            client.add_shift(partner, shift, [side.place for side in sides])

    def correct(
        self, kind: CorrectionKind, values: Iterable[tuple[AccountSide, int]], *, reason: str, actor: str
    ) -> None:
        """Give records their durations or directions, or withdraw them and note the durations that they had."""
        by_account = defaultdict[tuple[str, str], list[ChangedRecord]](list)
        for side, value in values:
            record = ChangedRecord(side.place, side.setup_ms, value)
            by_account[side.chain, side.partner].append(record)
        for (chain, partner), records in by_account.items():
            client = self._client(chain)
            # The reason was written for another partner, and may name it.
            words = reason if client.is_private else "The trunk's assignment was corrected"
            send_changed_records(client, partner, records, kind, reason=words, actor=actor)


def read_call_id(vaults: Iterable[Vault], record_key: bytes) -> str | None:
    """Return the Call-ID of a record; None if it was erased. Raises StoreError."""
    for vault in vaults:
        if (view := vault.private_view(record_key)) is not None and "call_id" in view.fields:
            return view.fields["call_id"].value.decode("utf-8", "surrogatepass")
    return None
