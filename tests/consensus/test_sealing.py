"""The head can still be certified after a long time in which a connected producer withheld a necessary vote."""

from types import SimpleNamespace

from consensus.sealing import is_empty_block_due
from consensus.votes import TARGET_AHEAD_MAX
from ledgerd.setup.founding import DEFAULT_PARAMETERS

YEAR_SLOTS = 365 * 86_400


def test_a_year_without_votes_leaves_a_head_that_can_still_be_certified():
    chain, final = SimpleNamespace(state=SimpleNamespace(parameters=DEFAULT_PARAMETERS)), SimpleNamespace(height=0)
    head = SimpleNamespace(chain=chain, height=1, slot=1, justified_height=0, last_records_height=1)
    pause = 1
    while head.slot < YEAR_SLOTS:
        while not is_empty_block_due(head, final, head.slot + pause, has_active_quorum=True):
            pause += 1
        head.height, head.slot = head.height + 1, head.slot + pause
        assert head.height <= TARGET_AHEAD_MAX // 2
    head.justified_height = head.height
    assert is_empty_block_due(head, final, head.slot + 1, has_active_quorum=True)
