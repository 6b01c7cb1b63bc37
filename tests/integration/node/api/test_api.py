"""The HTTP API with a real engine: exactly-once submission, reading the chain, and invalid input."""

import asyncio
import io
import json
import re
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import msgspec
import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from ledger.cdr import (
    AudioBand,
    CallRecord,
    MosKind,
    Observer,
    Quality,
    QualityMethod,
    Reading,
    record_key_of,
)
from ledger.codec import encode
from ledger.commitment import PRIVATE_FIELDS, PrivateField, field_leaf, party_commitment
from ledger.errors import ConfigError, InvalidProof, StoreError, StoreFull, UnusableTransaction
from ledger.merkle import leaf_hash, root
from ledger.readable_json import from_readable
from ledger.storage.leveldb import RESERVE_BYTES
from ledger.transaction import tx_id_of
from ledgerd.agent.delivery.outbox import LIFETIME_MS
from ledgerd.audit.chain.export import export_chain
from ledgerd.audit.receipts.receipt import verify_receipt
from ledgerd.node.api.app import make_app
from ledgerd.node.api.context import ApiParts
from ledgerd.node.api.ingest.endpoints import RECORDS_BODY_BYTES_MAX
from ledgerd.node.api.record_submitter import RecordSubmitter
from ledgerd.node.core.monitoring.node_status import SyncState
from ledgerd.node.core.submissions import Overloaded
from ledgerd.records.vault.encoding.record_blocks import rows_after, write_rows
from ledgerd.records.vault.key_files import month_of
from ledgerd.records.vault.vault import Vault, VaultEntry
from tests.integration.api_node import KEY, MEMBER, NOW_MS, SECRET, STRANGER, ApiNode, sign
from tests.integration.node.api.api_kit import (
    AUTH,
    OWNER,
    PRIVATE,
    SUBMIT,
    call_record,
    document,
    serving,
    with_private,
)

FIXTURES = Path(__file__).parents[3] / "ledgerd" / "fixtures"
CDRS = json.loads((FIXTURES / "sip-lab-run.json").read_text())["cdrs"]
MSGPACK = {**AUTH, "Content-Type": "application/msgpack"}


@pytest.fixture
async def api(tmp_path):
    """Return a client of an API with everything configured."""
    async with serving(tmp_path) as client:
        yield client


# -- records in ------------------------------------------------------------------------------------------------------


async def test_a_record_goes_from_stored_to_final(api):
    status, stored = await api.post("/v1/records", document(1))
    assert (status, stored["outcome"]) == (201, "stored")
    assert stored["record_key"] == record_key_of(MEMBER, call_record(1)).hex()
    states = []
    for _ in range(4):
        _, shown = await api.get(stored["url"])
        states.append(shown["promise"]["state"])
        await api.node.tick()
    assert states == ["accepted", "included", "final", "final"]
    assert from_readable(shown["record"], CallRecord) == call_record(1)
    assert shown["promise"]["height"] == 1


async def test_a_record_is_shown_with_what_is_suspicious_in_it(api):
    _, stored = await api.post("/v1/records", document(1, end_ms=NOW_MS - 999))
    _, shown = await api.get(stored["url"])
    assert shown["flags"] == []
    assert shown["written_flags"] == []
    _, stored = await api.post("/v1/records", document(2, sip_code=486, end_ms=NOW_MS - 999))
    _, shown = await api.get(stored["url"])
    assert shown["flags"] == [
        {
            "name": "code-against-answer",
            "field": "sip_code",
            "value": 486,
            "bound": "200..299 for an answered call",
            "message": "The call was answered, but its final response 486 indicates failure: confirm that the call"
            " took place before charging for it",
        }
    ]


async def test_a_distance_flags_what_is_faster_than_light(api):
    reading = Reading(4_200, 40_000, 0, 0, 0)
    quality = Quality(
        QualityMethod.MEASURED, AudioBand.NARROWBAND, MosKind.CQ, Observer.CALLER, 1, None, None, 0, 0, 0, 0,
        reading, None, None,
    )  # fmt: skip
    _, stored = await api.post("/v1/records", document(1, end_ms=NOW_MS - 999, quality=quality))
    for query, names in {"": [], "?distance_km=5000": [], "?distance_km=5001": ["faster-than-light"]}.items():
        _, shown = await api.get(stored["url"] + query)
        assert [flag["name"] for flag in shown["flags"]] == names
    for wrong in ("-1", "", "100001", "x", "\u0665"):
        status, problem = await api.get(f"{stored['url']}?distance_km={wrong}")
        assert (status, problem["field"]) == (400, "distance_km")


async def test_resubmitted_record_is_reported_as_already_stored(api):
    _, first = await api.post("/v1/records", document(1))
    status, again = await api.post("/v1/records", document(1))
    assert (status, again["outcome"]) == (200, "already stored")
    assert (again["tx_id"], again["index"]) == (first["tx_id"], first["index"])
    assert api.node.submissions == 1


async def test_resubmitted_record_is_already_stored_even_after_40_days(api):
    _, first = await api.post("/v1/records", document(1))
    api.node.now_ms += 40 * 86_400_000
    status, again = await api.post("/v1/records", document(1))
    assert (status, again["outcome"], again["url"]) == (200, "already stored", first["url"])
    status, problem = await api.post("/v1/records", document(2))
    assert (status, problem["field"]) == (422, "record.end_ms")
    _, both = await api.post("/v1/records", [document(2), document(1)])
    assert [result.get("outcome") for result in both["results"]] == ["refused", "already stored"]


async def test_the_same_call_with_other_content_is_a_conflict(api):
    _, first = await api.post("/v1/records", document(1))
    status, problem = await api.post("/v1/records", document(1, q850_cause=31))
    assert status == 409
    assert problem["type"] == "urn:ledgerd:problem:other-content"
    assert first["url"] in problem["hint"]


