"""Service levels from the vote to the report, on a node whose clock the tests move."""

import asyncio
import csv
import json
import shlex
from collections.abc import AsyncIterator
from dataclasses import dataclass, field
from pathlib import Path
from random import Random
from typing import Any

import msgspec
import pytest
from msgspec.structs import replace
from prometheus_client.parser import text_string_to_metric_families
from typer.testing import CliRunner

from consensus.held_blocks import HeldBlocks
from ledger.cdr import CallRecord
from ledger.codec import encode
from ledger.errors import LedgerError
from ledger.genesis import RuleSetPin, genesis_to_json
from ledger.storage.store import KeySpace, WriteBatch, space_range
from ledger.transaction import make_transaction
from ledger.util.time_units import DAY_MS, HOUR_MS
from ledgerd.audit.chain.month_blocks import month_span_ms
from ledgerd.cli.verify.verify import app as ledger_verify
from ledgerd.governance.levels import level_history
from ledgerd.governance.levels.report_file import read_report_file, sign_report
from ledgerd.governance.levels.tally import month_of
from ledgerd.governance.service_level import make_level
from ledgerd.node.api.levels import counting_job, stored_tally
from ledgerd.node.api.levels.counting_job import COUNTING_JOB, CountingJob
from tests.integration.api_node import KEY, MEMBER, NOW_MS, STRANGER, ApiNode
from tests.integration.node.api.api_kit import Api, call_record, serving
from tests.integration.node.api.governance.kit import OTHER, Voter, adopt, governed_genesis, voters
from tests.ledgerd.audit.chains import make_record
from tests.ledgerd.governance.levels import model

