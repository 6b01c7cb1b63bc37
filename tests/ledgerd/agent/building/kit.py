"""Samples and helpers that several test files share."""

import json
from pathlib import Path

from msgspec.structs import replace

from ledger.cdr import CallRecord
from ledger.codec import decode
from ledgerd.agent.building.build_results import BuildResult, BuiltRecord

FIXTURES = Path(__file__).parents[2] / "fixtures"
LAB = json.loads((FIXTURES / "sip-lab-run.json").read_text())
MEASURED = ("mos_", "loss_", "jitter_", "rtt_")
CDR = json.dumps({name: value for name, value in LAB["cdrs"][0].items() if not name.startswith(MEASURED)}).encode()
CALL_ID = LAB["cdrs"][0]["call_id"]
ANSWER = json.dumps({"call-id": CALL_ID, **LAB["calls"][0]["rtpengine"]}).encode()
PHONE = (FIXTURES / "vq-reports" / "rfc6035-session.txt").read_bytes().replace(b"6dg37f1890463", CALL_ID.encode(), 1)
LINES = (FIXTURES / "kamailio-5.6.3-acc_json-transactions.jsonl").read_bytes().splitlines()


def comparable(outcome: BuildResult) -> BuildResult:
    """Return an outcome without what comes of chance: salts, and the commitment to them."""
    if not isinstance(outcome, BuiltRecord):
        return outcome
    record = replace(decode(outcome.data, CallRecord), party_commitment=bytes(32))
    entry = replace(outcome.entry, leaf=None)
    return BuiltRecord(repr(record).encode(), entry, outcome.warning, outcome.flags)