async def test_batch_gives_a_result_per_record_and_keeps_the_valid_ones(api):
    body = [document(1), {"record": {"version": 1}}, document(2), document(1), document(2, q850_cause=31), 7]
    status, problem = await api.post("/v1/records", body)
    assert status == 422
    assert problem["type"] == "urn:ledgerd:problem:not-all-kept"
    results = problem["results"]
    assert [result["status"] for result in results] == [201, 400, 201, 200, 409, 400]
    assert results[1]["problem"]["field"] == "record.service"
    assert (results[0]["tx_id"], results[0]["index"]) == (results[3]["tx_id"], results[3]["index"])
    for kept in (results[0], results[2]):
        assert (await api.get(kept["url"]))[0] == 200
    status, again = await api.post("/v1/records", [document(1), document(2)])
    assert (status, [result["status"] for result in again["results"]]) == (200, [200, 200])


async def test_batch_of_a_thousand_records_is_stored(api):
    status, answer = await api.post("/v1/records", [document(number) for number in range(1000)])
    assert status == 201
    assert {result["index"] for result in answer["results"]} == set(range(1000))


@pytest.mark.parametrize("plain_bytes_max", [0, 1 << 22])
async def test_batch_over_a_thousand_records_lists_only_the_refused_ones(api, monkeypatch, plain_bytes_max):
    """By their place and line; however the body is read."""
    monkeypatch.setattr("ledgerd.node.api.ingest.batch.WHOLE_BODY_BYTES_MAX", plain_bytes_max)
    documents = [document(number) for number in range(1001)]
    assert await api.post("/v1/records", documents) == (201, {"kept": 1001, "refused_count": 0, "refused": []})
    documents[1000] = document(5, q850_cause=31)
    lines = "\n".join(map(json.dumps, documents)) + '\n{"record'
    headers = {**AUTH, "Content-Type": "application/json"}
    async with api.client.post("/v1/records", data=lines, headers=headers) as response:
        problem = await response.json(content_type=None)
    assert (response.status, problem["kept"], problem["refused_count"]) == (422, 1000, 2)
    refused = [(one["entry"], one["line"], one["status"]) for one in problem["refused"]]
    assert refused == [(1001, 1001, 409), (1002, 1002, 400)]


async def test_rest_of_a_large_batch_is_retried_while_the_node_is_overloaded(api, monkeypatch):
    """Its begin is on disk: refused half-way it would all come again."""
    monkeypatch.setattr("ledgerd.node.api.ingest.batch.OVERLOAD_RETRY_S", 0.01)
    real_store, calls = RecordSubmitter.store, []

    async def store(ingest, incoming):
        calls.append(len(incoming))
        if len(calls) in {2, 3}:
            raise Overloaded("the node cannot accept more records at the moment")
        return await real_store(ingest, incoming)

    monkeypatch.setattr(RecordSubmitter, "store", store)
    status, answer = await api.post("/v1/records", [document(number) for number in range(1500)])
    assert (status, answer["kept"], calls) == (201, 1500, [1000, 500, 500, 500])


async def test_concurrent_requests_share_their_commits_and_keep_their_own_results(api, monkeypatch):
    # The group starts with its last request, however slow the machine is.
    monkeypatch.setattr("ledgerd.node.api.request_groups.start_time_s", lambda first_s, _: first_s + 3600)
    monkeypatch.setattr("ledgerd.node.api.request_groups.ENOUGH_ITEMS", 6)
    # A first request that arrives ahead of the others would otherwise start alone, and leave them one short.
    monkeypatch.setattr("ledgerd.node.api.request_groups.RequestGroups._is_probe", lambda *_: True)
    numbers = [1, 2, 3, 4, 5, 5]
    responses = await asyncio.gather(*(api.post("/v1/records", document(number)) for number in numbers))
    assert api.node.submissions == 1
    assert sorted(status for status, _ in responses) == [200, 201, 201, 201, 201, 201]
    keys = [record_key_of(MEMBER, call_record(number)).hex() for number in numbers]
    assert [stored["record_key"] for _, stored in responses] == keys
    for _, stored in responses:
        assert (await api.get(stored["url"]))[1]["record_key"] == stored["record_key"]


async def test_concurrent_requests_store_a_record_once(api):
    api.node.gate = asyncio.Event()
    posts = [asyncio.create_task(api.post("/v1/records", [document(1), document(2 + i)])) for i in range(8)]
    await asyncio.sleep(0.2)
    api.node.gate.set()
    results = [(await post)[1]["results"] for post in posts]
    assert sorted(result[0]["status"] for result in results) == [200] * 7 + [201]
    assert len({(result[0]["tx_id"], result[0]["index"]) for result in results}) == 1
    assert [result[1]["status"] for result in results] == [201] * 8


@pytest.mark.parametrize(
    ("change", "code", "field"),
    [
        ({"end_ms": NOW_MS - 100_000}, "rule-violation", "record.end_ms"),
        (
            {"setup_ms": 1, "answer_ms": 1, "end_ms": 2},
            "unusable-transaction",
            "record.end_ms",
        ),
        ({"end_ms": NOW_MS + 3_600_000}, "unusable-transaction", "record.end_ms"),
    ],
)
async def test_invalid_record_is_refused_on_submission(api, change, code, field):
    status, problem = await api.post("/v1/records", document(1, **change))
    assert (status, problem["type"], problem["field"]) == (422, f"urn:ledgerd:problem:{code}", field)
    assert problem["expected"]
    assert api.node.submissions == 0


