"""A time is confirmed by f + 1 other voters who have recently reported one within 30 seconds of it."""

from hypothesis import given
from hypothesis import strategies as st

from consensus.reported_times import ReportedTimes
from consensus.votes import VotingSet
from ledgerd.node.simulator.sim_chain import SLOT_MS, member_name, producer_key
from tests.consensus.bench_kit import Bench

NOW = 1_000_000
OFFSETS = st.sampled_from([0, 30, -30, 31, -31, 86_400])
TOLERATED = {1: 0, 2: 0, 3: 0, 4: 1, 7: 2}
SETS: dict[int, tuple[VotingSet, ...]] = {count: tuple(Bench(count).observer.head.next_voting) for count in TOLERATED}


@given(st.sampled_from(sorted(TOLERATED)), st.dictionaries(st.integers(0, 8), st.tuples(OFFSETS, OFFSETS)))
def test_only_recent_and_near_reports_of_other_voters_count(voters: int, reports: dict[int, tuple[int, int]]) -> None:
    """Member 0 is the node's own, and those from ``voters`` on have no vote."""
    times = ReportedTimes([producer_key(0).key_id], SLOT_MS)
    for number, (peer_offset, own_offset) in reports.items():
        times.add(member_name(number), peer_slot=NOW + peer_offset, own_slot=NOW + own_offset)
    agreeing = [number for number, offsets in reports.items() if 0 < number < voters and max(map(abs, offsets)) <= 30]
    assert times.confirms(NOW, SETS[voters]) == (len(agreeing) > TOLERATED[voters])
    assert times.is_sole_voter(SETS[voters]) == (voters == 1)
