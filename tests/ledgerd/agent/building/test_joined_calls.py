"""A call reported in parts gets one record, even if the parts are reordered, late or repeated.

The documents come from real platforms, and the timeouts from an agent's configuration.
"""

import json
from itertools import permutations
from pathlib import Path
from typing import Any

import pytest

from ledger.cdr import CallRecord, MosKind, Observer, QualityMethod, ReleasedBy
from ledger.codec import decode, decode_each
from ledger.errors import ConfigError, StoreError
from ledger.transaction import Transaction
from ledgerd.agent.building import channel_history, pending_documents, read_ahead, report_waits
from ledgerd.agent.building.call_assembly import CORRECTION_MS, NO_CALL, NO_REST, JoinTimeouts
from ledgerd.agent.dead_letters.erasure import PartyTarget
from ledgerd.agent.program.ledger_agent import read_join_timeouts
from ledgerd.agent.sources.sensitive_documents import remove_sensitive_parties
from ledgerd.carrier.upkeep.erasures.stored_cdrs import StoredCdrs
from ledgerd.cdr.platforms.asterisk.adapter import make_asterisk
from ledgerd.cdr.platforms.base import DocumentKind, FoundDocument
from ledgerd.cdr.platforms.registry import Adapters
from ledgerd.records.sensitive_calls import NO_LIST
from ledgerd.setup.config.options import AgentConfig, load_agent_config
from tests.ledgerd.agent.agent_kit import NOW_MS, Crash, Faults, Parts, World, opened, spooled
from tests.ledgerd.agent.building.kit import ANSWER, CALL_ID, CDR, FIXTURES, LAB, LINES, PHONE
from tests.ledgerd.cdr.channels.kit import OUTSIDE, rows_by_hang_up
from tests.ledgerd.cdr.documents import split_documents

CDR_CALLER = "+442071838750"
ADAPTERS = Adapters().by_kind

WAIT_S, KEEP_S = 60, 900
CONFIGURATION = f"""
incomplete_call_timeout_s = {KEEP_S}
[sources.kamailio]
join_wait_s = {WAIT_S}
[sources.cucm-cdr]
join_wait_s = {WAIT_S}
[sources.kamailio-acc]
join_wait_s = {WAIT_S}
"""


