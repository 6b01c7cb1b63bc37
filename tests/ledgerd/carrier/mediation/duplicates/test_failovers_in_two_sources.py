"""A failover that a platform and an export both have counts once in the answer ratio of each partner."""

import json
from collections import Counter
from datetime import UTC, datetime
from typing import NamedTuple

import pytest

from tests.ledgerd.carrier.mediation.router.sources_kit import Call, Carrier

pytestmark = pytest.mark.usefixtures("fixed_date")
BUSY = Call(talk_ms=0)


class Attempt(NamedTuple):
    """The row of an export without Call-IDs."""

    call: Call
    sip_code: int
    is_last: bool

    def row(self):
        end = datetime.fromtimestamp((self.call.setup_ms + self.call.ring_ms) // 1000, UTC)
        cells = {"End Time": f"{end:%F %T}", "SIP code": self.sip_code, "last_cdr": int(self.is_last)}
        return {name: cell for name, cell in self.call.row().items() if name != "Call-ID"} | cells


def failover(supplier, failed_ms):
    """Return the CDRs and the rows of a call that fails at a supplier, and is then busy at dune."""
    failed = BUSY._replace(ring_ms=failed_ms, supplier=supplier)
    cdrs = [
        failed.cdr() | {"failed_attempt": "1", "sip_code": "503"},
        BUSY._replace(ring_ms=failed_ms + BUSY.ring_ms).cdr(),
    ]
    last = BUSY._replace(setup_ms=BUSY.setup_ms + failed_ms)
    return map(json.dumps, cdrs), [Attempt(failed, 503, is_last=False), Attempt(last, 486, is_last=True)]


@pytest.mark.parametrize("is_export_first", [False, True])
async def test_the_setup_of_the_last_attempt_matches_the_call_that_was_ringing(tmp_path, is_export_first):
    cdrs, rows = failover("elm", 4_000)
    async with Carrier(tmp_path) as alpha:
        steps = [lambda: alpha.post(*cdrs), lambda: alpha.load(*rows, without=["End Time"])]
        for step in steps[::-1] if is_export_first else steps:
            await step()
            await alpha.settle()
        assert (alpha.sides(), alpha.doubts()) == (Counter([("ash", 0), ("elm", 0), ("dune", 0)]), [])


async def test_a_redial_after_the_end_of_a_call_is_a_further_call(tmp_path):
    redial = BUSY._replace(setup_ms=BUSY.setup_ms + BUSY.ring_ms + 3_000)
    async with Carrier(tmp_path) as alpha:
        await alpha.send(BUSY)
        await alpha.load(Attempt(redial, 486, is_last=True), without=["End Time"])
        assert alpha.sides() == Counter([("ash", 0), ("dune", 0)] * 2)


async def test_an_unmarked_failed_attempt_does_not_take_the_customers_call_from_the_last_one(tmp_path):
    cdrs, rows = failover("dune", 1_200)
    async with Carrier(tmp_path) as alpha:
        await alpha.post(*cdrs)
        await alpha.settle()
        await alpha.load(*rows, without=["last_cdr"])
        assert (alpha.sides(), alpha.doubts()) == (Counter([("ash", 0), ("dune", 0), ("dune", 0)]), [])
