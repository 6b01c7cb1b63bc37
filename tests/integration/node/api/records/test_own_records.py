"""Searching a node's vault by number or Call-ID, which requires the ``private`` role."""

import asyncio
import json
from typing import Any

import pytest
from typer.testing import CliRunner, Result

from ledger.errors import LedgerError
from ledgerd import AsyncClient
from ledgerd.cli import ledgerctl
from ledgerd.cli.agent import vault_verify
from ledgerd.cli.ctl import own_calls
from ledgerd.node.api.records import private_search as module
from tests.integration.api_node import NOW_MS
from tests.integration.node.api.api_kit import AUTH, OWNER, PRIVATE, serving, with_private
from tests.ledgerd.records.vault.kit import forget_marks
from tests.ledgerd.records.vault.old_rows.kit import store_rows

DAY_MS = 86_400_000
CALLER, OTHER = "+442071838750", "+442071838751"


@pytest.fixture
async def api(tmp_path):
    """An API whose vault has six calls of a number, a day apart, and one of another."""
    async with serving(tmp_path) as api:
        for number in range(1, 7):
            body = with_private(number, CALLER)
            for name in ("setup_ms", "answer_ms", "end_ms"):
                body["record"][name] -= (7 - number) * DAY_MS
            assert (await api.post("/v1/records", body))[0] == 201
        assert (await api.post("/v1/records", with_private(7, OTHER)))[0] == 201
        await api.node.tick(3)
        yield api


async def find(api: Any, status: int = 200, headers: dict[str, str] = OWNER, **query: str) -> Any:
    body = {name.rstrip("_"): value for name, value in query.items()}
    async with api.client.post("/v1/records/find", json=body, headers=headers) as response:
        found, answer = await api.answer("post", "/v1/records/find", response)
    assert found == status, answer
    return answer


async def test_a_number_is_found_however_it_is_written(api):
    for spelling in (CALLER, "+44 20 7183 8750", "sip:+442071838750@any.test;user=phone", "tel:+44-20-7183-8750"):
        records = (await find(api, number=spelling))["records"]
        setups = [record["record"]["setup_ms"] for record in records]
        assert (len(records), setups) == (6, sorted(setups, reverse=True))
        assert {record["private"]["caller"]["value"] for record in records} == {CALLER}
        assert {record["promise"]["state"] for record in records} == {"final"}
    assert (await find(api, number="+442071838799"))["records"] == []


async def test_a_call_is_found_by_its_call_id(api):
    (wanted, *_) = (await find(api, number=OTHER))["records"]
    call_id = wanted["private"]["call_id"]["value"]
    for query in ({}, {"number": OTHER}, {"from_": str(NOW_MS - DAY_MS)}):
        places = [(one["tx_id"], one["index"]) for one in (await find(api, call_id=call_id, **query))["records"]]
        assert (wanted["tx_id"], wanted["index"]) in places
    assert (await find(api, call_id="nobody's"))["records"] == []


async def test_time_range_narrows_the_results(api):
    newest, *_, oldest = (record["record"]["setup_ms"] for record in (await find(api, number=CALLER))["records"])
    assert len((await find(api, number=CALLER, from_=str(newest)))["records"]) == 1
    assert len((await find(api, number=CALLER, until=str(newest)))["records"]) == 5
    assert (await find(api, number=CALLER, until=str(oldest)))["records"] == []
    for span in ({"until": "1969-12-31"}, {"from_": "2026-11-22", "until": "2026-11-21"}):
        problem = await find(api, 400, number=CALLER, **span)
        assert problem["detail"].startswith("until: invalid period (expected a time after ")


async def test_erased_data_stays_erased(api):
    """It is not found by the number. The command says what it is: nobody takes an empty cell for an unknown caller."""
    (before,) = (await find(api, number=OTHER))["records"]
    api.vault.erasure.erase_party(OTHER, reason="letter 5", now_ms=NOW_MS)
    assert (await find(api, number=OTHER))["records"] == []
    _, record = await api.get(f"/v1/records/{before['tx_id']}/{before['index']}", **OWNER)
    assert record["private"]["caller"]["reason"] == "requested by the caller or callee"
    assert OTHER not in json.dumps(record)
    assert own_calls._table_row(record)["caller"] == "erased"


async def test_remaining_data_is_compared_with_the_chain(api):
    url = str(api.client.make_url("")).rstrip("/")

    async def ask() -> vault_verify.VerificationResult:
        found = vault_verify.VerificationResult()
        await asyncio.to_thread(vault_verify.compare_with_chain, api.vault, url, found)
        return found

    api.vault.erasure.erase_party(CALLER, reason="letter 5", now_ms=NOW_MS)
    assert await ask() == vault_verify.VerificationResult(good=["chain: the remaining fields of 6 records match"])
    api.vault._db.execute("UPDATE record_remains SET leaves = zeroblob(224) WHERE number = 2")
    wrong = ["chain: the remaining fields of 1 record do not match"]
    assert await ask() == vault_verify.VerificationResult(wrong=wrong)