@pytest.mark.parametrize(
    ("body", "field"),
    [
        ({}, "record"),
        ({"record": None}, "record"),
        ({"record": {}, "extra": 1}, "extra"),
        ({**document(1), "private": 7}, "private"),
        ({**document(1), "private": {}}, "private.caller"),
        ({**document(1), "private": {"phone": {}}}, "private.phone"),
        ({"record": {**document(1)["record"], "sip_code": 700}}, "record.sip_code"),
        ({"record": {**document(1)["record"], "sip_code": 200.5}}, "record.sip_code"),
        ({"record": {**document(1)["record"], "sip_code": True}}, "record.sip_code"),
        ({"record": {**document(1)["record"], "note": "x"}}, "record.note"),
        ({"record": {**document(1)["record"], "leg": "sideways"}}, "record.leg"),
        ({"record": {**document(1)["record"], "party_commitment": "00"}}, "record.party_commitment"),
        ({**with_private(1), "record": document(1)["record"]}, "record.party_commitment"),
    ],
)
async def test_a_wrong_field_is_named(api, body, field):
    status, problem = await api.post("/v1/records", body)
    assert (status, problem["field"]) == (400, field)
    assert problem["type"] in {"urn:ledgerd:problem:field", "urn:ledgerd:problem:encoding"}


async def test_future_dated_record_gets_503_until_its_time_has_passed(api):
    """5xx, so that nobody makes a dead letter of it; in a batch it is the only one to wait."""
    early = document(1, end_ms=NOW_MS + 60_000)
    async with api.client.post("/v1/records", json=early, headers=AUTH) as response:
        assert (response.status, response.headers["Retry-After"]) == (503, "5")
        assert (await response.json(content_type=None))["type"] == "urn:ledgerd:problem:too-early"
    _, problem = await api.post("/v1/records", [early, document(2)])
    assert [result["status"] for result in problem["results"]] == [503, 201]
    api.node.now_ms += 60_000
    assert (await api.post("/v1/records", early))[0] == 201


async def test_refused_submit_key_gives_503_rather_than_a_client_error(api):
    api.node.failure = UnusableTransaction(
        "the key is not authorised to submit for this member", where="envelope.key_id"
    )
    status, problem = await api.post("/v1/records", [document(1), document(2)])
    assert (status, problem["type"]) == (503, "urn:ledgerd:problem:not-signed")
    api.node.failure = None
    assert (await api.post("/v1/records", [document(1), document(2)]))[0] == 201


async def test_expired_record_is_signed_again(api):
    _, first = await api.post("/v1/records", document(1))
    api.node.now_ms += LIFETIME_MS
    await api.node.tick(2)  # the first block after a long pause says that none is missing
    assert (await api.get(first["url"]))[1]["promise"]["state"] == "expired"
    status, second = await api.post("/v1/records", document(1))
    assert (status, second["tx_id"] == first["tx_id"]) == (201, False)


async def test_duplicate_record_is_shown_as_void(api):
    """The same call by two ways: the second stands in a block and is not counted."""
    raw = encode(sign([encode(call_record(1)), encode(call_record(2))], created_ms=NOW_MS))
    await api.client.post("/v1/transactions", data=raw, headers=MSGPACK)
    await api.node.tick()
    _, second = await api.post("/v1/records", [document(1), document(3)])
    await api.node.tick(3)
    states = [(await api.get(result["url"]))[1]["promise"]["state"] for result in second["results"]]
    assert states == ["void", "final"]
    _, block = await api.get("/v1/blocks/2")
    assert block["transactions"] == [{"tx_id": second["results"][0]["tx_id"], "void": [0]}]
    assert (await api.get(f"/v1/transactions/{second['results'][0]['tx_id']}"))[1]["void"] == [0]


async def test_the_example_in_the_guide_is_taken(api):
    guide = (Path(__file__).parents[4] / "docs" / "develop" / "api.md").read_text()
    (example,) = re.findall(r"<<END\n(.*?)\n    END$", guide, re.DOTALL | re.MULTILINE)
    # What the shell calculates, by the clock of this node.
    today = re.sub(r"\$\(\(NOW - (\d+)\)\)", lambda ago: str(NOW_MS - int(ago[1])), example)
    assert (await api.post("/v1/records", json.loads(today)))[0] == 201


# -- a proxy's CDRs --------------------------------------------------------------------------------------------------


async def test_cdrs_of_a_kamailio_are_taken_once(api):
    status, answer = await api.post("/v1/ingest/kamailio", CDRS)
    assert (status, {result["outcome"] for result in answer["results"]}) == (201, {"stored"})
    status, again = await api.post("/v1/ingest/kamailio", CDRS)
    assert (status, {result["outcome"] for result in again["results"]}) == (200, {"already stored"})
    urls = [result["url"] for result in answer["results"]]
    assert [result["url"] for result in again["results"]] == urls
    changed = {**CDRS[0], "sip_code": "486", "src_ip": "127.0.0.2"}
    status, problem = await api.post("/v1/ingest/kamailio", changed)
    assert (status, problem["type"]) == (409, "urn:ledgerd:problem:other-content")


async def test_a_failed_attempt_does_not_displace_the_answered_call(api):
    answered = next(cdr for cdr in CDRS if cdr["sip_code"] == "200")
    failed = {**answered, "sip_code": "503", "end_time": answered["start_time"], "duration": "0", "bye_from": ""}
    status, answer = await api.post("/v1/ingest/kamailio", [failed, answered])
    assert (status, len({result["url"] for result in answer["results"]})) == (201, 2)
    status, again = await api.post("/v1/ingest/kamailio", answered)
    assert (status, again["url"]) == (200, answer["results"][1]["url"])
    assert (await api.post("/v1/ingest/kamailio", {**answered, "src_ip": "127.0.0.2"}))[0] == 409