MONTH = month_of(NOW_MS // DAY_MS)
END_MS = month_span_ms(MONTH)[1]
NEXT_MONTH = month_of(END_MS // DAY_MS)
KEYS = {MEMBER: KEY, OTHER: STRANGER}


@dataclass
class Chain:
    api: Api
    first: Voter
    second: Voter
    directory: Path
    records: list[tuple[str, CallRecord]] = field(default_factory=list)
    random: Random = field(default_factory=lambda: Random(1))

    async def submit(self, member_id: str, records: list[CallRecord], *, repeated: int = 0) -> None:
        """Make records final, together with duplicates of the member's first ones."""
        node = self.api.node
        duplicates = [record for member, record in self.records if member == member_id][-repeated:] if repeated else []
        items = [*map(encode, [*duplicates, *records])]
        raw = encode(
            make_transaction(
                items,
                key=KEYS[member_id],
                member_id=member_id,
                chain_id=node.chain_id,
                created_ms=node.now_ms,
                expires_ms=node.now_ms + HOUR_MS,
            )
        )
        (result,) = await node.submit_transactions([raw])
        assert result.error is None
        self.records += [(member_id, record) for record in records]
        await node.tick(4)

    async def sign_report(self, *arguments):
        return await self.first.run("report", *arguments, "--submit-key", self.first.key_file)

    async def submit_random(self, age_max_ms: int = HOUR_MS) -> None:
        for member_id in KEYS:
            ends_ms = [self.api.node.now_ms - self.random.randrange(age_max_ms) for _ in range(60)]
            records = [model.random_record(self.random, len(self.records) + n, end) for n, end in enumerate(ends_ms)]
            await self.submit(member_id, records, repeated=5)

    async def submit_rated(self, member_id: str, good: int, bad: int, age_ms: int = 0) -> None:
        records = [
            make_record(3 * (len(self.records) + n), end_ms=self.api.node.now_ms - age_ms) for n in range(good + bad)
        ]
        for index, record in enumerate(records):
            mean = replace(record.quality.mean, mos_milli=3_000 if index < bad else 4_000)
            records[index] = replace(record, quality=replace(record.quality, mean=mean))
        await self.submit(member_id, records)

    async def vote(self, *names: str, limit: str = "2%") -> None:
        merging: list[str] = []
        for name in names:
            level = model.LEVELS[name]
            arguments = "level", "propose", name, level.bad_text, "--max", limit, *level.options, *merging
            merging = ["--with", await self.first.propose(*arguments)]
        await adopt(self.second, merging[1])

    async def move_to(self, time_ms: int) -> None:
        self.api.node.now_ms = time_ms
        await self.api.node.tick(30)

    async def results(self, month: str = MONTH) -> Any:
        while True:
            status, answer = await self.api.get(f"/v1/levels?month={month}")
            assert status == 200, answer
            if not answer["is_counting"]:
                return answer["results"]

    def check(self, month: str, levels: list[Any]) -> None:
        records = [(member, record) for member, record in self.records if model.day_of(record).startswith(month)]
        for level in (level for level in levels if level["name"] in model.LEVELS):
            assert model.counts_in(month, level["members"]) == model.count(model.LEVELS[level["name"]], records)

    async def verify(self, *arguments: object) -> tuple[int, str]:
        command = [*map(str, arguments), "--genesis", str(self.directory / "genesis.json")]
        done = await asyncio.to_thread(CliRunner().invoke, ledger_verify, command)
        if isinstance(done.exception, LedgerError):
            return 2, done.exception.sentence()
        assert isinstance(done.exception, SystemExit | None), done.exception
        return done.exit_code, done.output

    async def metrics(self, name: str, **labels: str) -> dict[str, float]:
        """Return a metric's values by member."""
        await self.results()
        async with self.api.client.get("/metrics") as response:
            samples = [
                each for family in text_string_to_metric_families(await response.text()) for each in family.samples
            ]
        return {s.labels["member"]: s.value for s in samples if s.name == name and labels.items() <= s.labels.items()}

    @property
    def url(self) -> str:
        return str(self.api.client.make_url("")).rstrip("/")


@pytest.fixture
async def chain(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Chain]:
    genesis = governed_genesis(epoch_slots=100_000)
    # Without the modules on quality and energy, records can have any figures.
    modules = [pin for pin in genesis.rules.modules if pin.module == "call-shape"]
    genesis = replace(genesis, rules=RuleSetPin(modules, genesis.rules.tables))
    (tmp_path / "genesis.json").write_bytes(genesis_to_json(genesis))
    monkeypatch.setattr(counting_job, "STEP_RECORDS", 100)
    async with serving(tmp_path, ApiNode(genesis=genesis)) as api:
        yield Chain(api, *voters(api, tmp_path), tmp_path)


async def test_node_and_audit_count_like_the_model_across_months(chain: Chain) -> None:
    """Calls before the vote, late calls, duplicates and users' records count alike, by the levels at a month's end."""
    await chain.submit_random(40 * HOUR_MS)
    assert not chain.api.client.app[COUNTING_JOB].tallies
    await chain.vote(*model.LEVELS)
    adopted_height = chain.api.node.state.protocol.height
    await chain.submit_random()
    await chain.move_to(END_MS + HOUR_MS)
    await chain.vote("good-calls", limit="90%")
    await adopt(chain.second, await chain.first.propose("level", "drop", "frugal"))
    await adopt(chain.second, await chain.first.propose("upgrade", "propose", "--set", "heartbeat_slots=9"))
    await chain.submit_random(3 * HOUR_MS)
    months = {month: await chain.results(month) for month in (MONTH, NEXT_MONTH)}
    limits = [{level["name"]: level["max_ppm"] for level in results["levels"]} for results in months.values()]
    assert limits == [
        dict.fromkeys(model.LEVELS, 20_000) | {"frugal.measured": 500_000},
        {"delivered": 20_000, "good-calls": 900_000, "low-carbon": 20_000},
    ]
    assert [level["adopted_height"] == adopted_height for level in months[NEXT_MONTH]["levels"]] == [True, False, True]
    for month, results in months.items():
        chain.check(month, results["levels"])
        assert (results["is_closed"], results["is_partial"]) == (False, False)
    for name in ("good-calls", "frugal"):
        status, said = await chain.verify("rule", chain.url, name, "--json", chain.directory / "audit.json")
        assert (status, f"NOT OK: {name} is breached by {MEMBER} in {MONTH}" in said) == (1, True), said
        expected = {month: level for month, each in months.items() for level in each["levels"] if level["name"] == name}
        assert json.loads((chain.directory / "audit.json").read_bytes())["months"] == expected
    status, said = await chain.verify("rule", chain.url, "good-calls", "--month", NEXT_MONTH, "--month-only")
    assert (status, "unmeasured records" in said) == (0, True), said
    await chain.move_to(END_MS + 400 * DAY_MS)
    closed = await chain.results()
    assert (closed["is_closed"], closed["levels"]) == (True, months[MONTH]["levels"])
    empty = await chain.results(month_of(END_MS // DAY_MS + 100))
    assert {result["verdict"] for level in empty["levels"] for result in level["members"]} == {"no verdict"}


async def test_counts_survive_a_kill_after_any_round(chain: Chain, monkeypatch: pytest.MonkeyPatch) -> None:
    """A new job continues from whatever the last one had saved, also if a row is lost."""
    for _ in range(3):
        await chain.submit_random()
    await chain.vote("good-calls", "delivered")
    node = chain.api.node
    await chain.results()
    original = chain.api.client.app[COUNTING_JOB]
    node.store.drop_range(stored_tally.PREFIX, stored_tally.PREFIX + b"\xff" * 64)
    for turn in range(8):
        job = CountingJob(node)
        await job.count_round()
        if turn % 3:
            await job._save(job.tallies.values())
        if turn == 5:
            rows = [key for key, _ in node.store.scan(*space_range(KeySpace.META)) if key.endswith(MONTH.encode())]
            node.store.write(WriteBatch([(rows[0], None)]))
        await chain.submit_random()
    job = CountingJob(node)
    await job.count()
    assert all(stored.saved_heights for stored in job.tallies.values())
    chain.check(MONTH, (await chain.results())["levels"])
    assert {key: each.tally.months for key, each in job.tallies.items()} == {
        key: each.tally.months for key, each in original.tallies.items()
    }


async def test_month_with_missing_blocks_is_partial(chain: Chain, monkeypatch: pytest.MonkeyPatch) -> None:
    """A backfill then completes it."""
    await chain.submit_rated(MEMBER, 0, 9)
    held = HeldBlocks(chain.api.node.engine.head.height, 1)
    with monkeypatch.context() as patch:
        for module in (counting_job, level_history):
            patch.setattr(module, "read_held_blocks", lambda _store: held)
        await chain.submit_rated(MEMBER, 10, 0)
        await chain.vote("good-calls")
        result = (await chain.results())["levels"][0]["members"][0]
        assert (result["covered"], result["bad"], result["verdict"]) == (10, 0, "partial")
    result = (await chain.results())["levels"][0]["members"][0]
    assert (result["covered"], result["bad"], result["verdict"]) == (19, 9, "breached")


async def test_breach_is_reported_but_old_calls_are_no_incident(chain: Chain) -> None:
    await chain.move_to(END_MS - DAY_MS)
    await chain.vote("good-calls")
    await chain.submit_rated(MEMBER, 99, 1)
    await chain.submit_rated(OTHER, 92, 8, age_ms=4 * DAY_MS)
    assert await chain.metrics("ledgerd_level_bad_calls") == {MEMBER: 1, OTHER: 8}
    assert await chain.metrics("ledgerd_level_allowance_left_calls") == {MEMBER: 1, OTHER: -6}
    assert await chain.metrics("ledgerd_level_breached") == {MEMBER: 0, OTHER: 1}
    assert await chain.metrics("ledgerd_level_recent_covered_calls", window="3d") == {MEMBER: 100, OTHER: 0}
    assert await chain.metrics("ledgerd_month_mos") == {MEMBER: 3.99, OTHER: 3.92}
    governance = (await chain.api.get("/v1/governance"))[1]
    assert [breach["text"] for breach in governance["breaches"]] == [
        (
            f"{OTHER} is in breach of good-calls in {MONTH}: 8 bad calls among 100 covered, "
            "which is 8.00 % against a limit of 2 %"
        )
    ]
    assert governance["written"] == []
    assert (await chain.api.get("/healthz"))[0] == 200
    listed = (await chain.first.run("level", "list")).output
    assert f"{OTHER} 100 8 8.00 % -6 0 breached" in " ".join(listed.split())
    assert "max-2" not in listed + (await chain.first.run("upgrade", "status")).output
    tried = [await chain.first.run("level", "try", "mos < 3.6", "--max", limit) for limit in ("8%", "7.9999%")]
    assert [done.exit_code for done in tried] == [0, 1]
    await chain.move_to(chain.api.node.now_ms + 2 * HOUR_MS)
    assert await chain.metrics("ledgerd_level_recent_bad_calls", window="1h") == {MEMBER: 0, OTHER: 0}
    assert await chain.metrics("ledgerd_level_recent_bad_calls", window="6h") == {MEMBER: 1, OTHER: 0}


async def test_each_count_leads_to_its_calls(chain: Chain) -> None:
    await chain.submit_random(30 * HOUR_MS)
    await chain.vote("frugal")
    level, _ = (await chain.results())["levels"]
    for day in level["members"][1]["days"]:
        for count in ("covered", "bad", "unmeasured"):
            query = f"level=frugal&member={OTHER}&month={MONTH}&day={int(day['day'][-2:])}&count={count}"
            assert len((await chain.api.get(f"/v1/levels/calls?{query}"))[1]["calls"]) == day[count]


async def test_flag_rule_is_counted_ahead_and_audited_by_name(chain: Chain, monkeypatch: pytest.MonkeyPatch) -> None:
    """Its shares, examples included, equal those of a scan, and need no block."""
    await chain.submit_random()
    await adopt(chain.second, await chain.first.propose("rule", "propose", "poor", "mos < 3.6"))
    await chain.submit_random()
    path = "/v1/governance/shares?rule=mos%20<%203.6"
    scanned = (await chain.api.get(f"{path}&from=1"))[1]
    status, _ = await chain.verify("rule", chain.url, "poor", "--json", chain.directory / "audit.json")
    audited = json.loads((chain.directory / "audit.json").read_bytes())["shares"]
    assert (status, [share["matched"] for share in audited]) == (0, [share["matched"] for share in scanned["shares"]])
    monkeypatch.setattr("ledgerd.node.api.governance.rule_shares.BlockCounter", None)
    assert (await chain.api.get(path))[1] == scanned
    assert "unknown rule or level" in (await chain.verify("rule", chain.url, "por"))[1]
    refused = await chain.first.sign("rule", "propose", "poor.max-2", "(answered) and (mos < 3)")
    assert "reserved for service levels" in refused.output


async def write_report(chain: Chain) -> Path:
    await chain.submit_rated(OTHER, 345, 7)
    await chain.vote("good-calls", "low-carbon")
    await chain.submit_rated(MEMBER, 92, 8)
    done = await chain.sign_report(MONTH, "--out", chain.directory / "reports")
    assert (done.exit_code, "good-calls: breached: 8 bad calls among 100 covered" in done.output) == (0, True), done
    return chain.directory / "reports" / f"{MEMBER}-{MONTH}.json"


async def test_report_is_verified_offline_and_recounted(chain: Chain) -> None:
    path = await write_report(chain)
    status, said = await chain.verify("report", path)
    assert (status, "the member's own claim" in said, "good-calls: breached" in said) == (0, True, True), said
    assert OTHER not in path.read_text()
    await chain.submit_rated(MEMBER, 900, 0)
    status, said = await chain.verify("report", path, chain.url)
    assert (status, "The chain gives the same counts" in said, "good-calls: met" in said) == (0, True, True), said
    rows = list(csv.reader(path.with_suffix(".csv").read_text().splitlines()))
    assert [MEMBER, MONTH, "level good-calls", "share", "8.0000", "%"] in rows
    assert [MEMBER, MONTH, "traffic", "energy", "", "Wh"] in rows
    assert path.with_suffix(".pdf").read_bytes().startswith(b"%PDF")
    assert "already exists" in (await chain.sign_report(MONTH, "--out", path.parent)).output
    async with chain.api.client.get(f"/v1/levels/{MONTH}/{OTHER}/pdf") as response:
        assert (response.status, (await response.read())[:4]) == (200, b"%PDF")


async def test_false_report_is_rejected(chain: Chain) -> None:
    """Anyone's change breaks the signature. What the member itself falsifies fails offline, or in the recount."""
    path = await write_report(chain)
    original = path.read_bytes()

    def hide_bad_calls(results: Any) -> None:
        result = results.levels[0].members[0]
        result.bad = result.days[0].bad = 0
        result.verdict = "met"

    lies = [
        (hide_bad_calls, 0),
        (lambda results: setattr(results.members[0], "talk_ms", 1), 0),
        (lambda results: results.levels.clear(), 0),
        (lambda results: results.levels.pop(0), 1),
        (lambda results: setattr(results.levels[0], "max_ppm", 10_000), 1),
        (lambda results: setattr(results.levels[0].members[0], "verdict", "met"), 1),
        (lambda results: setattr(results.levels[0], "adopted_ms", 1), 1),
        (lambda results: setattr(results, "to_time_ms", END_MS), 1),
        (lambda results: setattr(results, "is_closed", True), 1),
    ]
    for lie, offline_status in lies:
        file = read_report_file(original)
        lie(file.report.results)
        path.write_bytes(msgspec.json.encode(file))
        assert "changed after it was signed" in (await chain.verify("report", path))[1]
        path.write_bytes(sign_report(file.report, KEY, file.key_proof, file.blocks))
        assert (await chain.verify("report", path))[0] == offline_status
        assert (await chain.verify("report", path, chain.url))[0] == 1
    file = read_report_file(original)
    file.report.member_id = OTHER
    path.write_bytes(sign_report(file.report, KEY, file.key_proof, file.blocks))
    assert f"not an active submit key of {OTHER}" in (await chain.verify("report", path))[1]
    file = read_report_file(original)
    file.blocks[0].header["slot"] -= 1
    path.write_bytes(msgspec.json.encode(file))
    assert (await chain.verify("report", path))[0] == 1


async def test_level_of_1_9_is_not_established_by_leaving_calls_out(chain: Chain, monkeypatch) -> None:
    """Its counts and its signed verdict stay, but every reader is told why they prove nothing, until it is replaced."""
    earlier = make_level("good-calls", "mos < 3.6", 20_000, is_own_chain=True)
    with monkeypatch.context() as patch:
        patch.setattr("ledgerd.cli.ctl.rules.level.parse_levels", lambda *_, **__: [earlier])
        await chain.vote("good-calls")
    await chain.submit_rated(MEMBER, 5, 0)
    await chain.submit(MEMBER, [call_record(number) for number in range(95)])
    answer = (await chain.api.get("/v1/levels"))[1]
    assert answer["results"]["levels"][0]["members"][0]["verdict"] == "met"
    (doubt,) = answer["not_established"]
    assert (await chain.api.get("/v1/governance"))[1]["level_warnings"] == [doubt]
    path = chain.directory / f"{MEMBER}-{MONTH}.json"
    outputs = [
        (await chain.first.run("level", "list")).output,
        (await chain.sign_report(MONTH, "--out", chain.directory)).output,
        path.with_suffix(".csv").read_text(),
    ]
    checks = [await chain.verify("report", path, chain.url), await chain.verify("rule", chain.url, "good-calls")]
    assert [status for status, _ in checks] == [0, 2]
    for output in (*outputs, *(said for _, said in checks)):
        assert "not established" in output
        assert "95 of 100 calls" in output
        assert doubt["command"] in output
    await adopt(chain.second, await chain.first.propose(*shlex.split(doubt["command"])[1:-2]))
    result = (await chain.results())["levels"][0]["members"][0]
    assert (result["covered"], result["bad"], result["verdict"]) == (100, 95, "breached")


async def test_last_vote_is_named_after_a_return_to_earlier_rules(chain: Chain) -> None:
    """The recount rejects a report that names the first vote for the same level."""
    heights = []
    for limit in ("2%", "30%", "2%"):
        await chain.vote("good-calls", limit=limit)
        heights.append(chain.api.node.state.protocol.height)
        if len(heights) == 1:
            for _ in range(15):
                await chain.submit_rated(MEMBER, 1, 0)
    for slots in (8, 9):
        await adopt(chain.second, await chain.first.propose("upgrade", "propose", "--set", f"heartbeat_slots={slots}"))
    results = await chain.results()
    assert (results["vote_height"], results["levels"][0]["adopted_height"]) == (heights[2], heights[2])
    bisect = level_history.StoredVotes._bisect
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(level_history.StoredVotes, "_find_other_rules", lambda *_: None)
        # Which of the two votes bisection finds depends on their heights, and so on the machine's speed.
        patch.setattr(level_history.StoredVotes, "_bisect", lambda votes, low, _: bisect(votes, low, heights[0] + 1))
        assert (await chain.sign_report(MONTH, "--out", chain.directory)).exit_code == 0
    status, said = await chain.verify("report", chain.directory / f"{MEMBER}-{MONTH}.json", chain.url)
    assert (status, "names a different vote" in said) == (1, True), said


async def test_call_is_flagged_only_by_the_levels_of_its_month(chain: Chain) -> None:
    await chain.move_to(END_MS + HOUR_MS)
    await chain.vote("good-calls")
    await chain.submit_rated(MEMBER, 0, 1, age_ms=DAY_MS)
    await chain.submit_rated(MEMBER, 0, 1)
    records = (await chain.api.get("/v1/records?order=oldest", **{"Accept-Encoding": "identity"}))[1]["records"]
    documents = [(await chain.api.get(f"/v1/records/{row['tx_id']}/{row['index']}"))[1] for row in records]
    assert [document["written_flags"] for document in documents] == [[], ["good-calls"]]


async def test_report_needs_no_level(chain: Chain) -> None:
    await chain.submit_rated(MEMBER, 5, 0)
    assert (await chain.sign_report(MONTH, "--out", chain.directory)).exit_code == 0
    status, said = await chain.verify("report", chain.directory / f"{MEMBER}-{MONTH}.json", chain.url)
    assert (status, "Answered calls: 5" in said) == (0, True), said
    assert "has not reached this month" in (await chain.sign_report(NEXT_MONTH)).output
