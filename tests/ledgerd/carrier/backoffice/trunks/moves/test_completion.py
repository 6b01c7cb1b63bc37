"""An open move stops the signatures of both partners, for the time of its call only."""

from msgspec.structs import replace

from ledger.util.time_units import DAY_MS, HOUR_MS
from ledgerd.carrier.assurance.reconciliation.call_flow import find_moving
from ledgerd.carrier.mediation.routed_calls.withdrawn_calls import WithdrawnCall
from ledgerd.carrier.mediation.trunks.open_moves import OpenMove
from tests.ledgerd.carrier.mediation.router.test_router import Installation

MOVE = OpenMove(
    side=b"side",
    chain="alpha-own",
    partner="beta",
    call=WithdrawnCall(bytes(16), DAY_MS, 60_000),
    billed_ms=30_000,
    leaves=("alpha-own", "beta", "00/0"),
    new_partner="gamma",
    new_direction="outgoing",
    began_ms=0,
    reason="",
    actor="",
)


async def test_a_move_is_open_for_each_account_that_has_yet_to_change(tmp_path):
    def open_sides(day=1, now_ms=HOUR_MS):
        groups = alpha.router.store.moves.count(day * DAY_MS, (day + 1) * DAY_MS)
        return [(calls.kind, calls.partner, calls.size.seconds) for calls in find_moving(groups, [], now_ms)]

    async with Installation(tmp_path) as alpha:
        alpha.router.store.moves.save([MOVE])
    async with alpha:
        assert open_sides() == [("moving", "beta", 30), ("moving", "gamma", 30)]
        assert open_sides(day=0) == []
        alpha.router.store.moves.save([replace(MOVE, leaves=None)])
        assert open_sides(now_ms=1) == [("waiting", "gamma", 30)]
        alpha.router.store.moves.save([], [MOVE.key])
        assert open_sides() == []