async def test_a_marked_attempt_is_accepted_without_a_record(api):
    busy = next(cdr for cdr in CDRS if cdr["sip_code"] == "486")
    attempt = {**busy, "sip_code": "503", "failed_attempt": "1"}
    status, answer = await api.post("/v1/ingest/kamailio", attempt)
    assert (status, [result["outcome"] for result in answer["results"]]) == (200, ["skipped"])
    status, answer = await api.post("/v1/ingest/kamailio", [attempt, busy])
    assert (status, [result["outcome"] for result in answer["results"]]) == (201, ["skipped", "stored"])
    status, answer = await api.post("/v1/ingest/kamailio", [attempt, {**busy, "start_time": "yesterday"}, busy])
    assert (status, [result["outcome"] for result in answer["results"]]) == (
        422,
        ["skipped", "refused", "already stored"],
    )


async def test_batch_with_a_bad_cdr_does_not_report_success(api):
    """A proxy sends the CDRs of such a batch again one by one, and learns which is the bad one."""
    bad = {**CDRS[1], "start_time": "yesterday"}
    status, problem = await api.post("/v1/ingest/kamailio", [CDRS[0], bad])
    assert (status, [result["status"] for result in problem["results"]]) == (422, [201, 400])
    status, alone = await api.post("/v1/ingest/kamailio", [CDRS[0]])
    assert (status, alone["results"][0]["outcome"]) == (200, "already stored")
    status, alone = await api.post("/v1/ingest/kamailio", [bad])
    assert (status, alone["field"], alone["actual"]) == (400, "start_time", "xxxxxxxxx")


async def test_cdr_is_stored_on_retry_after_a_failed_ledger_write(api):
    """The vault had it, nobody was told so: the next delivery stores it, with salts that fit the vault's."""
    api.node.failure = StoreError("power is failing")
    assert (await api.post("/v1/ingest/kamailio", CDRS[0]))[0] == 503
    api.node.failure = None
    status, stored = await api.post("/v1/ingest/kamailio", CDRS[0])
    assert status == 201
    record_key = bytes.fromhex(stored["record_key"])
    record = from_readable((await api.get(stored["url"]))[1]["record"], CallRecord)
    assert party_commitment(api.vault.private_part(record_key)) == record.party_commitment


async def test_record_with_a_lost_vault_position_is_not_stored_twice(tmp_path):
    """If release 1.8 was killed before it stored a position, the next start finds the record in the pool."""
    node = ApiNode()
    async with serving(tmp_path, node) as api:
        _, first = await api.post("/v1/records", [document(1), document(2)])
    kept = first["results"][1]
    vault = Vault(tmp_path / "vault", SECRET)
    write_rows(vault._db, [row._replace(tx_id=None, tx_index=None) for row in rows_after(vault._db, 0, 1_000)])
    with vault.transaction([VaultEntry(b"k" * 16, NOW_MS, b"c" * 32, None)]) as db:
        db.execute("DELETE FROM outbox")
    vault.close()
    async with serving(tmp_path, node) as api:
        status, again = await api.post("/v1/records", document(2))
        assert (status, again["url"]) == (200, kept["url"])
        assert api.vault.records_without_position(10) == [b"k" * 16]
        assert node.agent.backlog == 2
    assert len(node.engine.pool) == 1


# -- private fields --------------------------------------------------------------------------------------------------


async def test_private_fields_are_shown_to_their_owner_alone(api):
    body = with_private(1)
    _, stored = await api.post("/v1/records", body)
    _, anybody = await api.get(stored["url"])
    _, submitter = await api.get(stored["url"], **AUTH)
    _, owner = await api.get(stored["url"], **OWNER)
    assert "private" not in anybody
    assert "private" not in submitter
    assert owner["private"] == body["private"]
    assert (await api.get(stored["url"], Authorization="Bearer nonsense"))[0] == 401


async def test_the_numbers_of_a_cdr_are_in_the_vault_and_not_on_the_chain(api, tmp_path):
    _, stored = await api.post("/v1/ingest/kamailio", CDRS[0])
    _, owner = await api.get(stored["url"], **OWNER)
    number = owner["private"]["caller"]["value"]
    assert number == "+442071838750"
    body = api.node.store.body(bytes.fromhex(stored["tx_id"]))
    on_disk = b"".join(path.read_bytes() for path in (tmp_path / "vault").iterdir())
    for text in (number[1:], owner["private"]["callee"]["value"][1:], CDRS[0]["call_id"]):
        assert text.encode() not in body
        assert text.encode() not in on_disk


async def test_shredded_record_gives_the_reason_and_the_rest_is_provable(api):
    body = with_private(1)
    _, stored = await api.post("/v1/records", body)
    api.vault.erasure.erase_party("+442071838750", reason="asked to by letter", now_ms=NOW_MS)
    _, owner = await api.get(stored["url"], **OWNER)
    gone = owner["private"]["caller"]
    assert (gone["shredded_ms"], gone["reason"]) == (None, "requested by the caller or callee")
    assert {name for name, field in owner["private"].items() if "value" in field} == {"callee"}
    leaves = [bytes.fromhex(field["leaf"]) for name, field in owner["private"].items() if name != "callee"]
    callee = PrivateField("callee", bytes.fromhex(body["private"]["callee"]["salt"]), b"")
    leaves.insert(1, leaf_hash(field_leaf(callee)))
    assert root(leaves).hex() == owner["record"]["party_commitment"]
    api.vault.erasure.erase_month(month_of(body["record"]["setup_ms"]), reason="too old", now_ms=NOW_MS + 1)
    _, owner = await api.get(stored["url"], **OWNER)
    assert owner["private"]["callee"] == {"shredded_ms": NOW_MS + 1, "reason": "too old", "leaf": None}


