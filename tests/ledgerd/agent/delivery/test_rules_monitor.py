"""Members change the rules: the agent takes up what a node tells of, and makes anew what was made by others."""

import json
from collections.abc import Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest

from ledger.errors import ConfigError
from ledger.readable_json import to_readable
from ledger.state_entries import RuleEffect, WrittenRule
from ledgerd.agent.agent import Agent
from ledgerd.agent.building.record_builder import RulesInForce, compile_chain_rules, genesis_rules
from ledgerd.agent.chain_agent import AgentSettings
from ledgerd.agent.dead_letters.queue import DeadLetter, DeadLetterQueue, dead_letter_event
from ledgerd.agent.delivery.delivery import BY_OLD_RULES, RebuildCallbacks
from ledgerd.agent.delivery.node_answers import NodeAnswer
from ledgerd.agent.delivery.node_selection import NodeSelector
from ledgerd.agent.delivery.rules_monitor import RulesMonitor, parse_rules_answer
from ledgerd.cdr.platforms.base import DocumentKind
from ledgerd.cdr.platforms.registry import Adapters
from ledgerd.records.builder import CarrierProfile
from tests.ledgerd.agent.agent_kit import (
    GENESIS,
    KEY,
    MEMBER,
    NODES,
    NOW_MS,
    SECRET,
    World,
    cdr,
    opened,
    spooled,
)

RULE = WrittenRule("no-busy", RuleEffect.REFUSE, "sip_code == 486")


def answer(decisions: int, *, version: int = 2, **changes: object) -> NodeAnswer:
    """Return what a node says after so many decisions."""
    found: dict[str, object] = {
        "protocol": {"version": version, "decisions": decisions, "height": 7},
        "parameters": to_readable(GENESIS.parameters),
        "rules": to_readable(GENESIS.rules),
        "written": [to_readable(RULE)] if decisions else [],
    }
    return NodeAnswer(200, json.dumps(found | changes).encode())


def test_rules_response_is_parsed_and_invalid_responses_are_ignored() -> None:
    found = parse_rules_answer(answer(1))
    assert found is not None
    assert (found.decisions, found.terms.written, found.parameters) == (1, [RULE], GENESIS.parameters)
    assert compile_chain_rules(found).rules.version == 2
    useless = [
        answer(1, parameters={}),
        answer(1, written=None),
        answer(1, protocol=[]),
        answer(-1),
        answer(1, version=0),
    ]
    for said in (
        *useless,
        NodeAnswer(200, b"\xff"),
        NodeAnswer(200, b"[]"),
        NodeAnswer(404, b""),
        NodeAnswer(0, b"gone"),
    ):
        assert parse_rules_answer(said) is None


class Node:
    """Says what it is told to."""

    def __init__(self, directory: Path) -> None:
        self.says, self.taken, self.lacks = answer(0), list[RulesInForce](), False
        self.directory = directory

    def follow(self) -> RulesMonitor:
        """Return what a start makes of it."""
        clock: Any = {"now_ms": lambda: NOW_MS, "steady_ms": lambda: 0}
        return RulesMonitor(
            self.directory, GENESIS, NodeSelector(NODES, lambda: 0.0), ask=self.ask, take=self.take, **clock
        )

    async def ask(self, method: str, url: str, _body: bytes | None) -> NodeAnswer:
        assert (method, url) == ("GET", f"{NODES[0]}/v1/decisions")
        return self.says

    async def take(self, in_force: RulesInForce) -> None:
        if self.lacks:
            raise ConfigError("no such rules")
        self.taken.append(in_force)


async def test_newer_rules_are_adopted_once_and_survive_a_restart(tmp_path: Path) -> None:
    node = Node(tmp_path)
    following = node.follow()
    assert await following.ask_node_for_rules()
    assert (following.in_force, node.taken) == (genesis_rules(GENESIS), [])
    assert not await following.may_have_changed_since(0)
    node.says = answer(2)
    assert await following.may_have_changed_since(NOW_MS - 1)
    assert not await following.may_have_changed_since(NOW_MS)
    # A node that is behind.
    node.says = answer(1)
    assert await following.ask_node_for_rules()
    assert [taken.decisions for taken in node.taken] == [2]
    assert node.follow().in_force == following.in_force != genesis_rules(GENESIS)
    following.path.write_bytes(b"damaged")
    assert node.follow().in_force == genesis_rules(GENESIS)


async def test_building_is_paused_while_the_new_rules_are_unsupported(tmp_path: Path) -> None:
    node = Node(tmp_path)
    following = node.follow()
    node.says, node.lacks = answer(1), True
    assert await following.may_have_changed_since(NOW_MS)
    assert not following.is_able.is_set()
    node.lacks = False
    await following.ask_node_for_rules()
    assert following.is_able.is_set()


