"""What a node says of a record that another node of its member has recorded too, and what it shows to whom."""

import gzip
import json

import pytest
from prometheus_client.openmetrics.parser import text_string_to_metric_families

from ledger.codec import encode
from ledger.transaction import tx_id_of
from ledgerd.agent.dead_letters.queue import letters_file
from ledgerd.agent.delivery.node_answers import NodeAnswer, SubmitOutcome, parse_submit_answer
from ledgerd.base.runtime.keyfile import new_token
from ledgerd.node.api.app import make_app
from ledgerd.node.api.token_for_reading import require_token_for_reading
from tests.integration.api_node import NOW_MS, STRANGER, sign
from tests.integration.node.api import api_kit
from tests.integration.node.api.api_kit import AUTH, OWNER, call_record, document, serving, with_private
from tests.integration.node.api.test_awaited_cdrs import cdr
from tests.integration.node.recording_kit import ASYNC, KAMAILIO


@pytest.fixture
async def api(tmp_path):
    async with serving(tmp_path) as api:
        yield api


async def submit(node, record, **signer):
    """Submit a record as another agent does, and return its transaction's ID."""
    transaction = sign([encode(record)], **signer)
    (result,) = await node.submit_transactions([encode(transaction)])
    assert result.error is None
    return tx_id_of(transaction.envelope)


async def test_duplicate_stays_void_when_the_node_forgets_why_it_was_dropped(api):
    await submit(api.node, call_record(1))
    await api.node.tick(4)
    duplicate = await submit(api.node, call_record(1, packets_sent=1, octets_sent=172))
    await api.node.tick(20)
    assert api.node.driver.dropped.pop(duplicate) == "void"
    assert api.node.transaction_status(duplicate).state == "void"


async def test_record_is_not_shown_with_the_private_fields_of_its_duplicate(api):
    counted = await submit(api.node, call_record(1, party_commitment=bytes([7]) * 32))
    await api.node.tick(4)
    _, duplicate = await api.post("/v1/records", with_private(1))
    assert (await api.get(f"/v1/records/{counted.hex()}/0", **OWNER))[1]["private"] is None
    assert (await api.get(duplicate["url"], **OWNER))[1]["private"]["caller"]["value"] == "+442071838750"


RINGING = {"setup_ms": NOW_MS - 150_000, "answer_ms": NOW_MS - 60_000}
BARE = {"setup_ms": NOW_MS - 60_000, "answer_ms": NOW_MS - 60_000}
FAILED = {"setup_ms": NOW_MS - 150_000, "answer_ms": 0, "end_ms": NOW_MS - 140_000, "sip_code": 503, "q850_cause": 34}


@pytest.mark.parametrize("slots", [0, 6], ids=["pending", "final"])
@pytest.mark.parametrize(
    ("first", "second", "is_refused"),
    [(RINGING, BARE, True), (BARE, RINGING, True), (BARE, FAILED, True), (FAILED, BARE, False)],
)
async def test_call_with_a_setup_in_another_minute_is_recorded_again_only_after_a_failed_attempt(
    api, slots, first, second, is_refused
):
    for number in (1, 2):
        await submit(api.node, call_record(number, **first))
    await api.node.tick(slots)
    assert (await api.post("/v1/records", document(1, **second)))[0] == (409 if is_refused else 201)

    body = encode([encode(sign([encode(call_record(3)), encode(call_record(2, **second))]))])
    headers = AUTH | {"Content-Type": "application/msgpack"}
    reply = await api.client.post("/v1/transactions", data=body, headers=headers)
    (answer,) = parse_submit_answer(NodeAnswer(reply.status, await reply.read()), 1)
    assert (answer.fate, answer.index) == ((SubmitOutcome.RECORD, 1) if is_refused else (SubmitOutcome.STORED, 0))


async def test_token_for_cdrs_reads_only_transactions_of_its_own_member(tmp_path, monkeypatch):
    text, token = new_token("proxy", ["cdr"])
    monkeypatch.setattr(api_kit, "make_app", lambda *arguments: require_token_for_reading(make_app(*arguments)))
    async with serving(tmp_path, tokens=[token]) as api:
        ours = await submit(api.node, call_record(1))
        theirs = await submit(api.node, call_record(2), key=STRANGER, member_id="carrier-b")
        await api.node.tick(4)
        for path in ("transactions/{}", "transactions/{}/conflicts", "records/{}/0", "records/{}/0/receipt"):
            urls = [f"/v1/{path.format(tx_id.hex())}" for tx_id in (ours, theirs)]
            assert [
                (await api.client.get(url, headers={"Authorization": f"Bearer {text}"})).status for url in urls
            ] == [200, 403]


async def test_metrics_have_the_format_that_the_scraper_accepts(api):
    async with api.client.get("/metrics", headers={"Accept": "text/plain;version=0.0.4"}) as response:
        assert "version=0.0.4" in response.headers["Content-Type"]
    async with api.client.get("/metrics", headers={"Accept": "application/openmetrics-text;version=1.0.0"}) as response:
        assert "ledger_agent_dead_letters" in {
            each.name for each in text_string_to_metric_families(await response.text())
        }


async def test_cdr_over_the_limit_leaves_only_its_beginning(api, tmp_path):
    body = gzip.compress(json.dumps(cdr(1, headers="a" * 3_000_000)).encode())
    async with api.client.post(
        KAMAILIO, data=body, headers=AUTH | ASYNC | {"Content-Type": "application/gzip"}
    ) as reply:
        assert reply.status == 400
    stored = letters_file(tmp_path / "spool").read_text()
    assert (cdr(1)["call_id"] in stored, len(stored) < 20_000) == (True, True)