async def test_a_receipt_shows_the_private_fields_asked_for_and_no_other(api):
    _, stored = await api.post("/v1/records", [document(1), with_private(2)])
    await api.node.tick(3)
    url = stored["results"][1]["url"] + "/receipt"

    async def shown(fields: str, status: int = 200) -> dict[str, str]:
        async with api.client.get(f"{url}?reveal={fields}", headers=OWNER) as response:
            assert (response.status, response.headers["Cache-Control"]) == (status, "no-store")
            verdict = verify_receipt(await response.read(), api.node.genesis)
        return {field.name: field.value.decode() for field in verdict.revealed}

    assert await shown("call_id,caller") == {"caller": "+442071838750", "call_id": "call-2"}
    assert list(await shown("all")) == list(PRIVATE_FIELDS)
    assert (await api.get(f"{url}?reveal=caller"))[0] == 401
    assert (await api.get(f"{url}?reveal=caller", **AUTH))[0] == 403
    for wrong in ("", "number", "caller,", "caller,all"):
        status, problem = await api.get(f"{url}?reveal={wrong}", **OWNER)
        assert (status, problem["field"]) == (400, "reveal")
    status, problem = await api.get(f"{stored['results'][0]['url']}/receipt?reveal=caller", **OWNER)
    assert (status, problem["field"]) == (404, "reveal")
    assert problem["detail"].startswith("reveal: this node does not have the record's private fields")
    api.vault.erasure.erase_party("+442071838750", reason="asked to by letter", now_ms=NOW_MS)
    assert await shown("all") == {"callee": ""}
    status, problem = await api.get(f"{url}?reveal=caller", **OWNER)
    assert (status, problem["field"]) == (404, "reveal.caller")
    assert "this field was erased" in problem["detail"]


async def test_another_members_record_shows_no_private_fields(api):
    raw = encode(sign([encode(call_record(1))], key=STRANGER, member_id="carrier-b"))
    async with api.client.post("/v1/transactions", data=raw, headers=MSGPACK) as response:
        tx_id = (await response.json())["tx_id"]
    assert "private" not in (await api.get(f"/v1/records/{tx_id}/0", **OWNER))[1]


# -- signed transactions ---------------------------------------------------------------------------------------------


async def test_signed_transactions_are_accepted_singly_or_in_batches(api):
    first, second = (sign([encode(call_record(i))]) for i in (1, 2))
    raw = encode(second)
    broken = raw[:-1] + bytes([raw[-1] ^ 1])
    async with api.client.post("/v1/transactions", data=encode(first), headers=MSGPACK) as response:
        assert (response.status, (await response.json())["tx_id"]) == (201, tx_id_of(first.envelope).hex())
    async with api.client.post(
        "/v1/transactions", data=encode([encode(first), encode(second)]), headers=MSGPACK
    ) as response:
        assert response.status == 201
        assert [result["status"] for result in (await response.json())["results"]] == [200, 201]
    async with api.client.post("/v1/transactions", data=encode([encode(first), broken]), headers=MSGPACK) as response:
        assert response.status == 422
        assert [result["status"] for result in (await response.json())["results"]] == [200, 422]
    async with api.client.get(
        f"/v1/transactions/{tx_id_of(first.envelope).hex()}", headers={"Accept": "application/msgpack"}
    ) as response:
        assert await response.read() == encode(first)


async def test_transaction_with_an_unauthorised_key_is_refused(api):
    raw = encode(sign([encode(call_record(1))], key=STRANGER))
    async with api.client.post("/v1/transactions", data=raw, headers=MSGPACK) as response:
        problem = await response.json(content_type=None)
    assert (response.status, problem["type"]) == (422, "urn:ledgerd:problem:unusable-transaction")
    assert problem["field"] == "envelope.key_id"


# -- the chain out ---------------------------------------------------------------------------------------------------


async def test_blocks_by_height_and_by_id(api):
    await api.post("/v1/records", document(1))
    await api.node.tick(3)
    _, by_height = await api.get("/v1/blocks/1")
    _, by_id = await api.get(f"/v1/blocks/{by_height['block_id']}")
    assert by_id == by_height
    assert by_height["is_final"]
    assert by_height["header"]["totals"]["records"] == 1
    _, head = await api.get("/v1/head")
    assert head["final"]["height"] >= 1
    assert head["chain_id"] == api.node.chain_id.hex()


@pytest.mark.parametrize(
    "path",
    ["/v1/blocks/0", "/v1/blocks/99", "/v1/blocks/-1", "/v1/blocks/" + "9" * 30, "/v1/blocks/" + "ab" * 32,
     "/v1/blocks/x", "/v1/transactions/" + "ab" * 32, "/v1/transactions/AB", "/v1/records/" + "ab" * 32 + "/0",
     "/v1/records/x/0", "/nothing"],
)  # fmt: skip
async def test_missing_resource_is_404(api, path):
    status, problem = await api.get(path)
    assert (status, problem["type"]) == (404, "urn:ledgerd:problem:not-found")


async def test_a_record_outside_its_transaction_is_404(api):
    _, stored = await api.post("/v1/records", document(1))
    for index in ("1", "00", "-1", "9999", "x"):
        assert (await api.get(f"/v1/records/{stored['tx_id']}/{index}"))[0] == 404


async def test_status_producers_peers_and_genesis_describe_the_node(api):
    assert (await api.get("/v1/status"))[1]["sync"] == {"state": "in-step", "behind_blocks": 0, "target_height": 0}
    _, producers = await api.get("/v1/producers")
    assert [(p["member_id"], p["key_id"]) for p in producers["producers"]] == [(MEMBER, KEY.key_id.hex())]
    _, peers = await api.get("/v1/peers")
    assert [(peer["member_id"], peer["key_id"]) for peer in peers["peers"]] == [("carrier-b", STRANGER.key_id.hex())]
    assert (await api.get("/v1/genesis"))[1]["chain_id"] == api.node.chain_id.hex()
    assert (await api.get("/openapi.json"))[1]["openapi"].startswith("3.1")


