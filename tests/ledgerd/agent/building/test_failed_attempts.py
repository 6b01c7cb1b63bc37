"""A failed attempt never displaces the answered call: from any source, in any order, however often it is sent."""

import json
from datetime import UTC, datetime
from itertools import permutations
from pathlib import Path

import pytest

from ledger.cdr import CallRecord, talk_ms
from ledger.codec import decode, decode_each
from ledger.transaction import Transaction
from ledgerd.agent.building.call_assembly import JoinTimeouts
from ledgerd.cdr.platforms.base import DocumentKind as Kind
from ledgerd.cdr.platforms.mapping.adapter import MappedAdapter, MappingAdapters
from ledgerd.cdr.platforms.mapping.mapping_file import parse_mapping
from tests.ledgerd.agent.agent_kit import NOW_MS, World, cdr, opened, spooled

START_S = NOW_MS // 1000 - 600
Documents = list[tuple[Kind, bytes]]


def encoded(kind: Kind, document: object) -> Documents:
    return [(kind, json.dumps(document).encode())]


def kamailio(code: int, at_s: int) -> Documents:
    times = {"start_time": f"{at_s}.000", "end_time": f"{at_s + 60 * (code == 200)}.000"}
    return [(Kind.KAMAILIO, cdr(1, sip_code=str(code), **times))]


def acc(code: int, at_s: int) -> Documents:
    """The lines have no caller and callee, as with Kamailio's default configuration."""
    line = {"method": "INVITE", "callid": "c", "from_tag": "f", "to_tag": "t", "sip_code": code, "time": at_s}
    bye = encoded(Kind.KAMAILIO_ACC, line | {"method": "BYE", "time": at_s + 60})
    return encoded(Kind.KAMAILIO_ACC, line) + (bye if code == 200 else [])


def opensips(code: int, at_s: int) -> Documents:
    event = {"callid": "c", "from_tag": "f", "sip_code": code, "time": at_s, "from": "1", "to": "2"}
    return encoded(Kind.OPENSIPS, event | ({"duration": 60} if code == 200 else {}))


def opensips_table(code: int, at_s: int) -> Documents:
    """The rows of the two tables are read by different adapters."""
    return opensips(code, at_s) if code == 200 else acc(code, at_s)


def mapped(code: int, at_s: int) -> Documents:
    row = {"id": "c", "from": "1", "to": "2", "start": at_s, "code": code, "seconds": 60 * (code == 200)}
    return encoded(Kind.MAPPED, ["pbx", row])


def radius(code: int, at_s: int) -> Documents:
    request = {"Acct-Status-Type": 2 if code == 200 else 15, "Sip-Method": 1, "Sip-Response-Code": code}
    request |= {"Acct-Session-Id": "c", "Sip-From-Tag": "f", "Event-Timestamp": at_s, "Calling-Station-Id": "1"}
    return encoded(Kind.RADIUS, request | ({"Sip-Call-Duration": 60} if code == 200 else {}))


MAPPING = """
format = "json"
[call]
call_id = "id"
caller = "from"
callee = "to"
setup = { column = "start", time = "epoch" }
duration = "seconds"
talk = "seconds"
sip_code = "code"
"""


async def record(directory: Path, batches: list[Documents], wait_ms: int = 0) -> tuple[list[CallRecord], list[object]]:
    """Return the records and the dead letters that result from sending each batch twice."""
    options = {int(Kind.MAPPED): MappingAdapters({"pbx": MappedAdapter(parse_mapping("pbx", MAPPING, "test"))})}
    world = World(directory)
    with opened(
        world, options=options, times=JoinTimeouts(wait_ms=dict.fromkeys(("radius", "asterisk-json"), wait_ms))
    ) as parts:
        for batch in batches * 2:
            for kind, document in batch:
                spooled(parts.spool, document, kind=kind)
            await parts.settle()
        items = [item for raw in world.raws.values() for item in decode(raw, Transaction).items]
        assert len(items) == sum(world.counted.values())
        return list(decode_each(items, CallRecord)), list(parts.reasons())


@pytest.mark.parametrize("source", [kamailio, acc, opensips, opensips_table, mapped, radius])
async def test_the_answered_call_is_recorded_once(source, tmp_path: Path) -> None:
    first, second, answer = source(503, START_S), source(408, START_S + 3), source(200, START_S + 9)
    orders = [[first, second, answer], [second, answer, first], [answer, first, second], [first + second + answer]]
    for number, batches in enumerate(orders):
        records, dead = await record(tmp_path / str(number), batches)
        assert ([talk_ms(each) for each in records if each.answer_ms], dead) == ([60_000], []), number
        assert len(records) <= 2


async def test_attempts_that_arrive_together_give_one_record_with_the_last_outcome(tmp_path: Path) -> None:
    attempts = radius(503, START_S) + radius(486, START_S + 3)
    for number, batch in enumerate(permutations(attempts)):
        records, dead = await record(tmp_path / str(number), [list(batch)], wait_ms=2000)
        assert ([each.sip_code for each in records], dead) == ([486], [])


async def test_a_second_answered_version_is_still_a_conflict(tmp_path: Path) -> None:
    batches = [opensips(503, START_S), opensips(200, START_S + 9), opensips(200, START_S + 10)]
    records, dead = await record(tmp_path / "one", batches)
    assert ([each.sip_code for each in records], len(dead)) == ([503, 200], 1)


@pytest.mark.parametrize("source", [kamailio, acc, opensips])
async def test_marked_attempt_without_a_partner_is_no_further_call(source, tmp_path: Path) -> None:
    ((kind, document),) = source(503, START_S)
    attempt = encoded(kind, json.loads(document) | {"failed_attempt": "1"})
    records, dead = await record(tmp_path, [attempt, source(486, START_S + 3)])
    assert ([each.sip_code for each in records], dead) == ([486], [])


@pytest.mark.parametrize(("disposition", "code"), [("ANSWERED", 200), ("BUSY", 486)])
async def test_asterisk_call_with_several_dials_counts_once(disposition: str, code: int, tmp_path: Path) -> None:
    def row(number: int, disposition: str) -> Documents:
        start, end = (f"{datetime.fromtimestamp(START_S + number + late, UTC):%F %T}" for late in (0, 1))
        fields = {"uniqueid": f"{START_S}.1", "channel": "PJSIP/customer-01", "dstchannel": f"PJSIP/supplier-0{number}"}
        fields |= {"start": start, "end": end, "answer": start if disposition == "ANSWERED" else ""}
        return encoded(Kind.ASTERISK_JSON, fields | {"src": "1", "dst": "2", "disposition": disposition})

    rows = row(0, "CONGESTION") + row(2, disposition) + row(1, "NO ANSWER")
    records, dead = await record(tmp_path, [rows], wait_ms=2000)
    assert ([each.sip_code for each in records], dead) == ([code], [])


async def test_each_outgoing_leg_of_a_gateway_gets_a_record(tmp_path: Path) -> None:
    stop = {"Acct-Status-Type": 2, "h323-conf-id": "c", "h323-call-origin": "originate", "Calling-Station-Id": "1"}
    legs = [
        stop | {"Acct-Session-Id": str(number), "Acct-Session-Time": seconds, "Event-Timestamp": START_S + seconds}
        for number, seconds in enumerate((0, 0, 60))
    ]
    records, dead = await record(tmp_path, [[encoded(Kind.RADIUS, leg)[0] for leg in legs]], wait_ms=2000)
    assert (sorted(map(talk_ms, records)), dead) == ([0, 0, 60_000], [])
