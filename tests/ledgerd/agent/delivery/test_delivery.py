"""Each spooled call becomes final once, however the nodes fail and whenever the agent is killed."""

import json
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from ledger.cdr import CallRecord
from ledger.codec import decode
from ledger.crypto import PrivateKey
from ledger.errors import StoreError
from ledger.transaction import Transaction
from ledgerd.agent import spool_processor
from ledgerd.agent.building import read_ahead
from ledgerd.agent.dead_letter_handler import DeadLetterHandler
from ledgerd.agent.delivery.delivery import STALLED_TRANSACTIONS_MAX
from ledgerd.agent.delivery.outbox import LIFETIME_MS, SignedTransaction
from ledgerd.agent.spool.frames import Frame
from ledgerd.cdr.platforms.base import DocumentKind
from tests.ledgerd.agent.agent_kit import NODES, NOW_MS, World, cdr, opened, record_key, spooled, tx_ids_in

DAY_S = 86_400


async def test_each_call_is_final_once_and_then_forgotten(tmp_path: Path) -> None:
    world = World(tmp_path)
    with opened(world) as parts:
        spooled(parts.spool, *map(cdr, range(2_500)))
        await parts.settle()
        assert len(world.counted) == 2_500
        assert set(world.counted.values()) == {1}
        assert [len(tx) for tx in world.stored.values()] == [3, 0]
        assert (parts.backlog, parts.outbox.load(0, 10), len(parts.dead)) == (0, [], 0)
        counters = parts.delivery.counters
        assert (parts.recorder.counters.built, counters.stored, counters.final, counters.void) == (2_500,) * 3 + (0,)
        # What came again is known, also after a start.
        spooled(parts.spool, cdr(1), cdr(2_499))
        await parts.settle()
    with opened(world) as parts:
        spooled(parts.spool, cdr(2), cdr(2_500))
        await parts.settle()
        assert (parts.recorder.counters.built, parts.recorder.counters.known) == (1, 1)
    assert sum(world.counted.values()) == 2_501


async def test_duplicate_is_still_recognised_outside_the_record_window(tmp_path: Path) -> None:
    world = World(tmp_path)
    with opened(world) as parts:
        spooled(parts.spool, cdr(1))
        await parts.settle()
        world.pass_time(40 * DAY_S)
        spooled(parts.spool, cdr(1), cdr(2), cdr(1, sip_code="486"))
        await parts.settle()
        assert (parts.recorder.counters.built, parts.recorder.counters.known) == (1, 1)
        reasons = [reason.split(" (")[0] for _, reason in parts.reasons()]
    assert reasons == [
        "record.end_ms: the call is too old: it ended before the chain's record window",
        "HTTP 409: a record for this call and leg was already submitted with different content",
    ]


async def test_submitted_transaction_contains_no_phone_number_or_call_id(
    tmp_path: Path,
) -> None:
    world = World(tmp_path)
    with opened(world) as parts:
        spooled(parts.spool, cdr(1))
        await parts.settle()
        (raw,) = world.raws.values()
    assert b"2071838750" not in raw
    assert b"call-1" not in raw


async def test_conflicting_and_invalid_documents_become_dead_letters(tmp_path: Path) -> None:
    world = World(tmp_path)
    with opened(world) as parts:
        spooled(
            parts.spool, cdr(1), cdr(1, sip_code="486"), cdr(2, end_time="x"), cdr(3, end_ms=NOW_MS - 2 * DAY_S * 1000)
        )
        spooled(parts.spool, b"{}", kind=99)
        await parts.settle()
        reasons = [f"{stage}: {reason.split(' (')[0]}" for stage, reason in parts.reasons()]
    assert sum(world.counted.values()) == 1
    assert reasons == [
        "building: end_time: invalid time",
        "building: unknown CDR source type 99",
        "building: HTTP 409: a record for this call and leg was already submitted with different content",
        "building: record.end_ms: the call is too old: it ended before the chain's record window",
    ]


