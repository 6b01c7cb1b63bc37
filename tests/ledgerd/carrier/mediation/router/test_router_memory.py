"""The service seldom collects garbage, so a step must be freed without that."""

import gc

import pytest

from ledgerd.carrier.mediation.routed_calls.held_calls import RoutedCall
from tests.ledgerd.carrier.mediation.duplicates.test_zone_copies import (
    NO_ID,
    changed,
    draw_calls,
    in_minutes,
    translated,
)
from tests.ledgerd.carrier.mediation.router.sources_kit import Carrier

pytestmark = pytest.mark.usefixtures("fixed_date")


async def test_no_routed_call_stays_in_a_reference_cycle(tmp_path):
    calls = draw_calls(20)
    async with Carrier(tmp_path) as alpha:
        gc.collect()
        gc.set_debug(gc.DEBUG_SAVEALL)
        try:
            await alpha.send(*calls)
            await alpha.load(*changed(calls, translated, in_minutes), without=NO_ID)
            gc.collect()
            garbage = {type(each).__name__ for each in gc.garbage}
        finally:
            gc.set_debug(0)
            gc.garbage.clear()
        assert alpha.doubts()
    assert not garbage & {RoutedCall.__name__, "ReadCall", "CallMatcher"}
