"""The routes for light clients match their schemas, and suffice to follow a whole chain."""

import asyncio
from collections.abc import AsyncIterator

import pytest
from aiohttp.test_utils import TestClient, TestServer

from consensus.votes import VotingSet
from consensus.voting_set_proof import VotingProof
from ledger.errors import InvalidProof
from ledgerd.audit.light.client import LightClient
from ledgerd.audit.light.follow import Follower
from ledgerd.audit.proofs.final_block import ProofReader
from ledgerd.governance.governance import wait_for_last_votes
from ledgerd.node.api.app import make_app
from ledgerd.node.api.context import ApiParts
from ledgerd.remote import ApiFault, Client
from ledgerd.remote.light_source import ApiSource
from tests.integration.node.api.chain.kit import ChainNode
from tests.integration.openapi_check import check_answer
from tests.ledgerd.audit.chains import FIVE, Cluster, govern, make_genesis
from tests.ledgerd.audit.light_kit import PeerSource


@pytest.fixture(scope="module")
def cluster() -> Cluster:
    made = Cluster(make_genesis(name="governed", members=FIVE, seats=4))
    govern(made)
    return made


@pytest.fixture
async def client(cluster: Cluster) -> AsyncIterator[TestClient]:
    async with TestClient(TestServer(make_app(ChainNode(cluster), ApiParts())), auto_decompress=False) as made:
        yield made


async def get(client: TestClient, path: str) -> tuple[int, dict]:
    async with client.get(path) as response:
        value = await response.json(content_type=None)
        check_answer("get", path, response.status, response.content_type, value)
        return response.status, value


async def test_light_endpoints_return_headers_set_changes_and_proofs(client: TestClient) -> None:
    status, answer = await get(client, "/v1/light/final")
    assert (status, answer["final"]["header"]["height"], answer["final"]["voting"]["set_id"]) == (200, 59, 4)
    status, answer = await get(client, "/v1/light/set-changes")
    assert (status, [each["header"]["height"] for each in answer["set_changes"]]) == (200, [17, 33, 41, 49])
    _, answer = await get(client, "/v1/light/set-changes?after=3")
    assert [each["header"]["height"] for each in answer["set_changes"]] == [49]
    assert await get(client, "/v1/light/set-changes?after=4") == (200, {"set_changes": []})
    _, answer = await get(client, "/v1/light/headers?from=10&count=3")
    assert [each["header"]["height"] for each in answer["headers"]] == [10, 11, 12]
    _, answer = await get(client, "/v1/light/headers?from=59")
    assert [each["header"]["height"] for each in answer["headers"]] == [59, 60]
    assert await get(client, "/v1/light/headers?from=99") == (200, {"headers": []})
    status, answer = await get(client, "/v1/light/history?height=0&size=59")
    assert (status, len(answer["path"])) == (200, 6)


async def test_a_command_finds_unfinal_transactions_in_the_headers(client: TestClient) -> None:
    _, answer = await get(client, "/v1/light/headers")
    height = next(each["header"]["height"] for each in answer["headers"] if each["header"]["tx_count"])
    finals = [height - 1, height - 1, height]

    class LaggingNode(Client):
        def get(self, path):
            if path == "/v1/head":
                return {"final": {"height": finals.pop(0)}, "head": {"height": height + 1}}
            return super().get(path)

    await asyncio.to_thread(wait_for_last_votes, LaggingNode(str(client.make_url("")).rstrip("/")), timeout_s=600)
    assert finals == []


@pytest.mark.parametrize(
    ("path", "status", "field"),
    [
        ("set-changes?after=-1", 400, "after"),
        ("set-changes?after=99999999999999999999", 400, "after"),
        ("headers?from=0", 400, "from"),
        ("headers?from=x", 400, "from"),
        ("headers?count=129", 400, "count"),
        ("history", 400, "size"),
        ("history?height=5&size=5", 400, "height"),
        ("history?height=5&size=60", 404, "size"),
        ("history?height=0&size=9223372036854775807", 404, "size"),
    ],
)
async def test_invalid_parameters_are_refused_with_the_field_name(
    path: str, status: int, field: str, client: TestClient
) -> None:
    found, problem = await get(client, f"/v1/light/{path}")
    assert (found, problem["field"]) == (status, field)


async def test_final_and_headers_are_empty_on_a_new_chain() -> None:
    empty = ChainNode(Cluster(make_genesis(name="governed", members=FIVE, seats=4)))
    async with TestClient(TestServer(make_app(empty, ApiParts())), auto_decompress=False) as made:
        assert await get(made, "/v1/light/final") == (200, {"final": None})
        assert await get(made, "/v1/light/headers") == (200, {"headers": []})
        source = ApiSource(str(made.make_url("")).rstrip("/"))
        assert await asyncio.to_thread(source.final) is None


async def test_a_chain_is_followed_over_http(client: TestClient, cluster: Cluster) -> None:
    source = ApiSource(str(client.make_url("")).rstrip("/"))
    follower = Follower(LightClient(cluster.genesis), source)
    news = await asyncio.to_thread(lambda: list(follower.poll()))
    assert (len(news), follower.client.point.height, follower.client.trusted.set_id) == (59 + 4, 59, 4)


async def test_malformed_responses_raise_invalid_proof(client: TestClient, monkeypatch: pytest.MonkeyPatch) -> None:
    """Whatever comes instead of an answer is a lie that is named, or no answer at all."""
    source = ApiSource(str(client.make_url("")).rstrip("/"))
    bodies = [
        b"",
        b"[]",
        b"{}",
        b'{"final": 5}',
        b'{"final": {"header": 1}}',
        b'{"final": null, "x": 1}',
        b"[" * 99_999,
    ]
    for body in bodies:
        monkeypatch.setattr(source._client, "get_bytes", lambda _path, bytes_max, body=body: body[:bytes_max])
        with pytest.raises(InvalidProof) as caught:
            source.final()
        assert caught.value.where != ""
    monkeypatch.undo()
    with pytest.raises(ApiFault):
        await asyncio.to_thread(source.history, 5, 99)


async def test_the_explorer_names_who_signed_blocks_of_every_voting_set(
    client: TestClient, cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """And reads no more changes of the set for one block than its certificates are of, however many there were."""
    read: list[int | None] = []
    changes = ProofReader.set_changes

    def counting(reader: ProofReader, after: int = 0, *, count: int | None = None) -> list[VotingProof]:
        read.append(count)
        return changes(reader, after, count=count)

    sets = sets_of(cluster)
    monkeypatch.setattr(ProofReader, "set_changes", counting)
    seen = set()
    for height in range(2, 60):
        _, block = await get(client, f"/v1/explore/blocks/{height}")
        for part in [*(block["carries"] or {}).get("parts", []), *(block["certified"] or {}).get("parts", [])]:
            names = [producer.member_id for producer in sets[part["set_id"]].producers]
            assert sorted([*part["signed"], *part["not_signed"]]) == sorted(names)
            assert part["quorum"] == sets[part["set_id"]].quorum
            seen.add(part["set_id"])
    assert (seen, set(read)) == ({0, 1, 2, 3, 4}, {1})


def sets_of(cluster: Cluster) -> dict[int, VotingSet]:
    """Return the voting sets as a light client comes to know them."""
    client = LightClient(cluster.genesis)
    Follower(client, PeerSource(cluster.peers[0], cluster.genesis)).catch_up()
    return client.sets