async def test_health_is_503_with_the_cause_when_the_node_is_unhealthy(api, monkeypatch):
    assert await api.get("/healthz") == (200, {"status": "ok", "head_height": 0, "final_height": 0})
    monkeypatch.setattr(api.node, "_sync_state", lambda _now_ms: SyncState("syncing", 40, 52))
    status, health = await api.get("/healthz")
    assert (status, health["reason"]) == (503, "40 blocks behind (at height 0 of 52)")
    for state in ("alone", "stalled"):
        monkeypatch.setattr(api.node, "_sync_state", lambda _now_ms, state=state: SyncState(state, 0, 0))
        status, health = await api.get("/healthz")
        assert (status, health["status"]) == (503, state)
    # Its member is on the chain, so it does not wait to be admitted.
    monkeypatch.setattr(api.node, "_sync_state", lambda _now_ms: SyncState("joining", 0, 0))
    assert "key is no longer valid" in (await api.get("/healthz"))[1]["reason"]
    monkeypatch.undo()
    api.node.driver.is_disk_full = True
    status, health = await api.get("/healthz")
    assert (status, health["status"]) == (503, "disk-full")
    monkeypatch.setattr(type(api.node.store), "damage", "a file is cut")
    status, health = await api.get("/healthz")
    assert (status, health["status"]) == (503, "damaged")


async def test_a_receipt_is_there_once_the_record_is_final(api):
    """And it proves the record offline, against the genesis alone."""
    _, stored = await api.post("/v1/records", [document(1), document(2)])
    url = stored["results"][1]["url"] + "/receipt"
    status, problem = await api.get(url)
    assert (status, problem["expected"], problem["actual"]) == (404, "final", "accepted")
    await api.node.tick(3)
    async with api.client.get(url) as response:
        verdict = verify_receipt(await response.read(), api.node.genesis)
    assert (verdict.record, verdict.member_id, verdict.void) == (call_record(2), MEMBER, False)
    assert (await api.get(url.replace("/1/", "/2/")))[0] == 404


async def test_event_stream_delivers_block_events_and_closes(api):
    async with api.client.get("/v1/events") as response:
        assert response.content_type == "text/event-stream"
        assert await response.content.readline() == b": ledgerd\n"
        await api.post("/v1/records", document(1))
        await api.node.tick()
        await response.content.readuntil(b"\n\n")
        lines = [(await response.content.readline()).decode().strip() for _ in range(3)]
        api.node.events.close()
        await response.content.read()
    assert lines[:2] == [f"id: final-{api.node.chain_id.hex()[:8]}-0", "event: block"]
    assert json.loads(lines[2].removeprefix("data: "))["height"] == 1


async def test_reader_disconnect_is_not_an_error(api, caplog):
    """Closed like a browser's tab: the next event finds nobody there."""
    response = await api.client.get("/v1/events")
    assert await response.content.readline() == b": ledgerd\n"
    response.close()
    heard = set(api.node.events._subscriptions)
    for _ in range(100):
        await api.node.tick()
        await api.post("/v1/records", document(1 + api.node.submissions))
        if api.node.events._subscriptions != heard:
            break
    assert api.node.events._subscriptions < heard
    assert [record.getMessage() for record in caplog.records if record.levelname == "ERROR"] == []


async def test_live_streams_end_when_the_node_stops(api):
    async with api.client.get("/v1/events") as response:
        assert await response.content.readline() == b": ledgerd\n"
        await api.client.app.shutdown()
        assert await response.content.read() == f"id: final-{api.node.chain_id.hex()[:8]}-0\n\n".encode()


async def test_export_is_readable_by_an_audit(api):
    for number in range(3):
        await api.post("/v1/records", [document(number * 1000 + i) for i in range(1000)])
        await api.node.tick()
    await api.node.tick(3)
    for first in (1, 2):
        async with api.client.get(f"/v1/export?from={first}") as response:
            assert response.content_type == "application/octet-stream"
            pieces = export_chain(api.node.store, api.node.genesis, first_height=first)
            assert await response.read() == b"".join(pieces)
    status, problem = await api.get("/v1/export?from=x")
    assert (status, problem["field"]) == (400, "from")


async def test_metrics_are_in_prometheus_format(api):
    await api.post("/v1/records", document(1))
    api.node.counters.rejected["bad-signature"] = 3
    async with api.client.get("/metrics") as response:
        text = await response.text()
    assert response.headers["Content-Type"].startswith("text/plain")
    assert "ledgerd_head_height 0.0" in text
    assert "ledgerd_pool_records 1.0" in text
    assert 'ledgerd_rejected_total{reason="bad-signature"} 3.0' in text


async def test_submissions_are_measured_by_route(api):
    for _ in range(2):
        await api.post("/v1/records", document(1, setup_ms=NOW_MS - 5 * 3_600_000))
    await api.post("/v1/records", {"record": {}})
    await api.post("/v1/nothing", {})
    await api.get("/v1/records/x/0")
    async with api.client.post("/v1/records", json=document(2)) as response:
        assert response.status == 401
    async with api.client.get("/metrics") as response:
        lines = (await response.text()).splitlines()
    assert [line for line in lines if line.startswith("ledgerd_ingest_requests_total")] == [
        'ledgerd_ingest_requests_total{route="/v1/records",status="200"} 1.0',
        'ledgerd_ingest_requests_total{route="/v1/records",status="201"} 1.0',
        'ledgerd_ingest_requests_total{route="/v1/records",status="400"} 1.0',
        'ledgerd_ingest_requests_total{route="/v1/records",status="401"} 1.0',
        *(f'ledgerd_ingest_requests_total{{route="/v1/records",status="{status}"}} 0.0' for status in (500, 503, 507)),
    ]
    assert 'ledgerd_ingest_seconds_count{route="/v1/records"} 2.0' in lines
    # The second time it was there already, and is counted once.
    assert 'ledgerd_flagged_records_total{flag="overlong-call"} 1.0' in lines


# -- who may ask, and how --------------------------------------------------------------------------------------------


