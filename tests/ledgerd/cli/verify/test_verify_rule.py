"""``ledger-verify rule``: shares by member and month, from verified blocks."""

import json
from datetime import UTC, datetime
from pathlib import Path

import pytest
from msgspec.structs import replace

from ledger.codec import encode
from ledger.genesis import chain_id_of, genesis_to_json
from ledger.state.decision import Decision
from ledger.state_entries import RuleEffect, WrittenRule
from ledger.storage.leveldb import LevelStore
from ledger.storage.store import MemoryStore
from ledger.transaction import Kind, make_transaction
from ledgerd.audit.chain.export import export_chain
from ledgerd.base.schemas.governance import MonthlyShare
from ledgerd.cli.verify.verify_rule import _percent_text
from tests.ledgerd.audit.chains import (
    MEMBERS,
    SUBMIT_KEYS,
    Cluster,
    make_amendment,
    make_genesis,
    make_payload,
    make_record,
)
from tests.ledgerd.cli.verify.test_verify import Run, become_member, run

__all__ = ["run"]

RULE = "not has(mos)"
SEPTEMBER_MS = int(datetime(2026, 9, 1, tzinfo=UTC).timestamp()) * 1_000


@pytest.fixture(autouse=True)
def _member(chain: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    become_member(chain.with_name("genesis.json"), tmp_path / "own-node", monkeypatch)


@pytest.fixture(scope="module")
def chain(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """An export next to its genesis file and a node's directory. Calls whose number is a multiple of 3 have a MOS."""
    genesis = make_genesis(version=3)
    genesis = replace(genesis, parameters=replace(genesis.parameters, record_window_ms=35 * 86_400_000))
    path = tmp_path_factory.mktemp("chain") / "chain.export"
    store = LevelStore(path.with_name("data"))
    cluster = Cluster(genesis, [store, *(MemoryStore() for _ in genesis.members[1:])])
    cluster.step()

    def submit(member: str, calls: list[int], end_ms: int, *, is_answered: bool = True) -> None:
        records = [make_record(call, end_ms=end_ms) for call in calls]
        if not is_answered:
            records = [replace(record, answer_ms=0, sip_code=486, energy=None) for record in records]
        transaction = make_transaction(
            [*map(encode, records)],
            key=SUBMIT_KEYS[member],
            member_id=member,
            chain_id=chain_id_of(genesis),
            created_ms=cluster.now_ms,
            expires_ms=cluster.now_ms + 3_600_000,
        )
        cluster.submit(encode(transaction))
        cluster.step()

    # These calls end in September, but were set up in August.
    submit("alfa", [1, 2, 3, 4], SEPTEMBER_MS + 1)
    submit("alfa", [6, 7, 9, 12], cluster.genesis.genesis_time_ms)
    submit("alfa", [7, 15], cluster.genesis.genesis_time_ms)
    submit("alfa", [16], cluster.genesis.genesis_time_ms, is_answered=False)
    rule = WrittenRule("no-mos", RuleEffect.REFUSE, "not has(quality.mean.mos_milli)")
    amendment = make_amendment(genesis, Decision(1, 5, None, None, 0, 9, [rule]), MEMBERS)
    cluster.submit(make_payload(genesis, Kind.AMEND, amendment, now_ms=cluster.now_ms, member="alfa"))
    cluster.step()
    submit("bravo", [3, 6], cluster.genesis.genesis_time_ms)
    for _ in range(4):
        cluster.step()
    assert cluster.peers[0].engine.final.chain.state.written == [rule]
    path.write_bytes(b"".join(export_chain(store, genesis)))
    store.close()
    path.with_name("genesis.json").write_bytes(genesis_to_json(genesis))
    return path


def test_shares_leave_out_duplicates_and_unanswered_calls(run: Run, chain: Path) -> None:
    status, out, _ = run("rule", chain, RULE, "--json", "report.json")
    shares = json.loads(Path("report.json").read_bytes())["shares"]
    names = ("member_id", "month", "answered", "matched", "matched_unanswered", "percent")
    assert [[share[name] for name in names] for share in shares] == [
        ["alfa", "2026-08", 4, 3, 0, 75],
        ["alfa", "2026-09", 5, 1, 1, 20],
        ["bravo", "2026-09", 2, 0, 0, 0],
    ]
    assert [example.split("/")[1] for example in shares[0]["examples"]] == ["0", "1", "3"]
    assert (status, out.splitlines()[-1].startswith("OK: 4 of 11 answered calls match")) == (0, True)


def test_adopted_rule_is_found_by_name_in_a_data_directory(run: Run, chain: Path) -> None:
    status, out, err = run("rule", chain.with_name("data"), "no-mos", "--genesis", chain.with_name("genesis.json"))
    assert (status, "OK: 4 of 11 answered calls match" in out) == (0, True), err


@pytest.mark.parametrize(
    ("options", "incomplete"),
    [([], ["2026-09"]), (["--month", "2026-08"], []), (["--month", "2026-10"], ["2026-10"])],
)
def test_verdict_is_dated_and_names_incomplete_months(run: Run, chain: Path, options, incomplete) -> None:
    _, out, err = run("rule", chain, RULE, *options, "--json", "report.json")
    report = json.loads(Path("report.json").read_bytes())
    assert (report["incomplete_months"], report["to_time_ms"]) == (incomplete, report["chain"]["head_time_ms"])
    assert f"dated {datetime.fromtimestamp(report['to_time_ms'] // 1000, UTC):%Y-%m-%dT%H:%M:%SZ}" in out + err
    assert ("incomplete" in out + err) == bool(incomplete)


def test_verdict_has_the_time_of_the_last_counted_block(run: Run, chain: Path) -> None:
    run("rule", chain, RULE, "--to-height", "2", "--json", "report.json")
    report = json.loads(Path("report.json").read_bytes())
    assert make_genesis().genesis_time_ms <= report["to_time_ms"] < report["chain"]["head_time_ms"]


def test_users_records_are_left_out_but_their_share_is_shown(run: Run, tmp_path: Path) -> None:
    """A marked record with energy is no user's. The others cannot hide a breach, because the verdict names it."""
    genesis = make_genesis(version=3)
    cluster = Cluster(genesis)
    cluster.step()
    records = [make_record(call, end_ms=genesis.genesis_time_ms) for call in (3, 6, 9, 1, 2, 4)]
    for index, changes in ((3, {}), (4, {"energy": None}), (5, {"energy": None})):
        records[index] = replace(records[index], call_commitment=b"user-rec" + index.to_bytes(8), **changes)
    transaction = make_transaction(
        [*map(encode, records)],
        key=SUBMIT_KEYS["alfa"],
        member_id="alfa",
        chain_id=chain_id_of(genesis),
        created_ms=cluster.now_ms,
        expires_ms=cluster.now_ms + 3_600_000,
    )
    cluster.submit(encode(transaction))
    for _ in range(5):
        cluster.step()
    (export := tmp_path / "chain.export").write_bytes(b"".join(export_chain(cluster.peers[0].store, genesis)))
    export.with_name("genesis.json").write_bytes(genesis_to_json(genesis))

    status, out, _ = run("rule", export, RULE, "--max-share", "30%", "--json", "report.json")
    (share,) = json.loads(Path("report.json").read_bytes())["shares"]
    names = (
        "answered",
        "percent",
        "is_above",
        "user_records",
        "percent_with_user_records",
        "is_above_with_user_records",
    )
    assert (status, [share[name] for name in names]) == (0, [4, 25, False, 2, 50, True])
    assert "alfa 2026-09 4 1 25.00 % 2 50.00 %" in " ".join(out.split())
    assert (
        "2 records marked as users' own, with which the share is above the limit for alfa in 2026-09 (50.00 %)" in out
    )


def test_share_is_rounded_as_browsers_round_it() -> None:
    assert _percent_text(MonthlyShare("alfa", "2026-09", answered=32, matched=1)) == "3.13 %"


def test_reference_verifier_accepts_a_chain_with_has(run: Run, chain: Path) -> None:
    assert run("reference", chain)[0] == 0


@pytest.mark.parametrize(
    ("options", "status", "words"),
    [
        ("--max-share 75%", 0, "no share is above 75 %"),
        ("--max-share 74.999%", 1, "above 74.999 % for alfa in 2026-08 (75.00 %)"),
        ("--max-share 20% --month 2026-09", 0, "1 of 7 answered calls"),
        ("--max-share 0% --member bravo", 0, "0 of 2 answered calls"),
        ("--max-share 2% --member brvao", 2, "no answered calls"),
        ("--max-share 0.02", 2, "invalid share"),
        ("--month 2026-9", 2, "invalid month"),
        ("--to-height 999", 2, "the chain does not have this block"),
        (f"--since 999:{64 * 'a'}", 1, "the chain is truncated"),
    ],
)
def test_verdict_follows_the_limit_and_the_selection(
    run: Run, chain: Path, options: str, status: int, words: str
) -> None:
    actual, out, err = run("rule", chain, RULE, *options.split())
    assert (actual, words in out + err) == (status, True), out + err
