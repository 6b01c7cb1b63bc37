"""Records that release 1.9 built in C, which read some callees differently from the builder in Python.

The fixture has what that release built from each CDR, with the region GB and the secret of ``agent_kit``.
"""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from ledger.cdr import read_record
from ledger.commitment import party_commitment
from ledgerd.agent.building.build_results import BuiltRecord
from ledgerd.agent.building.record_builder import RecordBuilder
from ledgerd.cdr.numbers import normalize_party
from ledgerd.records.vault.entries import EncodedEntry, StoredFields
from ledgerd.records.vault.stored_spellings import stored_spellings
from tests.ledgerd.agent.agent_kit import NOW_MS, Parts, World, opened, spooled
from tests.ledgerd.records.validity_kit import FIXTURES

CASES = [json.loads(line) for line in (FIXTURES / "built-in-c-by-1.9.jsonl").read_text().splitlines()]
DOCUMENTS = [case["cdr"].encode() for case in CASES]


def as_built(case: dict[str, Any]) -> BuiltRecord:
    data = bytes.fromhex(case["record"])
    entry = EncodedEntry(
        record_key=bytes.fromhex(case["record_key"]),
        setup_ms=read_record(data).setup_ms,
        content=bytes.fromhex(case["content"]),
        fields=StoredFields([value.encode() for value in case["values"]], case["label"].encode(), is_label=True),
        leaf=(bytes.fromhex(case["salt_root"]), case["salt_path"]),
    )
    return BuiltRecord(data, entry, "", [])


@pytest.fixture
def agent(tmp_path: Path) -> Iterator[Parts]:
    """An agent that has stored the records of release 1.9."""
    with opened(World(tmp_path)) as parts:
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(RecordBuilder, "build_all", lambda *_: list(map(as_built, CASES)))
            spooled(parts.spool, *DOCUMENTS)
            assert parts.builder.process_batch()
        yield parts


async def test_a_cdr_that_is_sent_again_is_a_duplicate(agent: Parts) -> None:
    await agent.settle()
    spooled(agent.spool, *DOCUMENTS)
    await agent.settle()
    assert agent.reasons() == []
    assert agent.world.counted == {bytes.fromhex(case["record_key"]): 1 for case in CASES}
    for built in map(as_built, CASES):
        private = agent.vault.private_part(built.entry.record_key)
        assert private is not None
        assert party_commitment(private) == read_record(built.data).party_commitment


def test_an_erasure_of_the_callee_finds_the_record(agent: Parts) -> None:
    for case in CASES:
        for spelling in stored_spellings(agent.vault, normalize_party(case["callee"], "GB"), "GB", is_exact=True):
            agent.vault.erasure.erase_party(spelling, reason="request", now_ms=NOW_MS)
        view = agent.vault.private_view(bytes.fromhex(case["record_key"]))
        assert view is not None
        assert {"callee", "raw"} <= view.erased.keys()
