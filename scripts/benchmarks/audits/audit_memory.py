"""Whether the memory of an audit grows with the chain."""

import os
import tempfile
from pathlib import Path

from benchmarks.audits.audit_chain import LOAD_S, audit_apart
from benchmarks.report import Figure
from benchmarks.rigs.solo import fill_chain
from benchmarks.rigs.traffic import STEADY_RECORDS, WARM_RECORDS, prepare_records
from ledger.genesis import genesis_to_json

MIB = 1 << 20


def run() -> list[Figure]:
    """Audit a chain that is longer than the duplicate index; the index makes memory rise and fall, so compare peaks."""
    with tempfile.TemporaryDirectory(prefix="ledgerd-bench-") as directory:
        data = Path(directory) / "data"
        filled = fill_chain(data, prepare_records(STEADY_RECORDS), records_max=STEADY_RECORDS, seconds=LOAD_S)
        audited = audit_apart(data, genesis_to_json(filled.genesis), {max(os.sched_getaffinity(0))})
    if audited.records != STEADY_RECORDS:
        raise RuntimeError(f"{audited.records:,} of {STEADY_RECORDS:,} records were audited")
    growth = Figure(
        "audit_rss_growth_mb",
        f"peak memory of an audit, {WARM_RECORDS:,} to {audited.records:,} records",
        (audited.last_rss - audited.first_rss) / MIB,
        "MB",
        target=20,
        at_most=True,
        note=f"from {audited.first_rss / MIB:.0f} to {audited.last_rss / MIB:.0f} MB",
    )
    return [growth]
