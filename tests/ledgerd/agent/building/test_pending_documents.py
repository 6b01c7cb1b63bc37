"""Documents that wait for others of their call: what an agent regularly asks of them costs the same, however many."""

from collections.abc import Callable
from pathlib import Path

import pytest

from ledgerd.agent.building.pending_documents import DocumentRole, NewDocument, PendingDocuments
from ledgerd.cdr.platforms.base import DocumentKind
from ledgerd.records.vault.erasure_reports import ErasureTransaction
from tests.ledgerd.agent.agent_kit import NOW_MS, Parts, World, cdr, opened, spooled

HOUR_MS = 3_600_000


def fill(parts: Parts, count: int) -> None:
    """Have as many documents done with, all of one call and long ago, and as many that wait for another hour."""
    waiting = parts.waiting
    done, later = (
        [
            NewDocument(
                call % index,
                DocumentRole.END,
                DocumentKind.KAMAILIO,
                NOW_MS,
                NOW_MS + HOUR_MS,
                call % index + b"/%d" % index,
            )
            for index in range(count)
        ]
        for call in (b"done%.0d", b"later-%d")
    )
    with parts.vault.transaction() as db:
        assert waiting.add(db, done) == count
        numbers = [number for (number,) in db.execute("SELECT number FROM waiting")]
        assert waiting.finish(db, numbers, NOW_MS + HOUR_MS) == count
        assert waiting.add(db, later) == count
        waiting.count += count
        # Reports of erasures that the chain has, and notes of them.
        for index in range(count):
            receipt = (b"%d" % index, bytes(100), NOW_MS)
            db.execute("INSERT INTO erasure_receipt (tx_id, raw, expires_ms, is_final) VALUES (?, ?, ?, 1)", receipt)
            note = (index, "", "2026-11", 1, receipt[0])
            db.execute("INSERT INTO erased (day_ms, rule, month, records, tx_id) VALUES (?, ?, ?, ?, ?)", note)


def steps_of(parts: Parts, work: Callable[[], object]) -> int:
    """Return how many steps the database's virtual machine takes for ``work``: some for each row that it reads."""
    steps = 0

    def count() -> int:
        nonlocal steps
        steps += 1
        return 0

    with parts.vault.read_connection() as db:
        db.set_progress_handler(count, 1)
    work()
    with parts.vault.read_connection() as db:
        db.set_progress_handler(None, 0)
    return steps


def refuse(_parts: object) -> ErasureTransaction:
    raise AssertionError("there is nothing to tell")


def idle(parts: Parts) -> None:
    """Do what an agent does a few times a second, or a minute, where nothing comes in."""
    assert not parts.builder.process_batch()
    assert parts.outbox.load(0, 100) == []
    assert not parts.vault.erasure_reports.create_report(refuse)
    assert parts.vault.erasure_reports.pending_reports() == []


def take_one(parts: Parts) -> None:
    """Build the record of a CDR, and keep one that ends in the future."""
    spooled(parts.spool, cdr(1), cdr(2, end_ms=NOW_MS + 30_000))
    before = parts.waiting.count
    assert parts.builder.process_batch()
    assert (parts.waiting.count, parts.outbox.records) == (before + 1, 1)


@pytest.mark.parametrize("work", [idle, take_one])
def test_routine_query_cost_does_not_grow_with_the_document_count(
    tmp_path: Path, work: Callable[[Parts], None]
) -> None:
    """After 300,000 of them, each look for what is due read 2.4 GB a second, and the next CDR waited for it."""
    steps = []
    for count in (20, 2_000):
        with opened(World(tmp_path / str(count))) as parts:
            fill(parts, count)
            steps.append(steps_of(parts, lambda: work(parts)))
    few, many = steps
    assert few > 0
    assert many < few + 200


def test_due_call_lookup_does_not_scan_finished_documents(tmp_path: Path) -> None:
    steps = []
    for count in (20, 2_000):
        with opened(World(tmp_path / str(count))) as parts:
            fill(parts, count)
            with parts.vault.transaction() as db:
                parts.waiting.add(
                    db, [NewDocument(b"done", DocumentRole.END, DocumentKind.KAMAILIO, NOW_MS, NOW_MS, b"last")]
                )

            def look(waiting: PendingDocuments = parts.waiting) -> None:
                ((one,),) = waiting.due_calls(NOW_MS, 10)
                assert one.document == b"last"

            steps.append(steps_of(parts, look))
    assert steps[1] < steps[0] + 200


def test_waiting_count_matches_the_count_after_a_restart(tmp_path: Path) -> None:
    """It is kept up to date by what each commit changes: also where the same document comes again, or is done with."""
    world = World(tmp_path)
    with opened(world) as parts:
        later = cdr(1, end_ms=NOW_MS + 30_000)
        spooled(parts.spool, later, later, cdr(2, end_ms=NOW_MS + 30_000))
        assert parts.builder.process_batch()
        spooled(parts.spool, later)
        assert parts.builder.process_batch()
        assert parts.waiting.count == 2
    with opened(world) as parts:
        assert parts.waiting.count == 2
        world.pass_time(60)
        assert parts.builder.process_batch()
        assert (parts.waiting.count, parts.outbox.records) == (0, 2)
        spooled(parts.spool, later)
        parts.builder.process_batch()
    with opened(world) as parts:
        assert parts.waiting.count == 0
