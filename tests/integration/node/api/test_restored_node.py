"""A restored node counts no call twice, and the doctor names any call that does count twice."""

import asyncio

import pytest
from msgspec.structs import replace

from ledger.codec import encode
from ledger.genesis import Candidate, MemberKey
from ledger.util.time_units import HOUR_MS
from ledgerd.doctor.examine import examine
from ledgerd.doctor.gather import gather
from tests.integration.api_node import NOW_MS, STRANGER, ApiNode, make_genesis, sign
from tests.integration.node.api.api_kit import AUTH, call_record, document, serving
from tests.integration.node.api.test_awaited_cdrs import cdr
from tests.integration.node.api.test_duplicates_and_limits import BARE, FAILED, RINGING, submit
from tests.integration.node.recording_kit import KAMAILIO

LONG_RINGING = BARE | {"setup_ms": BARE["answer_ms"] - 20 * HOUR_MS}


@pytest.mark.parametrize("slots", [0, 6], ids=["pending", "final"])
@pytest.mark.parametrize(("first", "second"), [(LONG_RINGING, BARE), (BARE, LONG_RINGING)])
async def test_resent_call_is_recognised_however_long_it_rang(tmp_path, slots, first, second):
    async with serving(tmp_path, restored_ms=NOW_MS) as api:
        # A new final block shows the node that it has caught up.
        await submit(api.node, call_record(9))
        await api.node.tick(6)
        await submit(api.node, call_record(1, **first))
        await api.node.tick(slots)
        statuses = [(await api.post("/v1/records", document(number, **second)))[0] for number in (1, 2)]
        assert statuses == [409, 201]


async def test_restored_node_that_has_not_heard_its_peers_spools_cdrs_and_takes_no_records(tmp_path):
    genesis = make_genesis()
    ours, theirs = genesis.members
    producer = replace(theirs, keys=[MemberKey(STRANGER.public_key, 7)], candidate=Candidate(STRANGER.key_id, "", "GB"))
    genesis = replace(genesis, members=[ours, producer], parameters=replace(genesis.parameters, producer_count=2))
    async with serving(tmp_path, ApiNode(genesis=genesis), restored_ms=NOW_MS) as api:
        assert (await api.post(KAMAILIO, cdr(1)))[0] == 202
        assert (await api.post("/v1/records", document(2)))[0] == 503
        headers = AUTH | {"Content-Type": "application/msgpack"}
        reply = await api.client.post("/v1/transactions", data=encode(sign([encode(call_record(3))])), headers=headers)
        assert (reply.status, len(api.node.engine.pool)) == (503, 0)


async def test_doctor_names_a_call_that_counts_twice_but_no_failed_attempt_or_other_members_call(tmp_path):
    async with serving(tmp_path) as api:

        async def ask_doctor():
            await api.node.tick(6)
            url = str(api.client.make_url("")).rstrip("/")
            answers = await asyncio.to_thread(gather, [url], genesis=None, timeout_s=20)
            return [finding.what for finding in examine(answers) if "counted twice" in finding.what]

        for times in (FAILED, BARE):
            await submit(api.node, call_record(1, **times))
        for times in (RINGING, BARE):
            await submit(api.node, call_record(2, **times), key=STRANGER, member_id="carrier-b")
        assert await ask_doctor() == []

        places = [f"{(await submit(api.node, call_record(3, **times))).hex()}/0" for times in (RINGING, BARE)]
        (what,) = await ask_doctor()
        assert what.startswith("1 call counted twice")
        assert what.endswith(" and ".join(places))
        assert [call["records"] for call in (await api.get("/v1/records/counted-twice"))[1]["calls"]] == [places]