async def test_late_session_log_becomes_a_dead_letter_naming_join_wait_s(
    tmp_path: Path,
) -> None:
    world = World(tmp_path)
    with opened(world) as parts:
        for octets in (1_000, 1_000, 2_000):
            part = {"cmcd": "a", "first_ms": NOW_MS - 9_000, "last_ms": NOW_MS - 5_000, "octets": octets}
            spooled(parts.spool, json.dumps({**part, "video": {"3200": 4_000}}).encode(), kind=DocumentKind.CMCD)
            assert parts.builder.process_batch()
        why = "HTTP 409: a log line arrived after its session was recorded: increase join_wait_s in sources.cmcd"
        assert parts.reasons() == [("building", why)]
        assert (parts.recorder.counters.built, parts.recorder.counters.known) == (1, 1)


async def test_a_record_that_nodes_refuse_does_not_hold_back_the_others(tmp_path: Path) -> None:
    def refuse(record: CallRecord) -> bool:
        return record.sip_code in {603, 604}

    world = World(tmp_path, refuse=refuse)
    with opened(world) as parts:
        codes = {4: "603", 5: "604", 19: "603"}
        documents = [cdr(number, sip_code=codes.get(number, "486")) for number in range(20)]
        spooled(parts.spool, *documents)
        await parts.settle()
        assert sum(world.counted.values()) == 17
        assert [(letter.stage, letter.kind, json.loads(letter.data)) for letter in parts.dead] == [
            ("delivery", 1, json.loads(documents[number])) for number in (4, 5, 19)
        ]
        # The rules are mended: sent again they are new.
        world.refuse = lambda _: False
        spooled(parts.spool, documents[4])
        await parts.settle()
    assert sum(world.counted.values()) == 18