@pytest.mark.parametrize("path", ["/v1/records", "/v1/ingest/kamailio", "/v1/transactions"])
async def test_writing_needs_a_token_with_the_role(api, path):
    cases = {None: 401, "Bearer nonsense": 401, f"Basic {SUBMIT}": 401, f"Bearer {PRIVATE}": 403, "Bearer": 401}
    for value, expected in cases.items():
        headers = {"Content-Type": "application/json", **({"Authorization": value} if value else {})}
        async with api.client.post(path, data=b"[]", headers=headers) as response:
            problem = await response.json(content_type=None)
            assert (response.status, problem["status"]) == (expected, expected)
            assert response.content_type == "application/problem+json"
            assert ("WWW-Authenticate" in response.headers) == (expected == 401)


@pytest.mark.parametrize(
    ("host", "expected"),
    [("node.test", 200), ("NODE.test:8080", 200), ("localhost:1", 200), ("127.0.0.1", 200), ("[::1]:80", 200),
     ("evil.test", 421), ("node.test.evil.test", 421), ("", 421), ("a@node.test", 421), ("node.test:x", 421),
     ("[", 421), ("127.0.0.72:8080", 200), ("127.0.0.1.evil.test", 421)],
)  # fmt: skip
async def test_unknown_host_header_is_refused(api, host, expected):
    status, answer = await api.get("/v1/head", Host=host)
    assert status == expected
    if expected == 421:
        assert answer["type"] == "urn:ledgerd:problem:unknown-host"


@pytest.mark.parametrize(
    ("option", "header"),
    [
        ("Ledger.example:8080", "ledger.example:8080"),
        ("ledger.example", "ledger.example:8080"),
        ("192.0.2.1:8080", "192.0.2.1"),
        ("2001:db8::1", "[2001:db8::1]:8080"),
        ("[2001:db8::1]:8080", "[2001:db8::1]:8080"),
    ],
)
async def test_allowed_host_matches_regardless_of_case_and_port(tmp_path, option, header):
    async with serving(tmp_path, hosts=[option]) as api:
        assert (await api.get("/healthz", Host=header))[0] == 200
        assert (await api.get("/healthz", Host="elsewhere.example"))[0] == 421


@pytest.mark.parametrize("option", ["http://ledger.example/", "ledger.example:http", "", "/"])
def test_invalid_host_is_refused_at_start(option):
    """It would never be answered to, and nobody would know why."""
    with pytest.raises(ConfigError, match="--allowed-hosts: invalid host name"):
        make_app(ApiNode(), ApiParts(hosts=[option]))


async def test_unsupported_content_types_are_refused(api):
    body = json.dumps(document(1)).encode()
    for headers in (
        {"Content-Type": "text/plain"},
        {"Content-Type": "application/x-www-form-urlencoded"},
        {"Content-Type": "application/json; charset=latin-1"},
        {"Content-Type": "application/msgpack"},
    ):
        async with api.client.post("/v1/records", data=body, headers={**AUTH, **headers}) as response:
            assert response.status == 415
    async with api.client.post("/v1/transactions", json=document(1), headers=AUTH) as response:
        assert response.status == 415


async def test_a_compressed_body_is_refused(api):
    headers = {**AUTH, "Content-Type": "application/json", "Content-Encoding": "gzip"}
    async with api.client.post("/v1/records", data=b"\x1f\x8b", headers=headers) as response:
        assert response.status in {400, 415}


