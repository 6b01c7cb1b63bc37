"""What a node says of a record that another node of its member has recorded too, and what it shows to whom."""

import gzip
import json

import pytest
from prometheus_client.openmetrics.parser import text_string_to_metric_families

from ledger.codec import encode
from ledger.transaction import tx_id_of
from ledgerd.base.runtime.keyfile import new_token
from ledgerd.intake.agent.dead_letters.queue import letters_file
from ledgerd.node.api.app import make_app
from ledgerd.node.api.token_for_reading import require_token_for_reading
from tests.integration.api_node import STRANGER, sign
from tests.integration.node.api import api_kit
from tests.integration.node.api.api_kit import AUTH, OWNER, call_record, serving, with_private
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