@pytest.mark.parametrize("count", [1, 30])
async def test_records_built_under_old_rules_are_rebuilt(tmp_path: Path, count: int) -> None:
    world = World(tmp_path, refuse=lambda record: record.sip_code == 486)
    asked: list[int] = []

    async def is_over(taken_ms: int) -> bool:
        asked.append(taken_ms)
        return taken_ms == NOW_MS

    def send_again(dead: Sequence[DeadLetter]) -> None:
        # As made by the new rules they are good.
        world.refuse = lambda _: False
        assert all(one.reason.startswith(BY_OLD_RULES) for one in dead)
        spooled(parts.spool, *[one.document for one in dead], time_ms=NOW_MS + 1)

    with opened(world, remaking=RebuildCallbacks(is_over, send_again)) as parts:
        spooled(parts.spool, *[cdr(number, sip_code="486") for number in range(count)])
        await parts.settle()
        assert (len(world.counted), set(world.counted.values()), asked) == (count, {1}, [NOW_MS])
        # What the rules in force refuse is refused for good.
        world.refuse = lambda record: record.sip_code == 603
        spooled(parts.spool, cdr(count, sip_code="603"), time_ms=NOW_MS + 1)
        await parts.settle()
        assert not parts.reasons()[-1][1].startswith(BY_OLD_RULES)


@pytest.mark.parametrize("prefix", [BY_OLD_RULES, "made anew, for the rules have changed since: "])
async def test_records_left_by_a_crash_are_rebuilt_at_the_next_start(tmp_path: Path, prefix: str) -> None:
    """It had left the outbox, and nobody had asked for it yet."""
    old, other = (
        dead_letter_event(cdr(number), kind=DocumentKind.KAMAILIO, stage="delivery", reason=reason, time_ms=NOW_MS)
        for number, reason in enumerate((f"{prefix}no-busy", "no-busy"))
    )
    letters = DeadLetterQueue(tmp_path)
    letters.add([old, other])
    agent = Agent(AgentSettings(tmp_path, NODES, GENESIS, MEMBER, KEY, CarrierProfile(SECRET), tmp_path / "vault"))
    letters.refresh()
    assert [one.id for one in letters.retries()] == [old.id]
    letters.close()
    await agent.stop()


ROW = {"uniqueid": f"{NOW_MS // 1000 - 90}.7", "calldate": "", "duration": "20", "billsec": "0", "disposition": "BUSY"}


async def test_mapped_row_is_rebuilt_with_its_own_mapping(tmp_path: Path) -> None:
    """The vault has the row alone; of two mappings that can read it, one has."""
    start = datetime.fromtimestamp(NOW_MS // 1000 - 90, UTC).strftime("%Y-%m-%d %H:%M:%S")
    adapters = Adapters({"mapped": {"pbx-1": {"preset": "freepbx"}, "pbx-2": {"preset": "freepbx"}}})
    row = json.dumps(["pbx-2", {**ROW, "calldate": start, "src": "1001", "dst": "1002"}], separators=(",", ":"))
    world = World(tmp_path, refuse=lambda _: True)
    sent: list[DeadLetter] = []

    async def is_over(_taken_ms: int) -> bool:
        return True

    remaking = RebuildCallbacks(is_over, sent.extend)
    with opened(world, options=adapters.by_kind, by_name=adapters.by_name, remaking=remaking) as parts:
        spooled(parts.spool, row.encode(), kind=DocumentKind.MAPPED)
        await parts.settle()
    assert [(one.document.decode(), one.kind) for one in sent] == [(row, DocumentKind.MAPPED)]


async def test_call_reported_in_parts_is_signed_again_unchanged(tmp_path: Path) -> None:
    """No adapter reads its documents as one: only what is refused itself goes no further."""
    begin = {"method": "INVITE", "from_tag": "a", "to_tag": "b", "sip_code": "200", "time": str(NOW_MS // 1000 - 90)}
    end = {**begin, "method": "BYE", "time": str(NOW_MS // 1000 - 60)}
    world = World(tmp_path, refuse=lambda record: record.sip_code == 486)
    sent: list[DeadLetter] = []

    async def is_over(_taken_ms: int) -> bool:
        return True

    with opened(world, remaking=RebuildCallbacks(is_over, sent.extend)) as parts:
        lines = [json.dumps({**line, "callid": call}).encode() for call in ("c-1", "c-2") for line in (begin, end)]
        spooled(parts.spool, *lines, kind=DocumentKind.KAMAILIO_ACC)
        spooled(parts.spool, cdr(1, sip_code="486"))
        await parts.settle()
        assert (len(world.counted), [json.loads(one.document)["call_id"] for one in sent]) == (2, ["call-1"])
        # One that the rules in force refuse is for a person.
        world.refuse = lambda _: True
        spooled(parts.spool, *[line.replace(b"c-1", b"c-3") for line in lines[:2]], kind=DocumentKind.KAMAILIO_ACC)
        await parts.settle()
        assert (len(world.counted), len(sent)) == (2, 1)
        assert not parts.reasons()[-1][1].startswith(BY_OLD_RULES)
