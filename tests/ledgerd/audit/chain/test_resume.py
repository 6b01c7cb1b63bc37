"""A resumed audit produces the same report as an uninterrupted one."""

import shutil
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from ledger.block import block_id_of
from ledger.codec import encode
from ledger.errors import ConfigError, StoreError
from ledger.genesis import Genesis, chain_id_of
from ledger.state.record_index import Overlay
from ledger.transaction import make_transaction
from ledgerd.audit.chain import resume as resume_module
from ledgerd.audit.chain.raw_blocks import FinalBlockRange, RawBlock, RawFinality
from ledgerd.audit.chain.report import AuditReport
from ledgerd.audit.chain.resume import MAGIC, ResumeFile
from ledgerd.audit.chain.seen_records import SeenRecords, SpillFile, SpillFrameType
from ledgerd.audit.chain.source import ChainSource, DirectorySource, ExportSource
from ledgerd.audit.chain.verify import KnownBlock, verify_chain
from tests.ledger.state.index_kit import shrink_limits
from tests.ledgerd.audit.chain.test_verify import CONTENTS, END, H
from tests.ledgerd.audit.chains import FIVE, SUBMIT_KEYS, Cluster, govern, make_genesis, make_record, rules_of
from tests.ledgerd.audit.tamper import Parts, take_apart

CHANGES = CONTENTS | END


class Stopped(BaseException):
    """What a test throws into an audit, as Ctrl-C would be."""