async def test_bodies_are_bounded_with_and_without_a_length(api):
    async def chunks():
        for _ in range(RECORDS_BODY_BYTES_MAX // 65_536 + 2):
            yield b" " * 65_536

    headers = {**AUTH, "Content-Type": "application/json"}
    async with api.client.post("/v1/records", data=chunks(), headers=headers) as response:
        assert response.status == 413
    async with api.client.post(
        "/v1/records", data=io.BytesIO(bytes(RECORDS_BODY_BYTES_MAX + 1)), headers=headers
    ) as response:
        assert (response.status, (await response.json(content_type=None))["status"]) == (413, 413)


async def test_wrong_method_response_lists_the_allowed_ones(api):
    async with api.client.delete("/v1/records", headers=AUTH) as response:
        problem = await response.json(content_type=None)
    right = "GET, HEAD, POST"
    assert (response.status, response.headers["Allow"], problem["expected"]) == (405, right, right)


# -- when things go wrong --------------------------------------------------------------------------------------------


async def test_full_disk_gives_507_with_retry_after(api):
    api.node.failure = StoreFull("no room", where="data")
    async with api.client.post("/v1/records", json=document(1), headers=AUTH) as response:
        problem = await response.json(content_type=None)
        assert (response.status, response.headers["Retry-After"]) == (507, "5")
    assert problem["type"] == "urn:ledgerd:problem:store-full"
    api.node.failure = None
    assert (await api.post("/v1/records", document(1)))[0] == 201


async def test_calls_refused_on_a_full_disk_take_no_vault_space(api, monkeypatch):
    """The ledger leaves the last room, which it needs to open again: a day of refused calls must not take it."""
    api.node.failure = StoreFull("no room", where="data")
    monkeypatch.setattr("shutil.disk_usage", lambda _path: SimpleNamespace(free=RESERVE_BYTES - 1))
    assert (await api.post("/v1/records", with_private(1)))[0] == 507
    assert api.vault.records_without_position(1) == []


async def test_a_full_vault_is_507_and_keeps_nothing_half(api):
    (pages,) = api.vault._db.execute("PRAGMA page_count").fetchone()
    api.vault._db.execute(f"PRAGMA max_page_count = {pages}")
    assert (await api.post("/v1/records", [with_private(number) for number in range(800)]))[0] == 507
    assert api.node.submissions == 0
    api.vault._db.execute("PRAGMA max_page_count = 100000")
    assert (await api.post("/v1/records", [with_private(number) for number in range(800)]))[0] == 201


async def test_overloaded_node_gives_503_with_retry_after(api, monkeypatch):
    monkeypatch.setattr("ledgerd.node.api.record_submitter.RECORDS_WAITING_MAX", 2)
    async with api.client.post("/v1/records", json=[document(i) for i in range(3)], headers=AUTH) as response:
        problem = await response.json(content_type=None)
        assert (response.status, response.headers["Retry-After"]) == (503, "5")
    assert problem["type"] == "urn:ledgerd:problem:overloaded"
    assert (await api.post("/v1/records", [document(1), document(2)]))[0] == 201


async def test_busy_node_refuses_large_requests_but_accepts_small_ones(api, monkeypatch):
    monkeypatch.setattr("ledgerd.node.api.ingest.endpoints.BUSY_PAUSE_S", 0.01)
    monkeypatch.setattr(type(api.node), "is_busy", True)
    status, problem = await api.post("/v1/records", [document(number) for number in range(100)])
    assert (status, problem["type"]) == (503, "urn:ledgerd:problem:overloaded")
    assert (await api.post("/v1/records", document(1)))[0] == 201


async def test_submitting_too_many_transactions_gets_a_retry_response(api, monkeypatch):
    """An array as a single one: whatever is not a success and not 5xx would have to be corrected."""
    raws = [encode(sign([encode(call_record(number))])) for number in (1, 2)]
    submit = api.node.driver.submit

    def submit_unless_first(raw: bytes, on_checked: None) -> asyncio.Future[bool]:
        if raw != raws[0]:
            return submit(raw, on_checked)
        refused = asyncio.get_running_loop().create_future()
        refused.set_exception(Overloaded("too much waits"))
        return refused

    monkeypatch.setattr(api.node.driver, "submit", submit_unless_first)
    async with api.client.post("/v1/transactions", data=encode(raws), headers=MSGPACK) as response:
        problem = await response.json(content_type=None)
        assert (response.status, response.headers["Retry-After"]) == (503, "5")
    assert problem["type"] == "urn:ledgerd:problem:overloaded"
    assert [result["status"] for result in problem["results"]] == [503, 201]
    async with api.client.post("/v1/transactions", data=encode([*raws, b"\x00"]), headers=MSGPACK) as response:
        problem = await response.json(content_type=None)
    assert (response.status, [result["status"] for result in problem["results"]]) == (422, [503, 200, 400])


async def test_too_many_event_streams_give_503(api, monkeypatch):
    def subscribe():
        raise Overloaded("too many event streams", hint="Close other event streams")

    monkeypatch.setattr(api.node, "subscribe", subscribe)
    async with api.client.get("/v1/events") as response:
        problem = await response.json(content_type=None)
    assert (problem["status"], problem["title"]) == (503, "Overloaded")


async def test_node_without_keys_reports_the_missing_setting(tmp_path):
    async with serving(tmp_path, vault=None, profile=None) as api:
        for path in ("/v1/records", "/v1/ingest/kamailio"):
            status, problem = await api.post(path, document(1))
            assert (status, problem["type"]) == (503, "urn:ledgerd:problem:not-configured")
            assert problem["field"]


async def test_internal_error_returns_a_fault_id_without_details(api, capsys):
    for failure in (RuntimeError("secret detail"), InvalidProof("secret detail")):
        api.node.failure = failure
        status, problem = await api.post("/v1/records", document(1))
        assert (status, problem["type"]) == (500, "urn:ledgerd:problem:internal")
        assert "secret detail" not in json.dumps(problem)
        assert problem["fault_id"] in "".join(capsys.readouterr())


VALUES = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats(allow_nan=False) | st.text(max_size=20) | st.just("ab" * 32),
    lambda inner: (
        st.lists(inner, max_size=4)
        | st.dictionaries(
            st.text(max_size=8) | st.sampled_from(["record", "private", "caller", "salt", "value"]), inner, max_size=5
        )
    ),
    max_leaves=20,
)
MUTATIONS = st.tuples(st.sampled_from(sorted(document(1)["record"])), VALUES)


@settings(max_examples=60, deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(
    raw=st.binary(max_size=300),
    values=st.lists(VALUES, min_size=1, max_size=4),
    mutation=MUTATIONS,
    cdr=st.tuples(st.sampled_from(sorted(CDRS[0])), VALUES | st.text(max_size=30)),
)
def test_no_body_makes_the_program_fail(tmp_path_factory, raw, values, mutation, cdr):
    """Whatever is posted: an answer in our form, and never a 500."""

    async def post_all() -> list[tuple[int, Any]]:
        answers = []
        async with serving(tmp_path_factory.mktemp("fuzz")) as api:
            bodies = [
                ("/v1/records", raw),
                ("/v1/records", msgspec.json.encode(values)),
                ("/v1/records", msgspec.json.encode({"record": {**document(1)["record"], mutation[0]: mutation[1]}})),
                ("/v1/records", msgspec.json.encode({**document(1), "private": values[0]})),
                ("/v1/ingest/kamailio", raw),
                ("/v1/ingest/kamailio", msgspec.json.encode(values)),
                ("/v1/ingest/kamailio", msgspec.json.encode({**CDRS[0], cdr[0]: cdr[1]})),
                ("/v1/transactions", raw),
                ("/v1/transactions", encode(sign([encode(call_record(1))]))[:-20] + raw),
            ]
            for path, body in bodies:
                kind = "application/msgpack" if path.endswith("transactions") else "application/json"
                async with api.client.post(path, data=body, headers={**AUTH, "Content-Type": kind}) as response:
                    answers.append(await api.answer("post", path, response))
        return answers

    for status, answer in asyncio.run(post_all()):
        assert status in {200, 201, 202, 400, 409, 422}
        assert isinstance(answer, dict)
