"""Groups a member's covered calls by gateway, source, prefix, codec and hour, and ranks the groups.

A group's rank is its number of bad calls above the limit. The greatest share would put a gateway with one call first,
and the most bad calls merely the busiest one.

Source: docs/operate/service-levels.md, "Find the cause of a breach".
"""

from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Final, NamedTuple, get_args

import msgspec

from ledger.cdr import record_keys_of_calls
from ledger.models.tables import CODECS
from ledger.util.time_units import DAY_MS, HOUR_MS
from ledgerd.base.schemas.levels import CauseGroup, CauseKind, CauseRanking
from ledgerd.governance.levels.results import allowance_left

GROUPS_MAX: Final = 10
"""Number of groups in each ranking."""
UNKNOWN: Final = "(unknown)"
ERASED: Final = "(erased)"
NOT_STORED: Final = "(not stored on this node)"


class PrivateGroups(NamedTuple):
    """The groups of a call that only the member's vault knows. A CDR may name a gateway in several ways."""

    gateways: Sequence[str]
    sources: Sequence[str]
    prefix: str

    @classmethod
    def all_named(cls, name: str) -> PrivateGroups:
        """Return the groups of a call about which nothing can be said, for this reason."""
        return cls([name], [name], name)


class _Call(msgspec.Struct, array_like=True, gc=False):
    """The first fields of a record of any version."""

    version: int
    service: int
    leg: int
    party_commitment: msgspec.Raw
    call_commitment: bytes
    setup_ms: int
    answer_ms: int
    end_ms: int
    sip_code: int
    q850_cause: int
    released_by: int
    codec: int


_decode_call: Final = msgspec.msgpack.Decoder(_Call).decode
_HOURS: Final = [f"{hour:02}:00-{hour:02}:59" for hour in range(24)]
_NOT_STORED: Final = PrivateGroups.all_named(NOT_STORED)


class CauseCounter:
    """Counts the covered and the bad calls of each group.

    Attributes:
        calls: how many it has counted.
    """

    def __init__(self, member_id: str, find_groups: Callable[[list[bytes]], Mapping[bytes, PrivateGroups]]) -> None:
        """find_groups: returns the groups of those record keys that the vault has."""
        self.calls = 0
        self._member_id = member_id
        self._find_groups = find_groups
        self._covered = {kind: Counter[str]() for kind in get_args(CauseKind)}
        self._bad = {kind: Counter[str]() for kind in get_args(CauseKind)}

    def add(self, judged: Sequence[tuple[bytes, bool]]) -> None:
        """Count covered calls, each given as its encoded record and whether it is bad."""
        calls = [_decode_call(item) for item, _ in judged]
        keys = record_keys_of_calls(self._member_id, [(call.call_commitment, call.leg) for call in calls])
        groups_by_key = self._find_groups(keys)
        covered = [(call, groups_by_key.get(key, _NOT_STORED)) for call, key in zip(calls, keys, strict=True)]
        _count(self._covered, covered)
        _count(self._bad, [call for call, (_, is_bad) in zip(covered, judged, strict=True) if is_bad])
        self.calls += len(calls)

    def rankings(self, max_ppm: int) -> list[CauseRanking]:
        """Return the worst groups of each kind."""
        return [
            CauseRanking(kind, len(covered), _worst(covered.items(), self._bad[kind], max_ppm))
            for kind, covered in self._covered.items()
        ]


def _count(counters: Mapping[str, Counter[str]], calls: Sequence[tuple[_Call, PrivateGroups]]) -> None:
    counters["gateway"].update(name for _, groups in calls for name in groups.gateways)
    counters["source"].update(name for _, groups in calls for name in groups.sources)
    counters["prefix"].update(groups.prefix for _, groups in calls)
    counters["codec"].update(_codec_name(call.codec) for call, _ in calls)
    counters["hour"].update(_HOURS[call.setup_ms % DAY_MS // HOUR_MS] for call, _ in calls)


def _codec_name(row: int) -> str:
    return CODECS[row].name if row and row in CODECS else UNKNOWN


def _worst(covered: Iterable[tuple[str, int]], bad: Counter[str], max_ppm: int) -> list[CauseGroup]:
    groups = [CauseGroup(name, calls, bad[name], -allowance_left(max_ppm, calls, bad[name])) for name, calls in covered]
    # Among the groups within the limit, those with bad calls say most, and then the largest.
    groups.sort(key=lambda group: (-max(0, group.excess), -group.bad, -group.covered, group.name))
    return groups[:GROUPS_MAX]
