"""A parallel audit gives the same report as a single job, for valid and tampered chains."""

import re
import shutil
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from ledger.errors import StoreDamaged, WorkInterrupted
from ledger.genesis import Genesis
from ledgerd.audit.chain import auditor, prechecks, read_ahead
from ledgerd.audit.chain.prechecks import (
    Prechecker,
    PrecheckResult,
    PrecheckTask,
)
from ledgerd.audit.chain.raw_blocks import RawBlock
from ledgerd.audit.chain.report import AuditReport
from ledgerd.audit.chain.source import ChainSource
from ledgerd.audit.chain.verify import verify_chain
from tests.ledgerd.audit.chain.inline_jobs import Inline
from tests.ledgerd.audit.chain.kit import AUDITED, KEYS, VARIANTS
from tests.ledgerd.audit.chain.test_verify import CONTENTS, END, H, audit_directory, setup_minute
from tests.ledgerd.audit.chains import FIVE, Cluster, govern, make_genesis, rules_of
from tests.ledgerd.audit.forgery import Forgery, replay
from tests.ledgerd.audit.tamper import Parts, take_apart

CHANGES = CONTENTS | END


@pytest.fixture(autouse=True)
def without_processes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ledgerd.audit.chain.verify.WorkerProcesses", Inline)
    monkeypatch.setattr(read_ahead, "BATCH_PIECES", 5)


def audit(source: ChainSource, genesis: Genesis, jobs: int = 2) -> AuditReport:
    return verify_chain(source, genesis, rules=rules_of(genesis), jobs=jobs)


def place(report: AuditReport) -> tuple[int, str] | None:
    found = report.first_difference
    return None if found is None else (found.height, found.field)


@pytest.mark.parametrize("name", CHANGES)
def test_parallel_audit_of_a_tampered_export_matches_the_serial_report(name: str, parts: Parts) -> None:
    change, height, field = CHANGES[name]
    change(parts)
    report = audit(parts.to_source(), parts.genesis)
    assert place(report) == (height, field)
    assert report.to_json() == audit(parts.to_source(), parts.genesis, jobs=1).to_json()


@pytest.mark.parametrize("name", list(CONTENTS)[::4])
def test_parallel_audit_locates_tampering_in_a_directory(
    name: str, parts: Parts, original: Parts, data_dir: Path, tmp_path: Path
) -> None:
    change, height, field = CONTENTS[name]
    change(parts)
    if name == "resealed_with_other_right_contents":
        height, field = H, f"record_row[minute {setup_minute(parts)}]"
    path = parts.to_directory(data_dir, original, tmp_path / "data")
    assert place(audit_directory(path, parts.genesis, rules_of(parts.genesis), jobs=2)) == (height, field)


@pytest.mark.parametrize("share", [0.03, 0.4, 0.55, 0.7, 0.99])
def test_parallel_audit_of_a_damaged_segment_matches_the_serial_report(
    share: float, data_dir: Path, genesis: Genesis, tmp_path: Path
) -> None:
    """Blocks are read ahead by threads; what they cannot read is told at its turn."""
    path = Path(shutil.copytree(data_dir, tmp_path / "data"))
    [segment] = (path / "segments").iterdir()
    data = bytearray(segment.read_bytes())
    data[int(len(data) * share)] ^= 1
    segment.write_bytes(data)
    one, two = (audit_directory(path, genesis, rules_of(genesis), jobs=jobs) for jobs in (1, 3))
    assert one.first_difference is not None
    assert "is damaged" in one.first_difference.what
    assert two.to_json() == one.to_json()


@pytest.fixture(scope="module")
def good() -> Forgery:
    """A chain that elects, rotates and strikes."""
    cluster = Cluster(make_genesis(name="governed", members=FIVE, seats=4, version=2))
    govern(cluster)
    parts = take_apart(cluster.peers[0].store, cluster.genesis)
    return Forgery(parts, replay(parts, rules_of(cluster.genesis)), KEYS)


@pytest.mark.parametrize("name", AUDITED)
def test_parallel_audit_locates_forgeries_in_a_governed_chain(name: str, good: Forgery) -> None:
    forged = good.copy()
    height = VARIANTS[name].forge(forged)
    found = place(audit(forged.parts.to_source(), forged.parts.genesis))
    assert found is not None
    assert (found[0], re.sub(r"\[\d\]", "[?]", found[1])) == (height, VARIANTS[name].field)


@pytest.mark.slow
@given(st.integers(1, 59), st.integers(0, 3), st.integers(0, 10**6), st.integers(1, 255))
@settings(max_examples=30, deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture])
def test_any_byte_changed_has_the_same_report(good: Forgery, height: int, piece: int, at: int, flip: int) -> None:
    parts = good.parts.copy()
    block = parts.blocks[height - 1]

    def flipped(data: bytes) -> bytes:
        changed = bytearray(data)
        changed[at % len(data)] ^= flip
        return bytes(changed)

    if piece == 0:
        parts.put(height, sealed=flipped(block.sealed))
    elif piece == 1:
        parts.put(height, body=flipped(block.body))
    elif block.transactions:
        index = at % len(block.transactions)
        changed = [flipped(raw) if i == index else raw for i, raw in enumerate(block.transactions)]
        parts.put(height, transactions=changed)
    one, two = (audit(parts.to_source(), parts.genesis, jobs=jobs) for jobs in (1, 2))
    assert two.to_json() == one.to_json()


