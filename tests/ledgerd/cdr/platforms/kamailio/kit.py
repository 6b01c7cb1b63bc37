"""Samples and helpers that several test files share."""

import json
from pathlib import Path

from ledger.errors import LedgerError

FIXTURES = Path(__file__).parents[3] / "fixtures"
RUN = json.loads((FIXTURES / "sip-lab-run.json").read_text())
KINDS = {call["call_id"]: call for call in RUN["calls"]}
START = "1795231128.5"


def recorded(kind: str, index: int = 0) -> dict[str, str]:
    """Return the index-th recorded CDR of a kind of call."""
    return [cdr for cdr in RUN["cdrs"] if KINDS[cdr["call_id"]]["kind"] == kind][index]


def minimal(**changes: str) -> dict[str, str]:
    """Return the smallest CDR of an answered call, with changes."""
    required = {"call_id": "c", "from_tag": "f", "start_time": START, "end_time": "1795231130.75", "sip_code": "200"}
    return {**required, **changes}


def outcome_of(step, document: bytes):
    """Return what a step of the adapter gives, or the error it raises, comparable."""
    try:
        return step(document)
    except LedgerError as error:
        return type(error), error.sentence()
