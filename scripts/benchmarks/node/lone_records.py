"""How soon a CDR that comes alone is final among four real nodes on one machine."""

import json
import statistics
import tempfile
from pathlib import Path
from typing import Final

from benchmarks.agent.direct_posts import TIMEOUT_S, post_alone
from benchmarks.agent.way_documents import make_documents
from benchmarks.node.four_nodes import NODES
from benchmarks.report import Figure
from benchmarks.rigs.processes import running_cluster
from benchmarks.scale import sized

WARM_UP_CDRS: Final = 2
CDRS: Final = sized(40, 2)


def run() -> list[Figure]:
    """Post lone CDRs to one node, and wait until that node reports each as final."""
    documents = list(map(json.loads, make_documents("kamailio", WARM_UP_CDRS + CDRS)))
    with (
        tempfile.TemporaryDirectory(prefix="ledgerd-bench-") as directory,
        running_cluster(Path(directory), NODES) as (_, nodes),
    ):
        client = nodes[0].new_client(TIMEOUT_S)
        post_alone(client, documents[:WARM_UP_CDRS])
        _, final_ms = post_alone(client, documents[WARM_UP_CDRS:])
    return [
        Figure(
            "lone_final_ms", "a lone CDR, until it is final", statistics.median(final_ms), "ms", target=50, at_most=True
        ),
        Figure("lone_final_max_ms", f"the slowest of {CDRS}", max(final_ms), "ms"),
    ]