def test_parallel_audit_of_a_governed_chain_matches_the_serial_report(good: Forgery) -> None:
    one, two = (audit(good.parts.to_source(), good.parts.genesis, jobs=jobs) for jobs in (1, 2))
    assert (two.ok, two.to_json()) == (True, one.to_json())


def test_what_is_vouched_for_is_not_checked_again(parts: Parts, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(auditor, "check_transaction", lambda *_a, **_k: pytest.fail("checked again"))
    is_valid, check = prechecks.is_valid_signature, Prechecker.check
    at_work: list[Prechecker] = []
    by_whom = set()

    def only_at_work(public_key: bytes, digest: bytes, signature: bytes) -> bool:
        by_whom.add(at_work[-1] is Inline.made.prechecker)
        return is_valid(public_key, digest, signature)

    def at_work_now(prechecker: Prechecker, task: PrecheckTask) -> PrecheckResult:
        at_work.append(prechecker)
        found = check(prechecker, task)
        at_work.pop()
        return found

    monkeypatch.setattr(Prechecker, "check", at_work_now)
    monkeypatch.setattr(prechecks, "is_valid_signature", only_at_work)
    # What makes the last block final is in no block, so no worker is asked for it.
    monkeypatch.setattr("ledgerd.audit.chain.verify._AuditRun._check_end", lambda _run: None)
    assert audit(parts.to_source(), parts.genesis).ok
    assert Inline.made.asked > 2
    # Some batches were checked by the worker, some by the audit itself.
    assert by_whom == {True, False}


@pytest.mark.parametrize("ahead_bytes", [0, 2_000, 1 << 20])
def test_empty_precheck_results_do_not_change_the_report(
    ahead_bytes: int, parts: Parts, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(read_ahead, "AHEAD_BYTES", ahead_bytes)
    monkeypatch.setattr(Prechecker, "check", lambda _self, task: PrecheckResult([], [None for _ in task.transactions]))
    assert audit(parts.to_source(), parts.genesis).to_json() == audit(parts.to_source(), parts.genesis, 1).to_json()


def test_transaction_prechecked_with_other_key_roles_is_checked_again(
    parts: Parts, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A summary under a key with other roles than those of the chain is no summary."""
    check_ahead = Prechecker.check

    def with_other_roles(prechecker: Prechecker, task: PrecheckTask) -> PrecheckResult:
        signatures, found = check_ahead(prechecker, task)
        return PrecheckResult(signatures, [one and one._replace(key=replace(one.key, roles=7)) for one in found])

    checked = []
    check = auditor.check_transaction
    monkeypatch.setattr(Prechecker, "check", with_other_roles)
    monkeypatch.setattr(auditor, "check_transaction", lambda raw, **k: checked.append(raw) or check(raw, **k))
    report = audit(parts.to_source(), parts.genesis)
    assert (report.ok, len(checked)) == (True, report.transactions)


class Failing(ChainSource):
    """A source that breaks off."""

    def __init__(self, parts: Parts, height: int, error: Exception) -> None:
        self._source = parts.to_source()
        self.name, self.head = self._source.name, self._source.head
        self._height, self._error = height, error

    def genesis(self) -> bytes | None:
        return None

    def open(self, chain_id: bytes) -> None:
        pass

    def blocks(self, first_height: int = 1) -> Iterator[RawBlock]:
        for block in self._source.blocks(first_height):
            if block.height == self._height:
                raise self._error
            yield block

    def finality(self):
        raise AssertionError

    def close(self) -> None:
        self._source.close()


@pytest.mark.parametrize("jobs", [1, 2])
def test_damage_found_ahead_is_reported_in_order(jobs: int, parts: Parts) -> None:
    damage = StoreDamaged("some bytes are wrong", where="a file")
    with closing(Failing(parts, 8, damage)) as source:
        assert (audit(source, parts.genesis, jobs).height, damage.what) == (7, "some bytes are wrong")
    CONTENTS["header_is_garbage"][0](parts)
    with closing(Failing(parts, H + 1, damage)) as source:
        assert place(audit(source, parts.genesis, jobs)) == (H, "header")


def test_lost_worker_gives_no_verdict(parts: Parts, monkeypatch: pytest.MonkeyPatch) -> None:
    def lose(_self: Inline, *, wait: bool) -> None:
        if _self.held:
            raise WorkInterrupted("a worker process ended", where="--jobs" if wait else "")

    monkeypatch.setattr(Inline, "collect", lose)
    with pytest.raises(WorkInterrupted):
        audit(parts.to_source(), parts.genesis)


def test_workers_start_only_for_a_large_chain_on_multiple_cores(parts: Parts, monkeypatch: pytest.MonkeyPatch) -> None:
    begun: list[int] = []
    start: Callable[..., None] = Inline.start
    monkeypatch.setattr(
        Inline, "start", lambda self, count, updates: begun.append(count) or start(self, count, updates)
    )
    monkeypatch.setattr("os.sched_getaffinity", lambda _pid: {0, 1, 2})
    assert verify_chain(parts.to_source(), parts.genesis, jobs=None).ok
    assert begun == []
    monkeypatch.setattr(read_ahead, "SINGLE_PROCESS_BYTES_MAX", 10_000)
    assert verify_chain(parts.to_source(), parts.genesis, jobs=None).ok
    assert begun == [2]
    monkeypatch.setattr("os.sched_getaffinity", lambda _pid: {0})
    assert verify_chain(parts.to_source(), parts.genesis, jobs=None).ok
    assert begun == [2]
