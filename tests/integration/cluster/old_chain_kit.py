"""Real nodes of a chain that is old enough for archives and backfills."""

from contextlib import ExitStack, closing

import msgspec
from harness.warm_start import run_program

from ledger.storage.leveldb import LevelStore
from ledger.util.time_units import DAY_MS
from ledgerd.base.runtime.keyfile import read_key
from ledgerd.setup.cluster import make_cluster
from ledgerd.setup.founding import DEFAULT_PARAMETERS
from tests.integration.cluster_kit import Feeder, get, wall_ms
from tests.ledgerd.audit.chains import Cluster as Engines

SLOT_MS = 500
AGE_DAYS = 10
BLOCKS_BY_DAY = {0: 1_030, 7: 1_030, 9: 40}
"""The first archive file is ten days old, and the second three."""
FILES = ["000000000001-000000001023.archive", "000000001024-000000002047.archive"]
RECORDS = 3
"""In each transaction."""


def make_old_chain(folder, producers, observers=()):
    """Return a cluster whose producers have the old blocks in their stores, and the ids of its transactions."""
    cluster = make_cluster(
        folder,
        [*producers, *observers],
        genesis_time_ms=wall_ms() - AGE_DAYS * DAY_MS,
        parameters=msgspec.structs.replace(DEFAULT_PARAMETERS, slot_ms=SLOT_MS, heartbeat_slots=2),
        observers=observers,
    )
    engines = Engines(msgspec.structs.replace(cluster.genesis, members=[]), [])
    engines.genesis = cluster.genesis
    tx_ids = []
    with ExitStack() as stack:
        for place in cluster.nodes[: len(producers)]:
            store = stack.enter_context(closing(LevelStore(place.data)))
            engines.add(store, key=read_key(place.home / "node.pem", is_dev=False))
        for day, blocks in BLOCKS_BY_DAY.items():
            engines.slot = day * DAY_MS // SLOT_MS
            feeder = Feeder(cluster, seed=day, start_ms=engines.now_ms - DAY_MS)
            for number in range(blocks):
                if number % 100 == 0:
                    tx_id, raw = feeder.make(RECORDS, now_ms=engines.now_ms)
                    engines.submit(raw)
                    tx_ids.append(tx_id.hex())
                engines.step()
                # Every third slot, so that each step has a heartbeat, and each of four producers gets its turn.
                engines.slot += 2
    return cluster, tx_ids


def start(node, release=None, **options):
    node.release = release
    lines = [line for line in node.place.config.read_text().splitlines() if line.split(" ")[0] not in options]
    node.place.config.write_text("\n".join([*(f'{name} = "{value}"' for name, value in options.items()), *lines]))
    node.start()
    node.wait_ready()


def stop(node):
    node.terminate()
    assert node.wait_stopped() == 0


def has_history(node, tx_ids):
    """Return whether every receipt is there, and a search finds every record."""
    found = get(node, "/v1/records?limit=1000") or {"records": []}
    has_records = sorted(record["tx_id"] for record in found["records"]) == sorted(tx_ids * RECORDS)
    return has_records and all(get(node, f"/v1/records/{tx_id}/0/receipt") for tx_id in tx_ids)


def archived(folder):
    return sorted(path.name for path in folder.glob("*.archive"))


def audit(command, source, cluster):
    done = run_program("ledgerd.cli.verify.verify", command, source, "--genesis", cluster.genesis_file)
    assert done.returncode == 0, done.stdout + done.stderr
    assert "snapshot" not in done.stdout
