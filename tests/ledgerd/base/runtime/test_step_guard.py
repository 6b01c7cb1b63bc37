"""A guarded wall clock ignores a far forward step until it is undone or confirmed, and follows every other change."""

import time

import pytest

from ledger.util.time_units import DAY_MS
from ledgerd.base.runtime.clock import STEP_GUARD, confirmed_ms, now_ms, system_ms


@pytest.fixture
def step(virtual_machine):
    """Yield a function that moves the machine's clock by some days, while steps of over a week are ignored."""

    def step(days):
        virtual_machine.clock.wall_ns += days * DAY_MS * 1_000_000

    with STEP_GUARD.guarding(7 * DAY_MS):
        yield step


@pytest.mark.parametrize("steps", [[7], [-3_650], [-3_650, 3_650], [6, 6], [365, -365]], ids=str)
def test_small_steps_backward_steps_and_corrections_are_followed(step, steps):
    for days in steps:
        step(days)
        now_ms()
    assert (now_ms(), STEP_GUARD.is_holding) == (system_ms(), False)
    assert confirmed_ms(now_ms(), 5) == 5


def test_time_continues_from_before_a_far_step_and_nothing_is_old(step):
    # An earlier, smaller error must not come back.
    for days in (3, -3):
        step(days)
        before_ms = now_ms()
    # Nor may the time between the last reading and the step be lost: peers would see it as a skew.
    time.sleep(1)
    step(365)
    assert now_ms() == before_ms + 1_000
    time.sleep(10 * DAY_MS / 1000 - 1)
    assert (now_ms(), confirmed_ms(now_ms(), now_ms())) == (before_ms + 10 * DAY_MS, 0)
    step(-365)
    assert (now_ms(), STEP_GUARD.is_holding) == (system_ms(), False)


def test_confirmed_step_is_followed(step):
    step(8)
    assert STEP_GUARD.is_holding
    STEP_GUARD.confirm(system_ms())
    assert (now_ms(), STEP_GUARD.is_holding) == (system_ms(), False)
