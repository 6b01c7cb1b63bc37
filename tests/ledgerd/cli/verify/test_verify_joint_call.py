"""Who signed the call of a receipt, by the published vectors of calls."""

import json
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from ledger.cdr import CallRecord, Leg, ReleasedBy, Service
from ledger.commitment import PrivateField
from ledger.errors import InvalidProof
from ledger.genesis import Genesis, Role, genesis_from_json
from ledger.state_entries import KeyEntry, KeyStatus
from ledgerd.audit.receipts.receipt import ReceiptFacts
from ledgerd.cli.verify.verify_joint_call import describe_signatures

FOLDER = Path(__file__).parents[3] / "vectors"
VECTORS: dict[str, Any] = json.loads((FOLDER / "joint_calls.json").read_text())
BOTH, ONE = VECTORS["calls"]
SUBMIT_KEY = bytes.fromhex(json.loads((FOLDER / "crypto.json").read_text())["keys"][0]["public_key"])
CALLER, CALLEE = "442071838750", "4930901820"


@pytest.fixture(scope="module")
def genesis() -> Genesis:
    return genesis_from_json(json.loads((FOLDER / "genesis.json").read_text())["json"].encode())


def lines(genesis: Genesis, text: str, call: dict[str, Any], keys: Sequence[KeyEntry] = (), **shown: str) -> list[str]:
    """Return what is said of a record of ``call`` that has ``text`` in its private field ``raw``."""
    released_by = ReleasedBy[call["released_by"].upper()]
    times = call["setup_ms"], call["answer_ms"], call["end_ms"], call["sip_code"]
    head = 1, Service.WEBRTC, Leg.ORIGINATING, bytes(32), bytes(16)
    record = CallRecord(*head, *times, 0, released_by, 0, 0, 0, 0, 0, None, None, None)
    fields = tuple(PrivateField(name, bytes(32), value.encode()) for name, value in {**shown, "raw": text}.items())
    chain_id = bytes.fromhex(VECTORS["chain_id"])
    verdict = ReceiptFacts(chain_id, record, "bora", bytes(32), 0, False, 1, bytes(32), 1, 1, 0, fields, tuple(keys))
    return describe_signatures(verdict, genesis)


def test_output_states_which_parties_signed_the_call(genesis: Genesis) -> None:
    numbers = {"caller": f"+{CALLER}", "callee": f"+{CALLEE}"}
    assert lines(genesis, BOTH["text"], BOTH["call"], **numbers) == [
        f"the caller signed the call; a key of alba certified +{CALLER}",
        f"the callee signed the call; a key of alba certified +{CALLEE}",
    ]
    assert lines(genesis, ONE["text"], ONE["call"]) == [
        "the caller did not sign the call",
        f"the callee signed the call; a key of alba certified +{CALLEE}",
    ]
    assert lines(genesis, "INVITE sip:anna@192.0.2.7 SIP/2.0", ONE["call"]) == []


def test_carrier_missing_from_genesis_needs_a_submit_key_to_verify(genesis: Genesis) -> None:
    later = replace(genesis, members=[replace(member, keys=member.keys[:1]) for member in genesis.members])
    said = lines(later, ONE["text"], ONE["call"])
    assert said[1] == f"the callee signed the call; no carrier key is available to verify the certificate for +{CALLEE}"
    for role, by in (
        (Role.SUBMIT, "a key of dora certified"),
        (Role.NODE, "no carrier key is available to verify the certificate for"),
    ):
        said = lines(later, ONE["text"], ONE["call"], [KeyEntry("dora", SUBMIT_KEY, role, KeyStatus.ACTIVE)])
        assert said[1] == f"the callee signed the call; {by} +{CALLEE}"


def test_mismatched_or_forged_signatures_are_rejected(genesis: Genesis) -> None:
    for text, call, shown, where in [
        (BOTH["text"], ONE["call"], {}, "call.answer_ms"),
        (BOTH["text"], BOTH["call"], {"caller": "+442079460000"}, "call.caller"),
        (BOTH["text"].replace('"packets_lost":7', '"packets_lost":0'), BOTH["call"], {}, "signature"),
        (BOTH["text"].replace('"version":1', '"version":2'), BOTH["call"], {}, "joint_call.version"),
    ]:
        with pytest.raises(InvalidProof) as refused:
            lines(genesis, text, call, **shown)
        assert refused.value.where.startswith("revealed.raw.")
        assert refused.value.where.endswith(where)
    forged = json.loads(BOTH["text"])
    forged["joint_call"]["signatures"][0]["certificate"]["signature"] = "11" * 64
    with pytest.raises(InvalidProof, match="was not signed with the carrier's key"):
        lines(genesis, json.dumps(forged), BOTH["call"])
