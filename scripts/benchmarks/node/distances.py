"""How soon a record is final among four producers, from near ones to those whose round trip exceeds a slot."""

import asyncio
import itertools
import statistics
import tempfile
from pathlib import Path
from random import Random
from typing import Final, NamedTuple

from benchmarks.node.finality import Chain
from benchmarks.report import Figure
from benchmarks.rigs.processes import pin_to_one_core
from benchmarks.rigs.traffic import CHUNK_RECORDS, prepare_records, read_batches
from benchmarks.scale import scaled
from ledger.transaction import Kind
from ledgerd.setup.founding import DEFAULT_PARAMETERS

PRODUCERS: Final = 4
DRAIN_MS: Final = 60_000
"""How long the chain runs after the last record."""


class Case(NamedTuple):
    """A delay of every message, one way, and a load. Records of the warm-up do not count."""

    key: str
    delay_ms: int
    records_per_s: float
    warm_up_s: int
    seconds: int
    target_ms: int


CASES: Final = scaled(
    (
        Case("distance_50_final_ms", 50, 0.1, warm_up_s=10, seconds=1_000, target_ms=260),
        Case("distance_125_final_ms", 125, 100, warm_up_s=10, seconds=40, target_ms=1_600),
        Case("distance_700_final_ms", 700, 1, warm_up_s=60, seconds=300, target_ms=6_000),
        Case("distance_1500_final_ms", 1_500, 1, warm_up_s=60, seconds=300, target_ms=13_000),
    ),
    (Case("distance_700_final_ms", 700, 1, warm_up_s=5, seconds=5, target_ms=6_000),),
)


def run() -> list[Figure]:
    """Measure each case with real nodes on simulated time."""
    pin_to_one_core()
    paths = prepare_records(CHUNK_RECORDS)
    return [
        Figure(
            case.key,
            f"median finality at {case.delay_ms:,} ms one way, {case.records_per_s:g} records a second",
            statistics.median(asyncio.run(_waits_ms(case, paths))),
            "ms",
            target=case.target_ms,
            at_most=True,
        )
        for case in CASES
    ]


async def _waits_ms(case: Case, paths: list[Path]) -> list[float]:
    """Submit single records at random times and nodes; return how long each took to be final at its node."""
    chain = Chain(PRODUCERS, PRODUCERS, DEFAULT_PARAMETERS.epoch_slots, paths)
    records = itertools.chain.from_iterable(read_batches(paths, CHUNK_RECORDS))
    random = Random(1)  # noqa: S311 - repeatable is the point
    at_ms: float = chain.genesis.genesis_time_ms
    began_ms = at_ms + 1_000 * case.warm_up_s
    submitted = []
    with (
        tempfile.TemporaryDirectory(prefix="ledgerd-bench-") as directory,
        chain.running(Path(directory), case.delay_ms) as network,
    ):
        while (at_ms := at_ms + 1_000 * random.expovariate(case.records_per_s)) < began_ms + 1_000 * case.seconds:
            await network.run_until(at_ms)
            member = random.randrange(PRODUCERS)
            tx_id = chain.hand_in(network, member, Kind.RECORDS, [next(records)])
            if at_ms >= began_ms:
                submitted.append((network.nodes[member], tx_id, at_ms))
        await network.run_until(at_ms + DRAIN_MS)

        waits_ms = []
        for node, tx_id, submitted_ms in submitted:
            if (height := node.real.engine.final_height(tx_id)) is None:
                raise RuntimeError(f"a record did not become final at a delay of {case.delay_ms} ms")
            waits_ms.append(node.final_ms[height] - submitted_ms)
    return waits_ms