def test_waiting_count_is_updated_atomically_with_the_commit(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """It was counted behind it: where that failed, nobody looked into the outbox; meanwhile the backlog was none."""
    world = World(tmp_path)
    with opened(world, times=times_of(CONFIGURATION, tmp_path)) as parts, monkeypatch.context() as patched:

        def refuse(_db: object, _now_ms: int) -> None:
            raise StoreError("input/output error")

        spooled(parts.spool, CDR)
        patched.setattr(parts.waiting, "purge_finished", refuse)
        with pytest.raises(StoreError):
            parts.builder.process_batch()
        assert (parts.backlog, parts.waiting.count, parts.spool.backlog) == (1, 0, 1)
        patched.undo()
        seen: list[int] = []
        advance = parts.spool.advance
        patched.setattr(parts.spool, "advance", lambda position: (seen.append(parts.backlog), advance(position)))
        assert parts.builder.process_batch()
        assert (seen, parts.backlog, parts.waiting.count) == ([1], 1, 1)


def times_of(text: str, folder: Path) -> JoinTimeouts:
    """Return the times that a configuration file sets."""
    file = folder / "agent.toml"
    file.write_text(text)
    config = load_agent_config({}, {}, file)
    return read_join_timeouts(config.sources, config.incomplete_call_timeout_s)


def rows(adapter: DocumentKind, name: str) -> list[bytes]:
    """Return the rows of a CUCM file."""
    return split_documents(ADAPTERS[adapter], (FIXTURES / "cucm" / name).read_bytes())[0]


CUCM_CDR = rows(DocumentKind.CUCM_CDR, "cdr_StandAloneCluster_01_202611211506_17")[1]
CMRS = rows(DocumentKind.CUCM_CMR, "cmr_StandAloneCluster_01_202611211506_18")[2:4]


@pytest.fixture
def world(tmp_path: Path) -> World:
    """A ledger a moment after the last of the recorded calls."""
    now_ms = 1_795_265_090_000
    assert now_ms > NOW_MS
    return World(tmp_path / "agent", wall_ms=now_ms, ledger_ms=now_ms)


@pytest.fixture
def times(tmp_path: Path) -> JoinTimeouts:
    return times_of(CONFIGURATION, tmp_path)


def take(parts: Parts, *documents: tuple[DocumentKind, bytes]) -> None:
    """Take documents in now, after ``validate_or_parse`` passed them, as it does for every post."""
    for kind, document in documents:
        ADAPTERS[kind].validate_or_parse(document)
        spooled(parts.spool, document, kind=kind, time_ms=parts.world.wall_ms)


async def pass_time(parts: Parts, seconds: int) -> None:
    parts.world.pass_time(seconds)
    for _ in range(8):
        await parts.step()


def records_of(world: World) -> list[CallRecord]:
    """Return the records that count, in the order of their ends; fails where one counts twice."""
    assert set(world.counted.values()) <= {1}
    found = [
        record
        for tx_id, void in world.final.items()
        for index, record in enumerate(decode_each(decode(world.raws[tx_id], Transaction).items, CallRecord))
        if index not in void
    ]
    return sorted(found, key=lambda record: (record.end_ms, record.call_commitment))


def facts_of(record: CallRecord) -> dict[str, Any]:
    """Return what of a record does not depend on chance: its salts are new each time."""
    return {
        name: getattr(record, name)
        for name in record.__struct_fields__
        if name not in {"party_commitment", "call_commitment"}
    }


def letters(parts: Parts) -> list[tuple[str, bytes]]:
    return [(letter.reason, letter.data) for letter in parts.dead]


@pytest.mark.parametrize("order", list(permutations(range(3))))
async def test_cdr_and_reports_of_two_kinds_are_one_record(world, times, order):
    """rtpengine's answer and a phone's report join in any order: the phone's own figures stand."""
    documents = [(DocumentKind.KAMAILIO, CDR), (DocumentKind.RTPENGINE, ANSWER), (DocumentKind.VQ_REPORT, PHONE)]
    with opened(world, times=times) as parts:
        for index in order:
            take(parts, documents[index])
            await pass_time(parts, 5)
        assert (records_of(world), parts.waiting.count) == ([], 3)
        await pass_time(parts, WAIT_S)
        (record,) = records_of(world)
        assert (parts.backlog, letters(parts)) == (0, [])
    assert (record.quality.method, record.quality.observer) == (QualityMethod.RFC3611, Observer.CALLER)
    assert (record.quality.kind, record.quality.mean.mos_milli) == (MosKind.CQ, 4000)
    assert (record.levels.signal_dbm0, record.levels.burst_density) == (-18, 0)
    assert (record.packets_sent, record.packets_received) == (300, 301)


async def test_last_report_is_used_when_reports_exceed_the_part_limit(world, times, monkeypatch):
    """A phone that reports every few seconds for hours: only so many documents are looked at, and the last is one."""
    monkeypatch.setattr(pending_documents, "PARTS_MAX", 4)
    stretch = PHONE.replace(b"VQSessionReport: CallTerm", b"VQIntervalReport")
    reports = [stretch.replace(b"T10:26:02Z", b"T10:25:%02dZ" % second) for second in range(7)]
    reports.append(PHONE.replace(b"MOSCQ=4.0", b"MOSCQ=3.1"))
    with opened(world, times=times) as parts:
        take(parts, *((DocumentKind.VQ_REPORT, report) for report in reports), (DocumentKind.KAMAILIO, CDR))
        await pass_time(parts, WAIT_S)
        (record,) = records_of(world)
    assert (record.quality.mean.mos_milli, record.quality.samples) == (3100, 1)


async def test_a_report_does_not_bring_back_the_parties_of_a_sensitive_call(world, times):
    """Only the CDR marks the call; the phone's report names both of them."""
    marked = FoundDocument(json.dumps({**json.loads(CDR), "sensitive": "1"}).encode())
    kept = remove_sensitive_parties(NO_LIST, ADAPTERS[DocumentKind.KAMAILIO], marked).document
    with opened(world, times=times) as parts:
        spooled(parts.spool, kept, time_ms=world.wall_ms)
        take(parts, (DocumentKind.VQ_REPORT, PHONE))
        await pass_time(parts, WAIT_S)
        (record,) = records_of(world)
        assert (record.quality.mean.mos_milli, record.setup_ms % 60_000) == (4000, 0)
        (one,) = parts.vault.records_before(None, 10)
        fields = {name: field.value for name, field in parts.vault.private_view(one.record_key).fields.items()}
        assert (fields["caller"], fields["callee"], fields["call_id"]) == (b"", b"", CALL_ID.encode())
        assert [name for name in (b"alice", b"bill", b"+44", b"+1") if name in b" ".join(fields.values())] == []
        # The same again, without the report.
        spooled(parts.spool, kept, time_ms=world.wall_ms)
        await pass_time(parts, WAIT_S)
        assert (len(records_of(world)), letters(parts)) == (1, [])


@pytest.mark.parametrize("order", [0, 1])
async def test_cdr_and_rtpengine_report_are_joined_in_either_order(world, times, order):
    """What Kamailio's own rtpengine variables would have said, told apart from the CDR."""
    with opened(world, times=times) as parts:
        take(parts, [(DocumentKind.KAMAILIO, CDR), (DocumentKind.RTPENGINE, ANSWER)][order])
        await pass_time(parts, 5)
        take(parts, [(DocumentKind.RTPENGINE, ANSWER), (DocumentKind.KAMAILIO, CDR)][order])
        await pass_time(parts, WAIT_S)
        (record,) = records_of(world)
        assert (parts.backlog, letters(parts)) == (0, [])
    assert (record.quality.method, record.quality.observer) == (QualityMethod.RTPENGINE_10, Observer.CALLER)
    assert (record.quality.mean.mos_milli, record.quality.samples) == (4400, 3)
    assert (record.packets_sent, record.packets_received) == (300, 301)


async def test_rtcp_xr_probe_alone_supplies_the_call_quality(world, times):
    """RFC 3611 as JSON, with the tag of the side that it is of."""
    probe = json.dumps({"call-id": CALL_ID, "tag": LAB["cdrs"][0]["to_tag"], "mos_cq": 40, "r_factor": 82}).encode()
    with opened(world, times=times) as parts:
        take(parts, (DocumentKind.RTCP_XR, probe), (DocumentKind.KAMAILIO, CDR))
        await pass_time(parts, WAIT_S)
        (record,) = records_of(world)
    assert (record.quality.observer, record.quality.r_milli) == (Observer.CALLEE, 82_000)


async def test_cdr_and_cmrs_of_cucm_are_one_record(world, times):
    """Two phones report, each on its leg; the record of an originating leg has what the caller heard."""
    world.wall_ms = world.ledger_ms = 1_795_250_000_000
    with opened(world, times=times) as parts:
        take(
            parts, (DocumentKind.CUCM_CMR, CMRS[1]), (DocumentKind.CUCM_CDR, CUCM_CDR), (DocumentKind.CUCM_CMR, CMRS[0])
        )
        await pass_time(parts, WAIT_S)
        (record,) = records_of(world)
        assert (parts.backlog, letters(parts)) == (0, [])
    assert (record.quality.method, record.quality.kind) == (QualityMethod.MEASURED, MosKind.LQ)
    assert (record.quality.observer, record.quality.mean.mos_milli) == (Observer.CALLER, 4350)
    assert (record.quality.packets_expected, record.quality.packets_lost) == (5000, 100)


@pytest.mark.parametrize("is_backwards", [False, True])
async def test_accounting_lines_in_either_order_give_one_record_per_call(world, times, is_backwards):
    """Five recorded calls, begun and ended in eight lines, in either order: five records."""
    with opened(world, times=times) as parts:
        take(parts, *((DocumentKind.KAMAILIO_ACC, line) for line in (LINES[::-1] if is_backwards else LINES)))
        await pass_time(parts, WAIT_S)
        records = records_of(world)
        assert (parts.backlog, letters(parts)) == (0, [])
    assert [(record.sip_code, record.released_by) for record in records] == [
        (486, ReleasedBy.CALLEE),
        (487, ReleasedBy.CALLER),
        (200, ReleasedBy.CALLER),
        (200, ReleasedBy.CALLER),
        (200, ReleasedBy.CALLEE),
    ]
    assert [record.answer_ms > 0 for record in records] == [False, False, True, True, True]


async def test_timely_report_is_joined_even_when_a_backlog_delays_it(world, times, monkeypatch):
    """An agent that has an hour to catch up: what counts is when documents came in, not when they are read."""
    others = [json.dumps({**json.loads(LINES[3]), "callid": f"c-{number}"}).encode() for number in range(5)]
    monkeypatch.setattr(read_ahead, "BATCH_DOCUMENTS", 3)
    with opened(world, times=times) as parts:
        take(parts, (DocumentKind.KAMAILIO, CDR), *((DocumentKind.KAMAILIO_ACC, line) for line in others))
        world.pass_time(WAIT_S - 1)
        take(parts, (DocumentKind.RTPENGINE, ANSWER))
        world.pass_time(3600)
        await pass_time(parts, 1)
        records = records_of(world)
        assert (len(records), parts.backlog, letters(parts)) == (6, 0, [])
    assert [record.quality is not None for record in records].count(True) == 1


async def test_report_is_joined_to_a_call_built_from_accounting_lines(world, times):
    begin, end = (line for line in LINES if json.loads(line)["callid"] == "lab-ddd5127819a4@127.0.0.1")
    tags = {name: json.loads(begin)[name] for name in ("from_tag", "to_tag")}
    probe = {"call-id": "lab-ddd5127819a4@127.0.0.1", "tag": tags["to_tag"], "mos_lq": 38}
    with opened(world, times=times) as parts:
        take(
            parts,
            (DocumentKind.KAMAILIO_ACC, end),
            (DocumentKind.RTCP_XR, json.dumps(probe).encode()),
            (DocumentKind.KAMAILIO_ACC, begin),
        )
        await pass_time(parts, WAIT_S)
        (record,) = records_of(world)
    assert (record.quality.observer, record.quality.mean.mos_milli) == (Observer.CALLEE, 3800)


@pytest.mark.parametrize("again_s", [1, WAIT_S, 3 * WAIT_S])
async def test_duplicate_documents_count_once(world, times, again_s):
    """The same documents again: while the call waits, when it has just gone on, and later."""
    documents = [
        (DocumentKind.KAMAILIO, CDR),
        (DocumentKind.RTPENGINE, ANSWER),
        *((DocumentKind.KAMAILIO_ACC, line) for line in LINES),
    ]
    with opened(world, times=times) as parts:
        take(parts, *documents)
        await pass_time(parts, again_s)
        take(parts, *documents)
        await pass_time(parts, 2 * WAIT_S)
        assert (len(records_of(world)), parts.backlog, letters(parts)) == (6, 0, [])
        await pass_time(parts, 3 * KEEP_S)
        assert (len(records_of(world)), parts.backlog, letters(parts)) == (6, 0, [])
    assert [record.quality is not None for record in records_of(world)].count(True) == 1


async def test_cdr_resent_after_its_parts_are_purged_is_a_known_duplicate(world, times):
    """Without the report, which is gone: what counts is whether the call itself is the same."""
    with opened(world, times=times) as parts:
        take(parts, (DocumentKind.KAMAILIO, CDR), (DocumentKind.RTPENGINE, ANSWER))
        await pass_time(parts, WAIT_S)
        await pass_time(parts, 2 * KEEP_S)
        take(parts, (DocumentKind.KAMAILIO_ACC, LINES[3]))
        await pass_time(parts, WAIT_S)
        take(parts, (DocumentKind.KAMAILIO, CDR))
        await pass_time(parts, WAIT_S)
        assert (len(records_of(world)), parts.recorder.counters.known, letters(parts)) == (2, 1, [])


async def test_late_report_is_a_dead_letter_and_changes_nothing(world, times):
    with opened(world, times=times) as parts:
        take(parts, (DocumentKind.KAMAILIO, CDR))
        await pass_time(parts, WAIT_S)
        (before,) = records_of(world)
        take(parts, (DocumentKind.RTPENGINE, ANSWER))
        await pass_time(parts, KEEP_S - 60)
        assert (parts.waiting.count, letters(parts)) == (1, [])
        await pass_time(parts, 60)
        assert (parts.backlog, letters(parts)) == (0, [(NO_CALL, ANSWER)])
        assert (before.quality, records_of(world)) == (None, [before])


@pytest.mark.parametrize("configuration", ["", "[sources.kamailio]\njoin_wait_s = 0"])
@pytest.mark.parametrize("pause_s", [None, 0, 5])
async def test_report_that_has_arrived_is_used_whatever_the_wait(world, tmp_path, configuration, pause_s):
    """pause_s: None if the report follows its call in the same batch."""
    report, call = (DocumentKind.RTPENGINE, ANSWER), (DocumentKind.KAMAILIO, CDR)
    with opened(world, times=times_of(configuration, tmp_path)) as parts:
        take(parts, *((call, report) if pause_s is None else (report,)))
        if pause_s:
            await pass_time(parts, pause_s)
        if pause_s is not None:
            take(parts, call)
        # By default, the call may wait for further reports, now that its platform is known to have some.
        await pass_time(parts, 0 if configuration else report_waits.WAIT_MS // 1000)
        (record,) = records_of(world)
        assert (record.quality is not None, parts.backlog, letters(parts)) == (True, 0, [])


async def has_quality_of_late_report(parts: Parts, number: int, report_for: int | None = None) -> bool:
    """Submit a call, and some seconds later a report; return whether the call's record has a quality."""
    before = {record.call_commitment for record in records_of(parts.world)}
    take(parts, (DocumentKind.KAMAILIO, CDR.replace(CALL_ID.encode(), b"call-%d" % number)))
    await pass_time(parts, 2)
    take(parts, (DocumentKind.RTPENGINE, ANSWER.replace(CALL_ID.encode(), b"call-%d" % (report_for or number))))
    await pass_time(parts, report_waits.WAIT_MS // 1000)
    (record,) = (record for record in records_of(parts.world) if record.call_commitment not in before)
    return record.quality is not None


async def test_calls_wait_while_reports_have_lately_matched_their_platform(world):
    with opened(world) as parts:
        # Reports of other calls teach nothing.
        assert not await has_quality_of_late_report(parts, 1, report_for=99)
        assert [await has_quality_of_late_report(parts, number) for number in (2, 3)] == [False, True]
    with opened(world) as parts:
        assert await has_quality_of_late_report(parts, 4)
        waits = parts.recorder.report_waits
        assert waits.times(world.ledger_ms).wait_ms == {"kamailio": report_waits.WAIT_MS}
        assert waits.times(world.ledger_ms + report_waits.LATELY_MS).wait_ms == {}


async def test_explicit_wait_of_zero_wins_over_matching_reports(world, tmp_path):
    with opened(world, times=times_of("[sources.kamailio]\njoin_wait_s = 0", tmp_path)) as parts:
        assert [await has_quality_of_late_report(parts, number) for number in (1, 2)] == [False, False]


def asterisk_row(sequence: int, supplier: str, start_s: int, *, is_answered: bool) -> tuple[DocumentKind, bytes]:
    times = {"start": start_s, "answer": start_s + 2 if is_answered else "", "end": start_s + 5}
    row = {name: time_s and str(time_s + NOW_MS // 1000) for name, time_s in times.items()} | {
        "src": CDR_CALLER,
        "dst": "+12025550143",
        "channel": "PJSIP/customer-00000001",
        "dstchannel": f"PJSIP/{supplier}-0000000{sequence}",
        "disposition": "ANSWERED" if is_answered else "CONGESTION",
        "uniqueid": f"{NOW_MS // 1000}.1",
        "sequence": sequence,
    }
    return DocumentKind.ASTERISK_JSON, json.dumps(row).encode()


@pytest.mark.parametrize("pause_s", [None, 0])
async def test_failover_of_asterisk_is_one_call_without_an_option_and_its_answer_does_not_wait(world, pause_s):
    with opened(world) as parts:
        take(parts, asterisk_row(2, "first", 1, is_answered=False))
        if pause_s is not None:
            parts.builder.process_batch()
        take(parts, asterisk_row(3, "second", 6, is_answered=True))
        while parts.builder.process_batch():
            pass
        assert (parts.waiting.count, parts.outbox.records) == (0, 1)
        await pass_time(parts, 60)
        assert [record.sip_code for record in records_of(world)] == [200]


async def test_row_that_was_recorded_with_another_leg_adds_nothing(world, monkeypatch):
    """Release 1.9 took a caller who fetched a parked call for an outgoing call."""
    adapter = make_asterisk({"trunks": ["PJSIP/beta-*"]})
    rows = [(adapter.kind, row) for rows in rows_by_hang_up("park", "c", NOW_MS // 1000) for row in rows]
    with opened(world, options={adapter.kind: adapter}) as parts:
        with monkeypatch.context() as patched:
            patched.setattr(channel_history.ChannelHistory, "count", lambda *_, **__: channel_history.CountedRows())
            take(parts, *rows)
            await pass_time(parts, 60)
        recorded = records_of(world)
        take(parts, *rows)
        await pass_time(parts, 60)
        assert (len(recorded), records_of(world), letters(parts)) == (3, recorded, [])


async def test_row_of_a_transferor_waits_over_a_restart_until_its_call_has_ended(world):
    first, last = rows_by_hang_up("attended transfer", "c", world.wall_ms // 1000)
    with opened(world) as parts:
        take(parts, *((DocumentKind.ASTERISK_CSV, row) for row in first))
        await pass_time(parts, 600)
        assert (parts.waiting.count, records_of(world)) == (1, [])
    with opened(world) as parts:
        take(parts, *((DocumentKind.ASTERISK_CSV, row) for row in last))
        for _ in range(2):
            await pass_time(parts, 60)
        assert sorted((record.end_ms - record.answer_ms) // 1000 for record in records_of(world)) == [60, 85]
        assert (parts.waiting.count, letters(parts)) == (0, [])


async def test_emergency_call_waits_for_no_other_row(world):
    (row,), _ = rows_by_hang_up("attended transfer", "c", world.wall_ms // 1000 - 100)
    with opened(world) as parts:
        take(parts, (DocumentKind.ASTERISK_CSV, row.replace(OUTSIDE.encode(), b"urn:service:sos")))
        await pass_time(parts, 1)
        assert (parts.waiting.count, len(records_of(world))) == (0, 1)


@pytest.mark.parametrize("is_erased", [False, True])
async def test_agent_continues_a_transferred_call_and_knows_its_rows_when_they_come_again(world, is_erased):
    """The transferor's row comes first. An erasure in between leaves the later seconds without the number."""
    writes = rows_by_hang_up("SIP attended transfer", "c", NOW_MS // 1000)
    with opened(world) as parts:
        for rows in writes:
            take(parts, *((DocumentKind.ASTERISK_CSV, row) for row in rows))
            await pass_time(parts, 60)
            if is_erased:
                StoredCdrs.beside(parts.vault, None, AgentConfig()).shred(PartyTarget(OUTSIDE), world.wall_ms)
        take(parts, *((DocumentKind.ASTERISK_CSV, row) for rows in writes for row in rows if not is_erased))
        await pass_time(parts, 60)
        assert sorted((record.end_ms - record.answer_ms) // 1000 for record in records_of(world)) == [10, 60, 100]
        assert (len(parts.vault.records_of(OUTSIDE)), letters(parts)) == (1 if is_erased else 2, [])
        parts.recorder.channels.delete_expired(world.ledger_ms + channel_history.KEEP_MS)
        with parts.vault.read_connection() as db:
            assert db.execute("SELECT count(*) FROM channel_row").fetchone() == (0,)


@pytest.mark.parametrize(
    ("kind", "document", "reason"),
    [
        (DocumentKind.RTPENGINE, ANSWER, NO_CALL),
        (DocumentKind.VQ_REPORT, PHONE, NO_CALL),
        (DocumentKind.CUCM_CMR, CMRS[0], NO_CALL),
        (DocumentKind.KAMAILIO_ACC, LINES[0], NO_REST),
        (DocumentKind.KAMAILIO_ACC, LINES[-1], NO_REST),
    ],
)
async def test_unmatched_part_is_kept_intact_as_a_dead_letter_after_timeout(world, times, kind, document, reason):
    """It waits for ``incomplete_call_timeout_s``, also over a restart, and is then where a person finds it."""
    with opened(world, times=times) as parts:
        take(parts, (kind, document))
        await pass_time(parts, KEEP_S - 60)
        assert (parts.waiting.count, letters(parts)) == (1, [])
    with opened(world, times=times) as parts:
        await pass_time(parts, 60)
        assert (parts.backlog, letters(parts)) == (0, [(reason, document)])
        # Replayed by a person once the rest is there after all, it is new.
        take(parts, (kind, document))
        await parts.step()
        assert parts.waiting.count == 1


@pytest.mark.parametrize(
    ("kind", "document", "reason"),
    [(DocumentKind.RTPENGINE, ANSWER, NO_CALL), (DocumentKind.KAMAILIO_ACC, LINES[0], NO_REST)],
)
async def test_incomplete_call_expires_only_by_the_final_block_too(world, times, kind, document, reason):
    final_ms = world.ledger_ms
    with opened(world, times=times, final_time_ms=lambda: final_ms) as parts:
        take(parts, (kind, document))
        await pass_time(parts, 3 * 86_400)
        assert (parts.waiting.count, letters(parts), parts.builder.process_batch()) == (1, [], False)
        final_ms = world.ledger_ms
        await pass_time(parts, 1)
        assert letters(parts) == [(reason, document)]


async def test_report_of_another_dialog_does_not_displace_the_matching_one(world, times):
    """A report of another dialog of this Call-ID waits for that dialog; the other one counts."""
    other = json.loads(ANSWER.replace(LAB["cdrs"][0]["to_tag"].encode(), b"another-branch"))
    with opened(world, times=times) as parts:
        take(
            parts,
            (DocumentKind.KAMAILIO, CDR),
            (DocumentKind.RTPENGINE, json.dumps(other).encode()),
            (DocumentKind.RTPENGINE, ANSWER),
        )
        await pass_time(parts, WAIT_S)
        (record,) = records_of(world)
        assert (record.quality is not None, parts.waiting.count) == (True, 1)


@pytest.mark.slow
async def test_joined_call_is_recorded_once_after_a_kill_at_any_point(tmp_path, times):
    """At every point where a kill makes a difference, and started again: the same record, with its quality."""
    documents = [
        (DocumentKind.RTPENGINE, ANSWER),
        (DocumentKind.KAMAILIO, CDR),
        *((DocumentKind.KAMAILIO_ACC, line) for line in LINES[:2]),
    ]
    documents += [(DocumentKind.KAMAILIO_ACC, line) for line in LINES[5:7]]
    expected = None
    for at in range(200):
        now_ms = 1_795_265_090_000
        world = World(tmp_path / str(at), wall_ms=now_ms, ledger_ms=now_ms)
        with opened(world, times=times) as parts:
            take(parts, *documents)
        world.faults = Faults(at)
        try:
            with opened(world, times=times) as parts:
                await pass_time(parts, 1)
                await pass_time(parts, WAIT_S)
        except Crash:
            pass
        is_over = at > world.faults.count
        world.faults = Faults()
        with opened(world, times=times) as parts:
            await pass_time(parts, WAIT_S)
            await parts.settle()
            assert letters(parts) == []
        found = [facts_of(record) for record in records_of(world)]
        expected = expected or found
        assert (len(found), found) == (3, expected), f"killed at point {at}"
        if is_over:
            break
    assert is_over
    assert [record["quality"] is not None for record in expected].count(True) == 1


@pytest.mark.parametrize("is_corrected", [True, False])
async def test_cdr_with_a_mistyped_field_waits_for_a_corrected_one(world, is_corrected):
    mistyped = CDR.replace(b'"from":', b'"form":')
    assert mistyped != CDR
    with opened(world) as parts:
        take(parts, (DocumentKind.KAMAILIO, mistyped))
        await pass_time(parts, 60)
        assert records_of(world) == []
        if is_corrected:
            take(parts, (DocumentKind.KAMAILIO, CDR))
            await pass_time(parts, 1)
            assert len(records_of(world)) == 1
        await pass_time(parts, CORRECTION_MS // 1000)
        assert (len(records_of(world)), parts.backlog, letters(parts)) == (1, 0, [])
        ((record_key, _),) = parts.vault.records_of(CDR_CALLER if is_corrected else "")
        assert parts.vault.private_part(record_key).fields[1].value


def test_waits_are_set_by_source_and_by_mapping(tmp_path):
    text = "[sources.freeswitch]\njoin_wait_s = 5\n[sources.mapped.pbx]\nfile = 'x'\njoin_wait_s = 7\n"
    times = times_of(text, tmp_path)
    waits = {name: times.report_wait_ms(name) for name in ("freeswitch", "pbx", "kamailio")}
    assert (waits, times.keep_ms) == ({"freeswitch": 5000, "pbx": 7000, "kamailio": 0}, 86_400_000)
    with pytest.raises(ConfigError) as caught:
        times_of("[sources.mapped.pbx]\njoin_wait_s = 'long'\n", tmp_path)
    assert caught.value.where == "sources.mapped.pbx.join_wait_s"