async def test_result_limit_sets_has_more_and_scan_limit_gives_an_error(api, monkeypatch):
    monkeypatch.setattr(module, "FOUND_MAX", 4)
    found = await find(api, number=CALLER)
    assert (len(found["records"]), found["has_more"]) == (4, True)
    monkeypatch.setattr(module, "CALLS_MAX", 3)
    assert (await find(api, 400, call_id="x", number=CALLER))["detail"] == (
        'call_id: too many calls to search. Narrow the period with the "from" and "until" parameters'
    )


@pytest.fixture
def old_rows(monkeypatch):
    store_rows(monkeypatch)


async def test_call_id_stored_by_an_older_release_is_found_by_paging(old_rows, api, monkeypatch):
    """Call by call is looked through, some at a time; the command and the client go on until it is found."""
    forget_marks(api.vault)
    monkeypatch.setattr(module, "CALLS_MAX", 2)
    *_, third, _, _ = (await find(api, number=CALLER))["records"]
    call_id, setup_ms = third["private"]["call_id"]["value"], third["record"]["setup_ms"]
    answer = await find(api, call_id=call_id)
    assert (answer["records"], answer["has_more"], answer["looked_back_to_ms"] > setup_ms) == ([], True, True)
    url = str(api.client.make_url("")).rstrip("/")
    async with AsyncClient(url, PRIVATE) as ledger:
        assert [one["tx_id"] for one in await ledger.find(call_id=call_id)] == [third["tx_id"]]
        assert await ledger.find(call_id="nobody's") == []
    command = ["records", "--call-id", call_id, "--url", url, "--token", PRIVATE]
    done = await asyncio.to_thread(CliRunner().invoke, ledgerctl.app, command)
    assert (len(done.stdout.splitlines()), call_id in done.stdout) == (2, True)


async def test_call_id_lookup_is_not_affected_by_the_scan_limit(api, monkeypatch):
    monkeypatch.setattr(module, "CALLS_MAX", 1)
    *_, third, _, _ = (await find(api, number=CALLER))["records"]
    answer = await find(api, call_id=third["private"]["call_id"]["value"])
    assert ([one["tx_id"] for one in answer["records"]], answer["has_more"]) == ([third["tx_id"]], False)
    assert (await find(api, call_id="nobody's"))["has_more"] is False


async def test_unauthorised_client_learns_nothing(api):
    await find(api, 401, headers={}, number=CALLER)
    await find(api, 403, headers=AUTH, number=CALLER)
    for query, field in (({}, "number"), ({"numbr": CALLER}, "numbr"), ({"number": " "}, "number")):
        problem = await find(api, 400, **query)
        assert (problem["field"], CALLER in json.dumps(problem)) == (field, False)


async def test_the_command_shows_state_and_receipt_in_one_step(api, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    url = str(api.client.make_url("")).rstrip("/")

    async def run(*arguments: str, stdin: str = "") -> Result:
        command = ["records", *arguments, "--url", url, "--token", PRIVATE]
        return await asyncio.to_thread(CliRunner().invoke, ledgerctl.app, command, input=stdin)

    shown = await run("--number", "-", "--receipt", "receipt.json", stdin=OTHER + "\n")
    assert shown.exit_code == 0
    head, row = shown.stdout.splitlines()
    assert (head.split()[:3], OTHER in row, " final " in row) == (["set", "up", "caller"], True, True)
    receipt = json.loads((tmp_path / "receipt.json").read_text())
    assert receipt["envelope"]["member_id"] == "carrier-a"
    two = json.loads((await run("--number", CALLER, "--limit", "2", "--json")).stdout)
    newest = (await find(api, number=CALLER))["records"][:2]
    assert ([one["tx_id"] for one in two["records"]], two["has_more"]) == ([one["tx_id"] for one in newest], True)
    many = await run("--number", CALLER, "--receipt", "other.json")
    assert isinstance(many.exception, LedgerError)
    assert many.exception.sentence().startswith("--receipt: the search must match exactly one record (found 6 records)")
    assert not (tmp_path / "other.json").exists()
    for sip, count in (("200", 6), ("4xx", 0)):
        assert len(json.loads((await run("--number", CALLER, "--sip", sip, "--json")).stdout)["records"]) == count


async def test_records_command_sorts_calls_in_the_requested_order(api, monkeypatch):
    url = str(api.client.make_url("")).rstrip("/")

    async def run(order: str) -> Result:
        command = ["records", "--number", CALLER, "--order", order, "--json", "--url", url, "--token", PRIVATE]
        return await asyncio.to_thread(CliRunner().invoke, ledgerctl.app, command)

    found = {order: json.loads((await run(order)).stdout)["records"] for order in ("newest", "oldest")}
    times = [record["record"]["setup_ms"] for record in found["newest"]]
    assert times == sorted(set(times), reverse=True)
    assert found["oldest"] == found["newest"][::-1]
    monkeypatch.setattr(module, "FOUND_MAX", 4)
    assert len(json.loads((await run("newest")).stdout)["records"]) == 4
    for order, where in (("oldest", "too many matching calls to sort by oldest"), ("best", "invalid sort order")):
        refused = (await run(order)).exception
        assert isinstance(refused, LedgerError)
        assert (refused.where, refused.what) == ("--order", where)
