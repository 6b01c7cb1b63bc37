"""Stores the sides of calls that are leaving one account, until another has them with their corrected times.

Source: docs/settle/balances.md, "Correct your trunks".
"""

from collections.abc import Collection, Sequence
from typing import Final, NamedTuple

import msgspec

from ledger.util.time_units import QUARTER_HOUR_MS
from ledgerd.carrier.mediation.routed_calls.withdrawn_calls import WithdrawnCall
from ledgerd.records.vault.vault import Vault

READ_MOVES: Final = 10_000

MoveKey = tuple[int, bytes]


class OpenMove(msgspec.Struct, frozen=True, array_like=True, kw_only=True):
    """One side of a call, between two accounts."""

    side: bytes
    """A short keyed hash that tells it from others with the same setup time."""
    chain: str
    partner: str
    call: WithdrawnCall
    """With ``chain`` and ``partner``, a record whose vault has the Call-ID."""
    billed_ms: int
    leaves: tuple[str, str, str] | None
    """The chain, partner and place of the record to withdraw or turn round; None once that is done."""
    new_partner: str
    """Empty if the call was not passed on."""
    new_direction: str
    bystanders: frozenset[str] = frozenset()
    """Partners with a record that looks the same, because the call passed the carrier twice."""
    began_ms: int
    reason: str
    actor: str
    is_loop: bool = False
    """Whether one partner has both sides of the call, and so needs a record for each."""
    shift_ms: int | None = None
    """The time shift that the call had in its former account."""
    takes_back: bool = False
    """Whether the move itself withdraws ``leaves``, which is in the account of another partner than ``partner``."""

    @property
    def key(self) -> MoveKey:
        """What identifies the side in any account."""
        return self.call.setup_ms, self.side

    @property
    def billed_seconds(self) -> int:
        """The corrected duration, rounded up."""
        return -(-self.billed_ms // 1000)

    @property
    def is_watched(self) -> bool:
        """Whether an account has to change, now or when the CDR is sent again."""
        return bool(self.leaves or self.new_partner) or self.is_corrected

    @property
    def awaited_partner(self) -> str:
        """The partner at the call's other side, if the move waits until a person applies the trunks to that one."""
        if self.leaves is None or self.leaves[1] == self.partner or self.takes_back:
            return ""
        is_taken_back = self.partner == self.new_partner and self.call.standing != "turns"
        return "" if is_taken_back else self.leaves[1]

    @property
    def is_corrected(self) -> bool:
        """Whether the call is billed with another duration or start than its CDR has."""
        return self.billed_ms != self.call.talk_ms or bool(self.shift_ms)


class MoveGroup(NamedTuple):
    """The open moves of a quarter of an hour that have yet to change one partner's account."""

    slot_ms: int
    partner: str
    is_leaving: bool
    calls: int
    seconds: int
    began_ms: int
    holder: str = ""
    """The ``awaited_partner`` of one of them, or of a move at the other side of its call."""


_decode: Final = msgspec.msgpack.Decoder(OpenMove).decode


class OpenMoves:
    """The open moves in the router's vault. Methods block, and raise StoreError."""

    def __init__(self, vault: Vault) -> None:
        self._vault = vault

    def save(self, moves: Sequence[OpenMove], finished: Sequence[MoveKey] = ()) -> None:
        """Add or replace some moves, and delete others."""
        rows = [
            (
                *move.key,
                move.billed_seconds,
                move.began_ms,
                move.leaves[1] if move.leaves else "",
                move.new_partner,
                move.is_watched,
                msgspec.msgpack.encode(move),
            )
            for move in moves
        ]
        with self._vault.transaction() as db:
            db.executemany("INSERT OR REPLACE INTO open_move VALUES (?, ?, ?, ?, ?, ?, ?, ?)", rows)
            db.executemany("DELETE FROM open_move WHERE setup_ms = ? AND side = ?", finished)

    def find(self, setups_ms: Collection[int]) -> dict[MoveKey, OpenMove]:
        """Return the moves of the calls that were set up at one of some times."""
        query = "SELECT encoded FROM open_move WHERE setup_ms IN (SELECT value FROM json_each(?))"
        with self._vault.read_connection() as db:
            moves = [_decode(encoded) for (encoded,) in db.execute(query, (str(list(setups_ms)),))]
        return {move.key: move for move in moves}

    def read_watched(self, after: MoveKey) -> list[OpenMove]:
        """Return the next moves for which an account may have to change."""
        query = """SELECT encoded FROM open_move WHERE (setup_ms, side) > (?, ?) AND is_watched
            ORDER BY setup_ms, side LIMIT ?"""
        with self._vault.read_connection() as db:
            return [_decode(encoded) for (encoded,) in db.execute(query, (*after, READ_MOVES))]

    def read_corrected(self, from_ms: int, until_ms: int) -> list[OpenMove]:
        """Return the moves of calls with corrected times that were set up within a span of time."""
        query = "SELECT encoded FROM open_move WHERE setup_ms >= ? AND setup_ms < ? AND is_watched"
        with self._vault.read_connection() as db:
            moves = (_decode(encoded) for (encoded,) in db.execute(query, (from_ms, until_ms)))
            return [move for move in moves if move.is_corrected]

    def count(self, from_ms: int, until_ms: int) -> list[MoveGroup]:
        """Return the moves of the calls that were set up within a span of time."""
        query = """SELECT setup_ms / :slot * :slot AS slot, iif(value, leaves, joins) AS partner, value,
                count(*), sum(seconds), max(began_ms)
            FROM open_move, json_each('[0, 1]') WHERE setup_ms >= :from AND setup_ms < :until AND partner != ''
            GROUP BY slot, partner, value"""
        leaving = "SELECT encoded FROM open_move WHERE setup_ms >= :from AND setup_ms < :until AND leaves != ''"
        values = {"slot": QUARTER_HOUR_MS, "from": from_ms, "until": until_ms}
        holders = dict[tuple[int, str], str]()
        with self._vault.read_connection() as db:
            groups = [MoveGroup(*row) for row in db.execute(query, values)]
            for move in (_decode(encoded) for (encoded,) in (db.execute(leaving, values) if groups else ())):
                if holder := move.awaited_partner:
                    slot_ms = move.call.setup_ms // QUARTER_HOUR_MS * QUARTER_HOUR_MS
                    holders[slot_ms, holder] = holders[slot_ms, move.new_partner] = holder
        return [group._replace(holder=holders.get((group.slot_ms, group.partner), "")) for group in groups]