@pytest.mark.slow
async def test_records_over_the_daily_allowance_are_kept_and_sent_later(tmp_path: Path) -> None:
    """It may take longer than a transaction lives; and nodes are asked once a minute, not all the time."""
    world = World(tmp_path, allowance=150_000)
    with opened(world) as parts:
        spooled(parts.spool, *map(cdr, range(3_000)))
        for _ in range(120):
            await parts.step()
        before = sum(world.counted.values())
        assert 0 < before < 3_000
        assert parts.backlog > 0
        assert len(parts.dead) == 0
        posts = world.requests["POST"]
        for _ in range(120):
            await parts.step()
        assert world.requests["POST"] - posts <= 3
        world.pass_time(LIFETIME_MS // 1000)
        world.allowance = None
        await parts.settle(steps=200)
        assert len(parts.dead) == 0
    assert len(world.counted) == 3_000
    assert set(world.counted.values()) == {1}


async def test_transaction_is_signed_again_only_after_expiry(tmp_path: Path) -> None:
    world = World(tmp_path)
    with opened(world) as parts:
        spooled(parts.spool, cdr(1))
        parts.builder.process_batch()
        (first,) = tx_ids_in(parts.outbox)
        world.down = set(NODES)
        world.pass_time(LIFETIME_MS // 1000 - 10)
        await parts.delivery.submit_next()
        assert tx_ids_in(parts.outbox) == [first]
        # A node that says the chain is beyond its end, though this machine's clock stands still.
        world.down = set()
        world.pass_time(20)
        await parts.settle()
        assert parts.delivery.counters.resigned == 1
    assert sum(world.counted.values()) == 1
    assert first not in world.final


async def test_transaction_of_a_rotated_key_is_signed_again(tmp_path: Path) -> None:
    """It was handed in for ever, and refused for ever: also what was final already."""
    world = World(tmp_path)
    with opened(world) as parts:
        spooled(parts.spool, cdr(1))
        parts.builder.process_batch()
        assert await parts.delivery.submit_next()
        world.seal()
        spooled(parts.spool, cdr(2))
        parts.builder.process_batch()
    world.key = PrivateKey.from_seed(b"the next one")
    with opened(world, key=world.key) as parts:
        await parts.settle()
        counters = parts.delivery.counters
        assert (counters.resigned, counters.void, len(parts.dead)) == (1, 0, 0)
    assert sorted(world.counted.values()) == [1, 1]


async def test_transaction_that_a_node_keeps_is_signed_again_once_its_key_is_revoked(tmp_path: Path) -> None:
    world = World(tmp_path)
    with opened(world) as parts:
        spooled(parts.spool, cdr(1))
        parts.builder.process_batch()
        (old,) = tx_ids_in(parts.outbox)
    with opened(world, key=PrivateKey.from_seed(b"the next one")) as parts:
        assert await parts.delivery.submit_next()
        world.pass_time(10)
        await parts.delivery.poll_submitted()
        assert tx_ids_in(parts.outbox) == [old], "the old key is still active"
        world.key = PrivateKey.from_seed(b"the next one")
        world.pass_time(10)
        await parts.delivery.poll_submitted()
        assert parts.delivery.counters.resigned == 1


async def test_a_node_that_does_not_know_the_key_yet_changes_nothing(tmp_path: Path) -> None:
    world = World(tmp_path)
    key = PrivateKey.from_seed(b"the next one")
    with opened(world, key=key) as parts:
        spooled(parts.spool, cdr(1))
        parts.builder.process_batch()
        before = tx_ids_in(parts.outbox)
        for _ in range(5):
            await parts.step()
        assert tx_ids_in(parts.outbox) == before
        world.key = key
        await parts.settle()
    assert list(world.final) == before


async def test_a_node_that_lost_its_disk_gets_the_same_bytes_again(tmp_path: Path) -> None:
    world = World(tmp_path)
    with opened(world) as parts:
        spooled(parts.spool, cdr(1))
        parts.builder.process_batch()
        assert await parts.delivery.submit_next()
        before = set(world.stored[NODES[0]])
        world.stored[NODES[0]].clear()
        await parts.settle()
        assert set(world.final) == before


async def test_another_node_is_asked_when_one_is_gone(tmp_path: Path) -> None:
    world = World(tmp_path, statuses=[503, 0])
    with opened(world) as parts:
        spooled(parts.spool, cdr(1))
        await parts.step()
        world.down = {NODES[0]}
        await parts.settle()
    assert sum(world.counted.values()) == 1


@pytest.mark.parametrize("statuses", [[0], [507]], ids=["silent", "refusing"])
async def test_a_node_that_is_back_does_not_count_as_failing(tmp_path: Path, statuses: list[int]) -> None:
    """It did for as long as another one answered, which is for days."""
    world = World(tmp_path, statuses=statuses)
    first, second = NODES
    with opened(world) as parts:
        spooled(parts.spool, cdr(1))
        await parts.settle()
        assert parts.targets.failure_counts == {first: 1, second: 0}
        world.pass_time(60)
        world.statuses = [503]
        await parts.delivery.probe_failed_nodes()
        assert parts.targets.failure_counts == {first: 2, second: 0}
        await parts.delivery.probe_failed_nodes()
        assert not world.statuses, "not again at once"
        world.pass_time(60)
        before = world.requests["POST"]
        await parts.delivery.probe_failed_nodes()
        assert parts.targets.failure_counts == {first: 0, second: 0}
        assert world.requests["POST"] == before + 1, "it refused, so it has to take one"
    assert sum(world.counted.values()) == 1


async def test_void_record_is_settled_without_another_block(tmp_path: Path) -> None:
    world = World(tmp_path, unfinal=1)
    with opened(world) as parts:
        spooled(parts.spool, cdr(1))
        parts.builder.process_batch()
        assert await parts.delivery.submit_next()
        world.dropped.update(world.raws)
        world.pass_time(1)
        await parts.delivery.poll_submitted()
        assert (parts.backlog, parts.delivery.counters.void) == (0, 1)


@pytest.mark.parametrize("status", [401, 403, 404, 429, 500, 503, 507])
async def test_http_errors_from_a_node_lose_no_records(tmp_path: Path, status: int) -> None:
    """Nor one that answers them with a page of some proxy in between: they are handed in elsewhere, or later."""
    world = World(tmp_path, statuses=[status] * 3, down={NODES[1]})
    with opened(world) as parts:
        spooled(parts.spool, cdr(1))
        await parts.settle()
        assert (len(parts.dead), parts.delivery.counters.resigned) == (0, 0)
    assert sum(world.counted.values()) == 1


async def test_oversized_transaction_is_signed_again_in_halves(tmp_path: Path) -> None:
    world = World(tmp_path, items_max=3)
    with opened(world) as parts:
        spooled(parts.spool, *map(cdr, range(10)))
        await parts.settle()
        assert len(parts.dead) == 0
    assert sorted(world.counted.values()) == [1] * 10
    assert max(len(decode(raw, Transaction).items) for raw in world.raws.values()) == 3


async def test_records_that_age_out_become_dead_letters_and_others_are_sent(tmp_path: Path) -> None:
    world = World(tmp_path)
    with opened(world) as parts:
        hours_ms = 3_600_000
        spooled(parts.spool, cdr(1, end_ms=NOW_MS - 23 * hours_ms), cdr(2), cdr(3, end_ms=NOW_MS - 22 * hours_ms))
        parts.builder.process_batch()
        world.pass_time(5 * 3600)
        await parts.settle()
        assert [(letter.stage, json.loads(letter.data)["call_id"]) for letter in parts.dead] == [
            ("delivery", "call-1"),
            ("delivery", "call-3"),
        ]
        assert parts.delivery.counters.resigned == 1
    assert list(world.counted.values()) == [1]


async def test_early_transaction_is_resubmitted_later_unchanged(tmp_path: Path) -> None:
    """The node that told the time went ahead of this one."""
    world = World(tmp_path)
    with opened(world) as parts:
        spooled(parts.spool, cdr(1))
        parts.builder.process_batch()
        before = tx_ids_in(parts.outbox)
        world.ledger_ms -= 20_000
        await parts.settle()
        assert (list(world.final), parts.delivery.counters.resigned) == (before, 0)


async def test_many_transactions_are_submitted_and_tracked_with_few_requests(tmp_path: Path) -> None:
    world = World(tmp_path)
    with opened(world) as parts:
        for number in range(70):
            spooled(parts.spool, cdr(number))
            parts.builder.process_batch()
        world.requests.clear()
        await parts.step()
        assert (len(world.final), parts.backlog) == (70, 0)
    assert world.requests == {"POST": 3, "GET": 2}


async def test_records_already_submitted_by_another_agent_count_as_void(tmp_path: Path) -> None:
    world = World(tmp_path / "one")
    other = World(tmp_path / "two")
    with opened(world) as parts:
        spooled(parts.spool, cdr(1), cdr(2))
        await parts.settle()
    other.counted, other.final, other.stored = world.counted, world.final, world.stored
    with opened(other) as parts:
        spooled(parts.spool, cdr(2))
        await parts.settle()
        assert parts.delivery.counters.void == 1
        spooled(parts.spool, cdr(1), cdr(3))
        await parts.settle()
        assert (parts.delivery.counters.final, parts.delivery.counters.void) == (3, 2)
    assert sorted(world.counted.values()) == [1, 1, 1]


async def test_an_outbox_that_cannot_be_read_once_is_read_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """What was in it was left alone until something new came: at the end of a day, until the next morning."""
    with opened(World(tmp_path)) as parts, monkeypatch.context() as patched:
        spooled(parts.spool, cdr(1))
        parts.builder.process_batch()
        parts.delivery.notify()

        def refuse(_after: int, _limit: int) -> None:
            raise StoreError("input/output error")

        patched.setattr(parts.outbox, "load", refuse)
        with pytest.raises(StoreError):
            await parts.delivery.submit_next()
        patched.undo()
        assert await parts.delivery.submit_next()


async def test_outbox_count_is_correct_when_settling_races_with_building(tmp_path: Path) -> None:
    """The builder's thread had read the count when the other one took from it: a backlog stayed that was none."""
    with opened(World(tmp_path)) as parts:
        outbox, lock, put = parts.outbox, parts.vault._lock, parts.outbox.put
        spooled(parts.spool, cdr(1))
        parts.builder.process_batch()
        due = outbox.load(0, 10)

        class Keys(tuple[bytes, ...]):
            """Whose length is asked for when the commit is done, to count: then comes the other thread."""

            __slots__ = ()

            def __len__(self) -> int:
                if due and not lock.locked():
                    outbox.delete_final([due.pop()], int)
                return super().__len__()

        def put_counted(entries: Any, outgoing: list[SignedTransaction], **more: Any) -> None:
            put(entries, [replace(one, keys=Keys(one.keys)) for one in outgoing], **more)

        outbox.put = put_counted  # type: ignore[method-assign]
        spooled(parts.spool, cdr(2), cdr(3))
        parts.builder.process_batch()
        assert due == []
        assert outbox.records == sum(sent.records for sent in outbox.load(0, 10)) == 2


async def test_failed_outbox_deletion_does_not_count_records_twice(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Void records were counted with every try."""
    world = World(tmp_path / "one")
    other = World(tmp_path / "two")
    with opened(world) as parts:
        spooled(parts.spool, cdr(1), cdr(2))
        await parts.settle()
    other.counted, other.final, other.stored = world.counted, world.final, world.stored
    with opened(other) as parts, monkeypatch.context() as patched:

        def refuse(_sent: object, _count: object, _void: object) -> None:
            raise StoreError("no space left on device")

        patched.setattr(parts.outbox, "delete_final", refuse)
        spooled(parts.spool, cdr(1), cdr(3))
        for _ in range(3):
            with pytest.raises(StoreError):
                await parts.settle()
        counters = parts.delivery.counters
        assert (counters.final, counters.void, parts.backlog) == (0, 0, 2)
        patched.undo()
        await parts.settle()
        assert (counters.final, counters.void) == (2, 1)


@pytest.mark.parametrize("jump_s", [-5 * 3600, 5 * 3600])
async def test_a_wall_clock_that_jumps_loses_and_duplicates_nothing(tmp_path: Path, jump_s: int) -> None:
    """While the agent runs, and over a start with the wrong clock."""
    world = World(tmp_path)
    with opened(world) as parts:
        spooled(parts.spool, cdr(1))
        await parts.step()
        world.wall_ms += jump_s * 1000
        spooled(parts.spool, cdr(2))
        await parts.settle()
    world.down = set(NODES)
    with opened(world, is_told=False) as parts:
        spooled(parts.spool, cdr(3, end_ms=world.ledger_ms - 1000))
        # Nothing is signed by this clock as long as nobody has told the time.
        await parts.step()
        assert (parts.recorder.counters.built, parts.backlog) == (0, 1)
        world.down = set()
        await parts.settle()
        assert len(parts.dead) == 0
    assert sorted(world.counted.values()) == [1] * 3


async def test_a_backlog_beyond_what_may_be_signed_stays_in_the_spool(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(spool_processor, "AHEAD_RECORDS_MAX", 50)
    monkeypatch.setattr(read_ahead, "BATCH_DOCUMENTS", 40)
    world = World(tmp_path, down=set(NODES))
    with opened(world) as parts:
        spooled(parts.spool, *map(cdr, range(500)))
        for _ in range(20):
            parts.builder.process_batch()
        assert (parts.outbox.records, parts.backlog) == (80, 500)
        world.pass_time(LIFETIME_MS // 1000 + 60)
        world.down = set()
        await parts.settle()
        assert parts.delivery.counters.resigned == 80
    assert sorted(world.counted.values()) == [1] * 500


async def test_transactions_expired_in_an_outage_are_signed_again(tmp_path: Path) -> None:
    """What is built while the ledger is dead waits as whole transactions, some of them expired when it comes back."""
    world = World(tmp_path, down=set(NODES))
    with opened(world) as parts:
        spooled(parts.spool, *map(cdr, range(1_500)))
        while parts.builder.process_batch():
            pass
        world.pass_time(LIFETIME_MS // 1000 + 60)
        spooled(parts.spool, *(cdr(number, end_ms=world.wall_ms - 60_000) for number in range(1_500, 2_000)))
        await parts.step()
        assert (parts.outbox.records, parts.backlog) == (2_000, 2_000)
        world.down = set()
        await parts.settle()
        assert parts.delivery.counters.resigned == 1_500
    assert sorted(world.counted.values()) == [1] * 2_000


async def test_while_no_node_answers_no_transaction_is_in_memory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A post is megabytes, several are under way, and an outage lasts: they are read when somebody may take them."""
    world = World(tmp_path, down=set(NODES))
    with opened(world) as parts:
        spooled(parts.spool, cdr(1))
        await parts.step()
        order: list[str] = []
        read = parts.outbox.signed_bytes
        monkeypatch.setattr(parts.outbox, "signed_bytes", lambda numbers: order.append("read") or read(numbers))

        async def pause(seconds: float) -> None:
            order.append("wait")
            await world.pause(seconds)

        monkeypatch.setattr(parts.delivery, "_pause", pause)
        tries = []
        for _ in range(4):
            await parts.delivery.submit_next()
            tries.append(order[:])
            order.clear()
    assert [one[-1] for one in tries] == ["read"] * 4
    assert [one.count("read") for one in tries] == [1] * 4
    assert ["wait", "read"] in tries


async def test_a_call_that_ends_a_little_in_the_future_waits_for_its_time(tmp_path: Path) -> None:
    world = World(tmp_path)
    with opened(world) as parts:
        spooled(parts.spool, cdr(1, end_ms=NOW_MS + 30_000))
        await parts.step()
        assert (parts.waiting.count, parts.backlog) == (1, 1)
    with opened(world) as parts:
        await parts.settle()
        assert len(parts.dead) == 0
    assert sum(world.counted.values()) == 1


async def test_impossible_mos_is_left_out_of_the_record_and_counted(tmp_path: Path) -> None:
    """A MOS that no codec of this kind reaches: the call is a record all the same, and somebody can see it happen."""
    world = World(tmp_path)
    heard = {"mos_avg_a": "4.9", "loss_avg_a": "0", "jitter_avg_a": "8", "rtt_avg_a": "20", "mos_samples_a": "2"}
    with opened(world) as parts:
        spooled(parts.spool, cdr(1), cdr(2, **heard))
        await parts.settle()
        counters = parts.recorder.counters
        assert (counters.built, counters.warned, parts.reasons()) == (2, 1, [])
    records = [
        decode(item, CallRecord) for tx_id in world.final for item in decode(world.raws[tx_id], Transaction).items
    ]
    assert len(records) == 2
    assert 4_900 not in [record.quality.mean.mos_milli for record in records if record.quality]


async def test_an_emergency_call_overtakes_everything_that_waits_and_counts_once(tmp_path: Path) -> None:
    world = World(tmp_path)
    help_wanted = cdr(7_000, ruri="urn:service:sos")
    with opened(world) as parts:
        spooled(parts.spool, *map(cdr, range(2_500)), help_wanted, cdr(7_001))
        urgent = parts.recorder.build_emergency_calls(
            [Frame(0, NOW_MS, int(DocumentKind.KAMAILIO), document) for document in (help_wanted,) * 2], NOW_MS
        )
        while parts.builder.position != parts.spool.end and parts.recorder.counters.built < 2_000:
            parts.builder.process_batch()
        parts.delivery.notify(urgent)
        world.statuses = [503]
        await parts.delivery.submit_next()
        (first,) = [sent for sent in parts.outbox.load(0, 10) if sent.is_urgent]
        assert [first.tx_id] == urgent
        await parts.settle()
        assert next(iter(world.final)) == urgent[0]
        assert world.counted[record_key("call-7000")] == 1
        assert sum(world.counted.values()) == 2_502
        assert (parts.recorder.counters.built, parts.recorder.counters.known) == (2_502, 0)
        # Again, it is known as any other.
        again = [Frame(0, NOW_MS, int(DocumentKind.KAMAILIO), help_wanted)]
        assert parts.recorder.build_emergency_calls(again, NOW_MS) == []
        spooled(parts.spool, help_wanted)
        await parts.settle()
        assert parts.recorder.counters.known == 1


async def test_call_that_only_resembles_an_emergency_gets_no_priority(tmp_path: Path) -> None:
    world = World(tmp_path)
    with opened(world) as parts:
        looks_so = cdr(1, to="sip:+442071838750@a.test", note="urn:service:sos")
        spooled(parts.spool, looks_so, b"{}")
        frames = [Frame(0, NOW_MS, int(DocumentKind.KAMAILIO), document) for document in (looks_so, b"{}")]
        assert parts.recorder.build_emergency_calls(frames, NOW_MS) == []
        assert parts.outbox.records == 0
        await parts.settle()
        assert len(parts.reasons()) == 1


async def test_a_long_stall_leaves_few_transactions_at_the_node_and_loses_no_call(tmp_path: Path, monkeypatch) -> None:
    world = World(tmp_path)
    with opened(world) as parts:
        monkeypatch.setattr(world, "seal", lambda: None)
        world.stalled_at_ms = world.ledger_ms
        for number in range(3 * STALLED_TRANSACTIONS_MAX):
            # Long enough for the first transactions to expire.
            world.pass_time(600)
            spooled(parts.spool, cdr(number, end_ms=world.ledger_ms - 1_000), time_ms=world.ledger_ms)
            await parts.step()
        assert (len(world.raws), parts.delivery.is_stalled) == (STALLED_TRANSACTIONS_MAX, True)
        monkeypatch.undo()
        world.stalled_at_ms = None
        await parts.settle()
        assert (list(world.counted.values()), len(parts.dead)) == ([1] * 3 * STALLED_TRANSACTIONS_MAX, 0)


async def test_calls_after_a_step_of_the_clock_wait_for_the_nodes_time(tmp_path: Path) -> None:
    world = World(tmp_path)
    with opened(world) as parts:
        await parts.step()
        world.wall_ms += 3_600_000
        world.ledger_ms += 3_600_000
        spooled(parts.spool, cdr(1, end_ms=world.ledger_ms - 1_000), time_ms=world.ledger_ms)
        assert not parts.builder.process_batch()
        await parts.settle(3)
        assert (len(world.counted), len(parts.dead)) == (1, 0)


async def test_a_call_that_ends_in_the_future_is_retried_once_it_has_ended(tmp_path: Path) -> None:
    world = World(tmp_path)
    with opened(world) as parts:
        spooled(
            parts.spool, cdr(1, end_ms=NOW_MS + 3_600_000), cdr(2, end_ms=NOW_MS + 7_200_000), cdr(3, end_ms=10**12)
        )
        await parts.settle()
        handler = DeadLetterHandler(parts.dead, None, {}, lambda: world.wall_ms)
        for seconds, due in ((3_500, []), (200, [cdr(1, end_ms=NOW_MS + 3_600_000)])):
            world.pass_time(seconds)
            await handler.retry_ended_calls(world.ledger_ms)
            assert [retry.document for retry in parts.dead.retries()] == due
        handler.close()
        spooled(parts.spool, *due)
        await parts.settle()
        assert len(world.counted) == 1
