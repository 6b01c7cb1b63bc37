"""The ledger beside what a carrier could take instead: the same records, on the same machine, one after the other."""

from collections.abc import Callable
from functools import partial

from benchmarks.comparisons import own_systems, peer_cgrates, peer_cometbft, peer_logs
from benchmarks.comparisons.peer_programs import MissingPeerError
from benchmarks.comparisons.side_by_side import Group, Measured, figures_of, measure_widest, print_groups
from benchmarks.report import Figure
from benchmarks.rigs.traffic import TRAFFIC_RECORDS, prepare_records, read_batches


def run() -> list[Figure]:
    """Measure every system that can be had here; the tables go to standard error."""
    paths = prepare_records(TRAFFIC_RECORDS)
    batches = list(read_batches(paths, TRAFFIC_RECORDS))
    missing: dict[str, str] = {}

    def peers(**measures: Callable[[int], Measured]) -> list[Measured]:
        found = []
        for name, measure in measures.items():
            try:
                found.append(measure_widest(measure))
            except MissingPeerError as error:
                missing[name] = str(error)
        return found

    loads = peer_cometbft.sign_loads(batches)
    cometbft = partial(peer_cometbft.measure, loads)
    groups = [
        Group(
            "Several parties agree on records",
            measure_widest(partial(own_systems.measure_four, batches)),
            [
                *peers(CometBFT=partial(cometbft, is_verifying=True)),
                *peers(CometBFT=partial(cometbft, is_verifying=False)),
                *peers(CometBFT=partial(peer_cometbft.measure_idle, loads)),
            ],
        ),
        Group(
            "One machine keeps records that nobody can change unseen",
            measure_widest(partial(own_systems.measure_one, paths, TRAFFIC_RECORDS)),
            peers(
                Tessera=partial(peer_logs.measure_tessera, batches), immudb=partial(peer_logs.measure_immudb, batches)
            ),
        ),
        Group(
            "CDRs of a proxy are taken",
            measure_widest(own_systems.measure_intake),
            peers(CGRateS=peer_cgrates.measure_in_memory, PostgreSQL=peer_cgrates.measure_with_postgresql),
        ),
    ]
    print_groups(groups, missing)
    return [figure for group in groups for figure in figures_of(group)]