@pytest.fixture(autouse=True)
def saved_after_each_block(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(resume_module, "SAVE_INTERVAL_S", 0.0)
    monkeypatch.setattr(resume_module, "SAVE_TIME_DIVISOR", 0)


def audit(source: ChainSource, genesis: Genesis, file: Path | None, **options: object) -> AuditReport:
    if file is None:
        return verify_chain(source, genesis, rules=rules_of(genesis), **options)
    with ResumeFile(file, genesis) as resume:
        return verify_chain(source, genesis, rules=rules_of(genesis), resume=resume, **options)


def stop_after(source: ChainSource, genesis: Genesis, file: Path, height: int, **options: object) -> None:
    def stop(progress: object) -> None:
        if progress.height == height:
            raise Stopped

    with pytest.raises(Stopped):
        audit(source, genesis, file, on_progress=stop, **options)


def saved_height(file: Path, genesis: Genesis) -> int:
    with ResumeFile(file, genesis) as resume:
        return 0 if resume.saved is None else resume.saved.point.height


@pytest.mark.parametrize("height", [1, 5, 8, H, 13, 14])
def test_resumed_audit_gives_the_same_report(height: int, parts: Parts, tmp_path: Path) -> None:
    file = tmp_path / "audit.state"
    stop_after(parts.to_source(), parts.genesis, file, height)
    assert saved_height(file, parts.genesis) == height
    told: list[int] = []
    report = audit(parts.to_source(), parts.genesis, file, on_progress=lambda p: told.append(p.height))
    assert told == list(range(height + 1, 15))
    assert report.to_json() == audit(parts.to_source(), parts.genesis, None).to_json()
    # Once through, there is nothing left to do, and the verdict is the same again.
    assert audit(parts.to_source(), parts.genesis, file).to_json() == report.to_json()


@pytest.mark.parametrize("name", list(CHANGES)[::3])
def test_a_tampered_chain_has_the_same_report(name: str, parts: Parts, tmp_path: Path) -> None:
    change, height, _ = CHANGES[name]
    expected_at = min(height, H) - 2
    change(parts)
    file = tmp_path / "audit.state"
    if expected_at > 0:
        stop_after(parts.to_source(), parts.genesis, file, expected_at)
    whole = audit(parts.to_source(), parts.genesis, None)
    assert audit(parts.to_source(), parts.genesis, file).to_json() == whole.to_json()
    # And again, from where the difference stopped it.
    assert audit(parts.to_source(), parts.genesis, file).to_json() == whole.to_json()


def test_resumed_audit_of_a_data_directory_gives_the_same_report(
    data_dir: Path, genesis: Genesis, tmp_path: Path
) -> None:
    file = tmp_path / "audit.state"
    with closing(DirectorySource(data_dir)) as source:
        stop_after(source, genesis, file, 6)
    with closing(DirectorySource(data_dir)) as source:
        report = audit(source, genesis, file)
    with closing(DirectorySource(data_dir)) as source:
        assert report.to_json() == audit(source, genesis, None).to_json()
    assert report.checked_rows > 14


@pytest.mark.parametrize("at", range(1, 59, 6))
@pytest.mark.slow
def test_audit_resumes_across_governance_changes(at: int, governed: tuple[Parts, AuditReport], tmp_path: Path) -> None:
    """Elections, keys that change, sets that change, a member struck: all of it is in the state that is saved."""
    parts, whole = governed
    file = tmp_path / "audit.state"
    stop_after(parts.to_source(), parts.genesis, file, at)
    assert audit(parts.to_source(), parts.genesis, file).to_json() == whole.to_json()


@pytest.fixture(scope="module")
def governed() -> tuple[Parts, AuditReport]:
    cluster = Cluster(make_genesis(name="governed", members=FIVE, seats=4, version=2))
    govern(cluster)
    parts = take_apart(cluster.peers[0].store, cluster.genesis)
    return parts, verify_chain(parts.to_source(), cluster.genesis, rules=rules_of(cluster.genesis))


def test_resumed_audit_follows_a_grown_chain_and_detects_a_truncated_one(parts: Parts, tmp_path: Path) -> None:
    file = tmp_path / "audit.state"
    longer = parts.copy()
    # What made height 11 final lies in the blocks above it.
    parts.finality = RawFinality(encode(parts.sealed(12)), encode(parts.sealed(13).certificate))
    parts.head = FinalBlockRange(1, 11, parts.blocks[10].stated_id)
    del parts.blocks[11:]
    assert audit(parts.to_source(), parts.genesis, file).ok
    assert saved_height(file, parts.genesis) == 11
    assert audit(longer.to_source(), parts.genesis, file).to_json() == (
        audit(longer.to_source(), parts.genesis, None).to_json()
    )
    # And one that shrank is found out.
    found = audit(parts.to_source(), parts.genesis, file).first_difference
    assert (found.height, found.what) == (12, "the chain is truncated")
    assert parts.blocks[10].stated_id.hex() not in (found.expected, found.actual)
    assert longer.blocks[13].stated_id.hex() in found.expected


def test_resumed_audit_detects_a_resealed_block_by_the_next_parent_id(parts: Parts, tmp_path: Path) -> None:
    """A chain that differs below the saved height does not fit above it."""
    file = tmp_path / "audit.state"
    stop_after(parts.to_source(), parts.genesis, file, 8)
    CONTENTS["resealed_with_other_right_contents"][0](parts)
    found = audit(parts.to_source(), parts.genesis, file).first_difference
    assert (found.height, found.field) == (H + 1, "parent_id")


def test_audit_does_not_resume_from_a_non_final_block(parts: Parts, tmp_path: Path) -> None:
    """A producer may seal another block and give it to an auditor: who does not have it is not to blame."""
    file, honest = tmp_path / "audit.state", parts.copy()
    CONTENTS["resealed_with_other_right_contents"][0](parts)
    del parts.blocks[H:]
    parts.head = FinalBlockRange(1, H, block_id_of(parts.sealed(H).header))
    found = audit(parts.to_source(), parts.genesis, file).first_difference
    assert (found.height, found.field.partition(".")[0]) == (H, "child")
    assert 0 < saved_height(file, parts.genesis) < H
    assert audit(honest.to_source(), parts.genesis, file).to_json() == (
        audit(honest.to_source(), parts.genesis, None).to_json()
    )


def test_known_block_below_the_resume_point_must_have_been_checked_before(parts: Parts, tmp_path: Path) -> None:
    file = tmp_path / "audit.state"
    known = [KnownBlock(3, parts.blocks[2].stated_id)]
    stop_after(parts.to_source(), parts.genesis, file, 8, known=known)
    stop_after(parts.to_source(), parts.genesis, file, 10)
    assert audit(parts.to_source(), parts.genesis, file, known=known).ok
    with pytest.raises(ConfigError, match="cannot check block 4, because the audit resumes"):
        audit(parts.to_source(), parts.genesis, file, known=[KnownBlock(4, parts.blocks[3].stated_id)])
    last = [KnownBlock(14, parts.blocks[13].stated_id)]
    assert audit(parts.to_source(), parts.genesis, file, known=last).ok
    wrong = audit(parts.to_source(), parts.genesis, file, known=[KnownBlock(14, bytes(32))]).first_difference
    assert (wrong.height, wrong.field) == (14, "block_id")


# -- the file --------------------------------------------------------------------------------------------------------


def test_invalid_resume_file_is_refused(parts: Parts, tmp_path: Path, data_dir: Path) -> None:
    file = tmp_path / "audit.state"
    genesis = parts.genesis
    file.write_bytes(b"something else altogether, longer than what a state begins with, and no state")
    with pytest.raises(ConfigError, match="invalid resume file"):
        ResumeFile(file, genesis)
    file.write_bytes(MAGIC + b"\0\7" + bytes(32))
    with pytest.raises(ConfigError, match="the resume file was written by a different release"):
        ResumeFile(file, genesis)
    file.write_bytes(MAGIC + b"\0\1" + bytes(32))
    with pytest.raises(ConfigError, match="a different chain"):
        ResumeFile(file, genesis)
    file.write_bytes(MAGIC[:5])  # a crash as it was made
    stop_after(parts.to_source(), genesis, file, 2)
    with ResumeFile(file, genesis), pytest.raises(ConfigError, match="the resume file is in use by another audit"):
        ResumeFile(file, genesis)
    with closing(DirectorySource(data_dir)) as source, pytest.raises(ConfigError, match="a different source type"):
        audit(source, genesis, file)


def test_a_crash_while_saving_leaves_the_state_before(parts: Parts, tmp_path: Path) -> None:
    file = tmp_path / "audit.state"
    stop_after(parts.to_source(), parts.genesis, file, 6)
    before = file.stat().st_size
    stop_after(parts.to_source(), parts.genesis, file, 7)
    after, whole = file.read_bytes(), audit(parts.to_source(), parts.genesis, None).to_json()
    for size in (before, before + 1, before + 40, len(after) - 1, len(after)):
        file.write_bytes(after[:size])
        assert saved_height(file, parts.genesis) == (7 if size == len(after) else 6)
        assert file.stat().st_size == (size if size == len(after) else before)
        assert audit(parts.to_source(), parts.genesis, file).to_json() == whole


def test_corrupt_state_falls_back_and_corrupt_keys_abort_the_audit(
    parts: Parts, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Keys that come back wrong end the audit without a verdict; a state that does goes back to the one before."""
    file = tmp_path / "audit.state"
    genesis = parts.genesis
    stop_after(parts.to_source(), genesis, file, 8)
    data = bytearray(file.read_bytes())
    with ResumeFile(file, genesis) as resume:
        states = [offset for offset, kind, _ in resume.spill.scan() if kind is SpillFrameType.STATE]
        keys = [offset for offset, kind, _ in resume.spill.scan() if kind is SpillFrameType.KEYS]
    data[states[-1] + 30] ^= 1
    file.write_bytes(data)
    assert saved_height(file, genesis) == 7
    data[states[-1] + 30] ^= 1
    for offset in keys:
        data[offset + 30] ^= 1
    file.write_bytes(data)
    with pytest.raises(StoreError, match="Delete the file and restart the audit") as caught:
        audit(parts.to_source(), genesis, file)
    assert type(caught.value) is StoreError


def test_key_frame_with_a_changed_minute_is_reported_as_corrupt(parts: Parts, tmp_path: Path) -> None:
    """Keys that lie under another minute are not asked for: nobody would miss them, and a void record would count."""
    file = tmp_path / "audit.state"
    stop_after(parts.to_source(), parts.genesis, file, 8)
    data = file.read_bytes()
    with ResumeFile(file, parts.genesis) as resume:
        keys = [offset for offset, kind, _ in resume.spill.scan() if kind is SpillFrameType.KEYS]
    assert keys
    for offset in keys:
        file.write_bytes(data[: offset + 10] + bytes([data[offset + 10] ^ 1]) + data[offset + 11 :])
        with pytest.raises(StoreError, match="the file is corrupt"):
            audit(parts.to_source(), parts.genesis, file)


@pytest.mark.parametrize("version", [1, 3])
def test_daily_audits_keep_the_file_small_and_still_recognise_duplicates(
    version: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each round repeats the oldest call that the chain accepts. A chain at version 1 has no retention cutoff."""
    monkeypatch.setattr(resume_module, "SAVE_INTERVAL_S", 3_600.0)
    cluster = Cluster(make_genesis(members=["alfa"], version=version))
    genesis, file = cluster.genesis, tmp_path / "audit.state"
    rounds: list[list[bytes]] = []
    sizes = []
    for number in range(16):
        cluster.slot = number * 17 * 86_400
        rounds.append([encode(make_record(number * 100 + call, end_ms=cluster.now_ms)) for call in range(100)])
        repeated = rounds[-3][:1] if number >= 2 else []
        times = {"created_ms": cluster.now_ms, "expires_ms": cluster.now_ms + 60_000}
        signer = {"key": SUBMIT_KEYS["alfa"], "member_id": "alfa", "chain_id": chain_id_of(genesis)}
        cluster.submit(encode(make_transaction([*rounds[-1], *repeated], **signer, **times)))
        for _ in range(3):
            cluster.step()
        parts = take_apart(cluster.peers[0].store, genesis)
        with monkeypatch.context() as patch:
            if number < 8:
                # Releases up to 1.6 only appended.
                patch.setattr(ResumeFile, "drop_obsolete", lambda *_: None)
            report = audit(parts.to_source(), genesis, file)
        assert (report.ok, report.void) == (True, max(0, number - 1))
        sizes.append(file.stat().st_size)
    assert report.to_json() == audit(parts.to_source(), genesis, None).to_json()
    assert [path.name for path in tmp_path.iterdir()] == [file.name]
    if version == 1:
        assert sizes[-1] > 16 * 100 * 16
    else:
        assert max(sizes[8:]) < sizes[3]


def test_audit_keeps_its_verdict_and_its_file_if_a_smaller_copy_cannot_be_written(parts: Parts, tmp_path: Path) -> None:
    file = tmp_path / "audit.state"
    (tmp_path / "audit.state.new").mkdir()
    assert audit(parts.to_source(), parts.genesis, file).ok
    assert saved_height(file, parts.genesis) == 14


# -- the index ---------------------------------------------------------------------------------------------------------

KEYS = [bytes([n]) * 16 for n in range(12)]
blocks = st.lists(st.dictionaries(st.integers(0, 6), st.sets(st.sampled_from(KEYS), min_size=1)), max_size=8)


@pytest.mark.slow
@given(blocks, st.integers(0, 20), st.sets(st.integers(0, 8)))
@settings(deadline=None)
def test_the_index_is_found_again(chain: list[dict[int, set[bytes]]], resident_max: int, saves: set[int]) -> None:
    expected: dict[int, set[bytes]] = {}
    patch = pytest.MonkeyPatch()
    shrink_limits(patch, keys_max=resident_max)
    spill = SpillFile()
    index = SeenRecords(spill)
    try:
        for height, minutes in enumerate(chain, start=1):
            overlay = Overlay()
            for minute, keys in minutes.items():
                new = keys - expected.get(minute, set())
                assert index.find(minute, keys) == keys - new
                overlay.add(minute, new)
                expected.setdefault(minute, set()).update(new)
            index.add_block_contents(height, overlay, {bytes([height]) * 32: 60_000 * height}, 60_000 * (height - 2))
            if height in saves:
                index.save(spill)
                end = spill.append(SpillFrameType.STATE, b"")
                spill.flush()
                index._spill = None  # the file stays open
                index.close()
                index = SeenRecords(spill)
                index.restore(spill, end, 60_000 * (height - 2))
        assert {minute: index.find(minute, set(KEYS)) for minute in range(8)} == {
            minute: expected.get(minute, set()) for minute in range(8)
        }
        known = {height for height in range(1, 9) if index.height_of(bytes([height]) * 32) is not None}
        assert known == {height for height in range(1, len(chain) + 1) if height + 1 > len(chain) - 2}
    finally:
        patch.undo()
        index.close()


def test_export_source_skips_to_the_requested_height(parts: Parts, tmp_path: Path) -> None:
    file = tmp_path / "chain.export"
    file.write_bytes(parts.to_export())
    with file.open("rb") as opened, closing(ExportSource(opened, name="chain.export")) as source:
        found: Iterator[RawBlock] = source.blocks(12)
        assert [block.height for block in found] == [12, 13, 14]
        assert source.finality() == parts.finality
    shutil.rmtree(tmp_path)
