"""The API's lists of encrypted messages and dispute steps."""

from pathlib import Path
from typing import Any

import pytest

from consensus.rows import BACKFILL, BackfillRow
from ledger.codec import encode
from ledger.state.agreements import LETTER_PREFIX
from ledger.state.disputes import STEP_PREFIX, Step, StepRow
from ledger.storage.store import WriteBatch
from tests.integration.api_node import NOW_MS, ApiNode
from tests.integration.node.api.api_kit import Api, serving

OPENED, ANSWERED, OTHER = (bytes([number]) * 32 for number in (1, 2, 3))


@pytest.fixture(name="api")
async def _api(tmp_path: Path) -> Any:
    async with serving(tmp_path, ApiNode(version=2)) as api:
        rows = {
            (3, OPENED): StepRow("alfa", "bravo", NOW_MS, Step.OPEN, OPENED, OTHER),
            (4, ANSWERED): StepRow("bravo", "alfa", NOW_MS + 1, Step.ACCEPT, OPENED, None),
            (4, OTHER): StepRow("cima", "dora", NOW_MS + 1, Step.OPEN, OTHER, OTHER),
        }
        puts = [(STEP_PREFIX + height.to_bytes(8) + tx_id, encode(row)) for (height, tx_id), row in rows.items()]
        letter = (LETTER_PREFIX + (2).to_bytes(8) + OTHER, encode(("alfa", "bravo")))
        api.node.store.write(WriteBatch([*puts, letter]))
        yield api


@pytest.mark.parametrize("path", ["/v1/letters", "/v1/disputes"])
async def test_no_partial_list_is_sent_during_a_backfill(api: Api, path: str) -> None:
    api.node.store.write(WriteBatch([(BACKFILL, encode(BackfillRow(first_height=4, goal_height=1)))]))
    status, problem = await api.get(f"{path}?member_id=alfa&from=4")
    assert (status, problem["type"].rpartition(":")[2]) == (503, "archived")


async def test_dispute_steps_are_listed_in_order(api: Api) -> None:
    _, found = await api.get("/v1/disputes?member_id=alfa")
    assert found["steps"] == [
        {
            "tx_id": OPENED.hex(),
            "height": 3,
            "sender": "alfa",
            "addressee": "bravo",
            "time_ms": NOW_MS,
            "step": "open",
            "dispute_id": OPENED.hex(),
            "document": OTHER.hex(),
        },
        {
            "tx_id": ANSWERED.hex(),
            "height": 4,
            "sender": "bravo",
            "addressee": "alfa",
            "time_ms": NOW_MS + 1,
            "step": "accept",
            "dispute_id": OPENED.hex(),
            "document": None,
        },
    ]
    assert not found["is_more"]


async def test_messages_of_one_block_are_never_split(api: Api) -> None:
    _, found = await api.get("/v1/disputes?count=1")
    assert ([one["height"] for one in found["steps"]], found["is_more"]) == ([3], True)
    _, found = await api.get("/v1/disputes")
    assert [one["height"] for one in found["steps"]] == [3, 4, 4]
    assert (await api.get("/v1/disputes?member_id=nobody"))[1]["steps"] == []


async def test_letters_are_listed_with_sender_and_addressee(api: Api) -> None:
    _, found = await api.get("/v1/letters")
    letter = {"tx_id": OTHER.hex(), "height": 2, "sender": "alfa", "addressee": "bravo"}
    assert found["letters"] == [letter | {"time_ms": None}]
