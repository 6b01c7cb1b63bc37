"""An agent that signs with a key that may not says so as soon as it hears from a node."""

import json

import pytest
from structlog.testing import capture_logs

from ledger.genesis import chain_id_of
from ledgerd.agent.delivery.node_answers import NodeAnswer
from ledgerd.agent.delivery.node_selection import NodeSelector
from ledgerd.agent.delivery.outbox import Signer
from ledgerd.agent.delivery.submit_key_check import SubmitKeyCheck, key_fault_if_known
from tests.ledgerd.agent.agent_kit import GENESIS, KEY, MEMBER


def keys(*roles: str, standing: str = "active", key_id: bytes = KEY.key_id) -> NodeAnswer:
    """Return what a node says of a member's only key."""
    key = {"key_id": key_id.hex(), "member_id": MEMBER, "public_key": "", "roles": roles, "standing": standing}
    return NodeAnswer(200, json.dumps({"at": {}, "keys": [key]}).encode())


@pytest.mark.parametrize(
    ("answer", "expected"),
    [
        (keys("submit"), ""),
        (keys("node", "submit"), ""),
        (keys("govern"), "the submit key is not allowed to sign records: it has the role govern"),
        (keys("submit", standing="revoked"), "the submit key is not allowed to sign records: it is revoked"),
        (keys("submit", key_id=bytes(20)), "the submit key is not registered for this member on the chain"),
        (NodeAnswer(404, b""), None),
        (NodeAnswer(0, b"nobody there"), None),
        (NodeAnswer(200, b"[]"), None),
        (NodeAnswer(200, b'{"keys": [1]}'), None),
    ],
)
def test_key_problem_is_derived_from_the_node_response(answer: NodeAnswer, expected: str | None) -> None:
    assert key_fault_if_known(answer, KEY.key_id) == expected


async def test_problem_is_logged_once_and_again_when_resolved() -> None:
    answers = [NodeAnswer(0, b"gone"), keys("govern"), keys("govern"), keys("submit"), keys("submit")]
    asked: list[str] = []

    async def ask(_method: str, url: str, _body: bytes | None) -> NodeAnswer:
        asked.append(url)
        return answers.pop(0)

    signer = Signer(KEY, member_id=MEMBER, chain_id=chain_id_of(GENESIS), parameters=GENESIS.parameters)
    own_key = SubmitKeyCheck(signer, NodeSelector(["http://node.test"], lambda: 0.0), ask=ask, steady_ms=lambda: 0)
    with capture_logs() as said:
        assert [await own_key.ask_node_about_key() for _ in range(5)] == [False, True, True, True, True]
    assert [(one["log_level"], one["event"]) for one in said] == [
        ("error", "the submit key is not allowed to sign records: it has the role govern"),
        ("info", "submit key may sign records"),
    ]
    assert set(asked) == {f"http://node.test/v1/keys?member_id={MEMBER}"}
