"""An agent's requests take a few seconds on any link."""

import pytest

from ledgerd.agent.delivery.request_size import BYTES_MAX, BYTES_MIN, TARGET_MS, RequestSize


@pytest.mark.parametrize("bytes_per_ms", [1, 20, 100, 10_000])
def test_size_follows_a_change_of_the_link(bytes_per_ms):
    size = RequestSize()
    for speed in (10_000, 1, bytes_per_ms):
        size.note_answer(size.bytes_max, size.bytes_max // speed)
    assert size.bytes_max == pytest.approx(min(max(bytes_per_ms * TARGET_MS, BYTES_MIN), BYTES_MAX), rel=0.01)


def test_small_requests_do_not_shrink_the_size_but_failures_do():
    size = RequestSize()
    size.note_answer(BYTES_MAX, 10)
    size.note_answer(300, 400)
    assert size.bytes_max == BYTES_MAX
    for _ in range(10):
        size.note_no_answer()
    assert size.bytes_max == BYTES_MIN
