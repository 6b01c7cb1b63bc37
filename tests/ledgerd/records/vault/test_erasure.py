"""Erasure removes the subject, and keeps other and disputed records provable, despite a crash at any point."""

import itertools
import json
import shutil
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from random import Random
from types import SimpleNamespace
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from ledger.commitment import PRIVATE_FIELDS, make_private_part
from ledger.errors import ConfigError, FieldError, StoreDamaged
from ledgerd.records.vault import key_files as vault_keys
from ledgerd.records.vault import vault_files
from ledgerd.records.vault.erasure import VaultEraser
from ledgerd.records.vault.key_files import end_of_month_ms, month_of
from ledgerd.records.vault.old_rows import erasure as erasure_module
from ledgerd.records.vault.old_tables import party_index, party_index_merging
from ledgerd.records.vault.private_parts import LoggedErasure
from ledgerd.records.vault.retention import Retention
from ledgerd.records.vault.vault import Vault, VaultEntry
from ledgerd.records.vault.vault_check import check_vault
from tests.ledgerd.records.vault.erasure_kit import (
    ANNA,
    BEN,
    CLEO,
    DAY_MS,
    DECEMBER_MS,
    NOVEMBER_MS,
    NOW_MS,
    Keeper,
    key,
)

ALL = set(PRIVATE_FIELDS)
NONE: set[str] = set()

only_rows = pytest.mark.parametrize("layout", ["rows"], indirect=True)


@pytest.fixture
def keeper(tmp_path: Path, layout: str) -> Iterator[Keeper]:
    """Return an empty vault."""
    made = Keeper(tmp_path / "vault")
    yield made
    made.vault.close()


def test_erased_party_is_gone_and_the_other_stays_provable(keeper: Keeper) -> None:
    keeper.put(1, ANNA, BEN)
    keeper.put(2, BEN, ANNA, DECEMBER_MS)
    keeper.put(3, CLEO, BEN)
    keeper.put(4, ANNA, ANNA)
    done = keeper.vault.erasure.erase_party(ANNA, reason="asked to by letter", now_ms=NOW_MS)
    assert (done.kind, done.records, done.held, done.is_done) == ("subject", 3, 0, True)
    for _ in range(2):
        assert keeper.all_shown() == [{"callee"}, {"caller"}, ALL, NONE]
        view = keeper.vault.private_view(key(1))
        assert view is not None
        assert {(why.kind, why.time_ms) for why in view.erased.values() if why} == {("subject", 0)}
        assert view.part is None
        assert keeper.vault.private_part(key(1)) is None
        assert keeper.vault.private_part(key(3)) == keeper.parts[3]
        with pytest.raises(FieldError, match="was erased"):
            view.prove("caller")
        with pytest.raises(FieldError, match="unknown private field"):
            view.prove("name")
        keeper.reopen()
    # The records still count once, but whose they were nobody finds out; the other party's are found as before.
    assert keeper.vault.find([key(1)])[key(1)].content == b""
    assert keeper.vault.records_of(ANNA) == []
    assert keeper.vault.records_of(BEN) == [(key(1), "2026-11"), (key(2), "2026-12"), (key(3), "2026-11")]


def test_both_may_be_forgotten_one_after_the_other(keeper: Keeper) -> None:
    keeper.put(1)
    first = keeper.vault.erasure.erase_party(ANNA, reason="one", now_ms=NOW_MS)
    second = keeper.vault.erasure.erase_party(BEN, reason="two", now_ms=NOW_MS + 1)
    assert keeper.shown(1) == NONE
    view = keeper.vault.private_view(key(1))
    assert view is not None
    # No record tells which of the two it was: both letters may lie in somebody's drawer.
    assert len(set(view.erased.values())) == 1
    assert keeper.vault.erasure.logged_erasures() == [first, second]


@only_rows
def test_erased_data_leaves_no_trace_on_disk(keeper: Keeper) -> None:
    keeper.put(1)
    keeper.put(2, setup_ms=DECEMBER_MS)
    rows = keeper.vault._db.execute("SELECT caller_body, rest_body FROM record").fetchall()
    seed = json.loads((keeper.folder / "keys-2026-12.jsonl").read_text().splitlines()[0])[40:]
    assert len(seed) == (24 + 6) * 4 // 3
    for party in (ANNA, BEN):
        keeper.vault.erasure.erase_party(party, reason="asked to", now_ms=NOW_MS)
    written = keeper.on_disk()
    assert [body for row in rows for body in row if body in written] == []
    assert seed.encode() not in written
    assert not any(text.encode() in written for text in (ANNA, ANNA[1:], BEN, "call-1"))


@only_rows
def test_restored_database_does_not_reveal_erased_fields(keeper: Keeper) -> None:
    """What a backup of the database holds is lost with the keys, and is shown as shredded, not as damaged."""
    keeper.put(1)
    keeper.vault.close()
    shutil.copy(keeper.folder / "vault.sqlite", keeper.folder.parent / "backup")
    keeper.reopen()
    keeper.vault.erasure.erase_party(ANNA, reason="asked to", now_ms=NOW_MS)
    keeper.vault.close()
    shutil.copy(keeper.folder.parent / "backup", keeper.folder / "vault.sqlite")
    keeper.reopen()
    view = keeper.vault.private_view(key(1))
    assert view is not None
    assert set(view.fields) == {"callee"}
    assert set(view.erased.values()) == {None}
    with pytest.raises(FieldError, match="hashes of the other fields"):
        view.prove("callee")


def test_erased_party_may_call_again(keeper: Keeper) -> None:
    keeper.put(1)
    keeper.vault.erasure.erase_party(ANNA, reason="asked to", now_ms=NOW_MS)
    keeper.put(2)
    keeper.reopen()
    assert keeper.all_shown() == [{"callee"}, ALL]


def test_unknown_party_can_be_erased(keeper: Keeper) -> None:
    keeper.put(1)
    done = keeper.vault.erasure.erase_party(CLEO, reason="asked to", now_ms=NOW_MS)
    assert (done.records, keeper.shown(1)) == (0, ALL)


@pytest.mark.parametrize(
    ("party", "reason", "match"),
    [
        ("", "asked to", "is required"),
        (ANNA, "", "invalid value"),
        (ANNA, "two\nlines", "invalid value"),
        (ANNA, f"of {ANNA[1:]}", "must not contain the number"),
    ],
)
def test_impossible_shredding_is_refused_before_any_change(keeper: Keeper, party: str, reason: str, match: str) -> None:
    keeper.put(1)
    with pytest.raises(ConfigError, match=match) as caught:
        keeper.vault.erasure.erase_party(party, reason=reason, now_ms=NOW_MS)
    assert ANNA[1:] not in caught.value.sentence()
    assert keeper.vault.erasure.logged_erasures() == []
    assert keeper.shown(1) == ALL


def test_erasing_a_month_leaves_other_months_intact(keeper: Keeper, layout: str) -> None:
    keeper.put(1)
    keeper.put(2, setup_ms=DECEMBER_MS)
    done = keeper.vault.erasure.erase_month("2026-11", reason="asked to", now_ms=NOW_MS)
    assert (done.what, done.records) == ("2026-11", 1)
    keeper.put(3, CLEO)
    keeper.reopen()
    assert keeper.all_shown() == [NONE, ALL, ALL]
    # What is there of the month are the keys of the call that came in since.
    assert len((keeper.folder / "keys-2026-11.jsonl").read_text().splitlines()) == (2 if layout == "rows" else 1)
    for wrong in ("2026-13", "2026-1", "1969-12", "2026-11-01", "held", ""):
        with pytest.raises(ConfigError, match="invalid month"):
            keeper.vault.erasure.erase_month(wrong, reason="asked to", now_ms=NOW_MS)


def test_new_records_reuse_the_space_of_an_erased_month(keeper: Keeper) -> None:
    def pages_after_month(first: int, setup_ms: int) -> int:
        values = {"caller": ANNA, "callee": BEN}
        raws = [Random(first + number).randbytes(900).hex() for number in range(2_000)]
        parts = [make_private_part(values | {"raw": raw}, [bytes(32)] * 7) for raw in raws]
        keeper.vault.store([VaultEntry(key(number), setup_ms, b"c", part) for number, part in enumerate(parts, first)])
        return int(keeper.vault._db.execute("PRAGMA page_count").fetchone()[0])

    one_month = pages_after_month(0, NOVEMBER_MS)
    keeper.vault.erasure.erase_month("2026-11", reason="expired", now_ms=NOW_MS)
    assert pages_after_month(2_000, DECEMBER_MS) < 1.2 * one_month


@only_rows
def test_calls_are_stored_and_read_while_a_month_is_erased(keeper: Keeper, monkeypatch: pytest.MonkeyPatch) -> None:
    """Late calls of the same month too. Records whose keys are gone already count as erased, not as damaged."""
    monkeypatch.setattr(erasure_module, "BATCH_RECORDS", 5)
    monkeypatch.setattr(party_index, "SPAN_RECORDS", 3)
    monkeypatch.setattr(party_index_merging, "SPANS_PER_RUN", 2)
    monkeypatch.setattr(party_index_merging, "BUCKETS_PER_STEP", 128)
    for number in range(20):
        keeper.put(number)
    keeper.vault.erasure.holds.place(reason="dispute", who="billing", now_ms=NOW_MS, records=[key(7)])

    def use_vault(_seconds: float) -> None:
        keeper.put(len(keeper.parts))
        assert [portion.damage for portion in check_vault(keeper.vault) if portion.damage] == []
        assert not keeper.vault.erasure_reports.create_report(lambda _: pytest.fail("reported in part"))

    monkeypatch.setattr(vault_files, "time", SimpleNamespace(sleep=use_vault))
    assert keeper.vault.erasure.erase_month("2026-11", reason="expired", now_ms=NOW_MS).records == 19
    late = list(range(20, len(keeper.parts)))
    assert len(late) > 5
    assert keeper.all_shown() == [ALL if number in {7, *late} else NONE for number in keeper.parts]
    assert [record for record, _ in keeper.vault.records_of(ANNA)] == [key(number) for number in late]
    indexed = keeper.vault._db.execute(
        "SELECT total(length(entries)) FROM (SELECT * FROM party_bucket UNION ALL SELECT * FROM party_run_bucket)"
    ).fetchone()[0]
    assert indexed <= 2 * len(late) * party_index_merging.ENTRY_BYTES


@only_rows
def test_a_damaged_record_does_not_keep_a_subject_from_being_forgotten(keeper: Keeper) -> None:
    keeper.put(1)
    keeper.put(2)
    keeper.vault._db.execute("UPDATE record SET rest_body = x'00' WHERE number = 1")
    assert keeper.vault.erasure.erase_party(ANNA, reason="asked to", now_ms=NOW_MS).records == 2
    view = keeper.vault.private_view(key(1))
    assert view is not None
    assert set(view.fields) == {"callee"}
    assert keeper.shown(2) == {"callee"}


# -- holds and retention -----------------------------------------------------------------------------------------------


def test_hold_keeps_disputed_records_until_released(keeper: Keeper) -> None:
    erasure = keeper.vault.erasure
    for number in range(1, 5):
        keeper.put(number, ANNA, BEN if number < 4 else CLEO)
    hold = erasure.holds.place(
        reason="dispute 17", who="billing", now_ms=NOW_MS, records=[key(1), key(2)], subjects=[CLEO]
    )
    assert (hold.targets, hold.released_ms) == (3, None)
    done = erasure.erase_party(ANNA, reason="asked to", now_ms=NOW_MS)
    assert (done.records, done.held) == (1, 3)
    done = erasure.erase_month("2026-11", reason="too old", now_ms=NOW_MS)
    assert (done.records, done.held) == (1, 3)
    keeper.put(5, ANNA, BEN)
    keeper.reopen()
    erasure = keeper.vault.erasure
    assert keeper.all_shown() == [ALL, ALL, NONE, ALL, ALL]
    assert [erasure.holds.is_held(key(number)) for number in range(1, 7)] == [True, True, False, True, False, False]
    again = erasure.holds.place(reason="dispute 18", who="billing", now_ms=NOW_MS, records=[key(2)])
    released = erasure.holds.release(hold.number, who="legal", now_ms=NOW_MS + 1)
    assert (released.released_ms, released.released_by, released.targets) == (NOW_MS + 1, "legal", 0)
    # What waited goes; what another hold keeps stays, and so does what came in since.
    assert keeper.all_shown() == [NONE, ALL, NONE, NONE, ALL]
    assert [(one.records, one.held) for one in erasure.logged_erasures()] == [(3, 1), (3, 1)]
    erasure.holds.release(again.number, who="legal", now_ms=NOW_MS + 2)
    assert keeper.all_shown() == [NONE, NONE, NONE, NONE, ALL]
    assert len(keeper.vault._files.key_file(vault_keys.HELD_FILE)) == 0
    with pytest.raises(ConfigError, match="already released"):
        erasure.holds.release(again.number, who="legal", now_ms=NOW_MS)
    assert [one.released_by for one in erasure.holds.all_holds()] == ["legal", "legal"]


def test_hold_on_a_month_covers_later_records(keeper: Keeper) -> None:
    keeper.vault.erasure.holds.place(reason="dispute", who="billing", now_ms=NOW_MS, periods=["2026-11"])
    keeper.put(1)
    keeper.put(2, setup_ms=DECEMBER_MS)
    assert keeper.vault.erasure.erase_party(BEN, reason="asked to", now_ms=NOW_MS).held == 1
    assert keeper.all_shown() == [ALL, {"caller"}]


def test_record_resubmitted_after_shredding_is_treated_as_new(keeper: Keeper) -> None:
    """The shredding that a hold kept back does not take it when the hold is released."""
    keeper.put(1)
    hold = keeper.vault.erasure.holds.place(reason="dispute", who="billing", now_ms=NOW_MS, records=[key(1)])
    keeper.vault.erasure.erase_party(ANNA, reason="asked to", now_ms=NOW_MS)
    keeper.put(1)
    keeper.vault.erasure.holds.release(hold.number, who="legal", now_ms=NOW_MS)
    assert keeper.shown(1) == ALL


@pytest.mark.parametrize(
    "what",
    [
        {},
        {"records": [key(9)]},
        {"periods": ["2026"]},
        {"subjects": [""]},
        {"records": [key(1)], "reason": ""},
        {"records": [key(1)], "who": "two\nlines"},
    ],
)
def test_invalid_hold_is_refused(keeper: Keeper, what: dict[str, object]) -> None:
    keeper.put(1)
    with pytest.raises(ConfigError):
        keeper.vault.erasure.holds.place(**{"reason": "dispute", "who": "billing", "now_ms": NOW_MS, **what})
    assert keeper.vault.erasure.holds.all_holds() == []
    with pytest.raises(ConfigError, match="no such hold"):
        keeper.vault.erasure.holds.release(1, who="legal", now_ms=NOW_MS)


def test_concurrent_retention_runs_erase_each_month_once(keeper: Keeper, monkeypatch: pytest.MonkeyPatch) -> None:
    """A node and the agent in its process have one vault: the log of what was forgotten told of months twice."""
    erasure, shred = keeper.vault.erasure, VaultEraser.erase_month
    keeper.put(1)
    keeper.put(2, setup_ms=DECEMBER_MS)
    erasure.set_retention(Retention(days=30))
    end_ms = end_of_month_ms("2026-12") + 30 * DAY_MS
    other = threading.Thread(target=erasure.apply_retention, args=(end_ms,))

    def shred_beside_another(self: VaultEraser, period: str, **more: Any) -> LoggedErasure:
        if not other.ident:
            other.start()
            other.join(0.2)
        return shred(self, period, **more)

    monkeypatch.setattr(VaultEraser, "erase_month", shred_beside_another)
    erasure.apply_retention(end_ms)
    other.join()
    assert [one.what for one in erasure.logged_erasures()] == ["2026-11", "2026-12"]


@only_rows
def test_a_damaged_record_under_a_hold_stops_the_shredding_that_would_lose_it(keeper: Keeper) -> None:
    keeper.put(1)
    keeper.vault.erasure.holds.place(reason="dispute", who="billing", now_ms=NOW_MS, records=[key(1)])
    keeper.vault._db.execute("UPDATE record SET rest_body = x'00'")
    with pytest.raises(StoreDamaged, match="on hold"):
        keeper.vault.erasure.erase_party(ANNA, reason="asked to", now_ms=NOW_MS)
    assert keeper.vault.erasure.has_data_of(ANNA)


def test_retention_shreds_months_that_were_kept_long_enough(keeper: Keeper) -> None:
    erasure = keeper.vault.erasure
    keeper.put(1)
    keeper.put(2, CLEO)
    keeper.put(3, setup_ms=DECEMBER_MS)
    end_ms = end_of_month_ms("2026-11")
    assert (erasure.retention, erasure.expired_months(NOW_MS * 2)) == (None, [])
    erasure.set_retention(Retention(days=30))
    assert erasure.retention == Retention(days=30)
    assert erasure.expired_months(end_ms + 30 * DAY_MS - 1) == []
    assert erasure.expired_months(end_ms + 30 * DAY_MS) == ["2026-11"]
    assert erasure.expired_months(end_ms + 70 * DAY_MS) == ["2026-11", "2026-12"]
    erasure.holds.place(reason="dispute", who="billing", now_ms=NOW_MS, subjects=[CLEO])
    (done,) = erasure.apply_retention(end_ms + 30 * DAY_MS)
    assert (done.what, done.records, done.held) == ("2026-11", 1, 1)
    assert "30 days" in done.reason
    assert keeper.all_shown() == [NONE, ALL, ALL]
    assert erasure.apply_retention(end_ms + 30 * DAY_MS) == []
    # A call that came late, in a month that was over: its turn comes as well.
    keeper.put(4)
    assert [one.records for one in erasure.apply_retention(end_ms + 30 * DAY_MS)] == [1]
    assert keeper.all_shown() == [NONE, ALL, ALL, NONE]
    erasure.set_retention(None)
    assert erasure.expired_months(NOW_MS * 2) == []


@given(st.dates(min_value=vault_keys.datetime(1970, 1, 1).date(), max_value=vault_keys.datetime(2098, 12, 31).date()))
def test_a_period_ends_where_the_next_begins(date) -> None:
    moment = vault_keys.datetime(date.year, date.month, date.day, tzinfo=vault_keys.UTC)
    period = month_of(int(moment.timestamp()) * 1000)
    end_ms = end_of_month_ms(period)
    assert month_of(end_ms - 1) == period
    assert month_of(end_ms) > period


# -- crashes -----------------------------------------------------------------------------------------------------------


class Crashed(BaseException):
    """The machine stopped here."""


@contextmanager
def crashing_at(monkeypatch: pytest.MonkeyPatch, step: int, *, before: bool) -> Iterator[None]:
    """Stop before or after the durable step of this number: commits, appended keys, key files put in their place."""
    steps = itertools.count()

    def durable(work):
        def run(*arguments):
            is_here = next(steps) == step
            if is_here and before:
                raise Crashed
            result = work(*arguments)
            if is_here:
                raise Crashed
            return result

        return run

    original = vault_files.VaultFiles.transaction

    @contextmanager
    def transaction(files: vault_files.VaultFiles):
        with original(files) as db:
            yield db
            is_here = next(steps) == step
            if is_here and before:
                raise Crashed
        if is_here:
            raise Crashed

    with monkeypatch.context() as patch:
        patch.setattr(vault_files.VaultFiles, "transaction", transaction)
        patch.setattr(vault_keys.KeyFile, "_append", durable(vault_keys.KeyFile._append))
        patch.setattr(vault_keys.KeyFile, "_replace", durable(vault_keys.KeyFile._replace))
        yield


def crashes(monkeypatch: pytest.MonkeyPatch, step: int, before: bool, work: Callable[[], object]) -> bool:
    """Tell whether ``work`` comes as far as this step, and stop it there."""
    try:
        with crashing_at(monkeypatch, step, before=before):
            work()
    except Crashed:
        return True
    return False


def shred_anna(vault: Vault) -> None:
    """Forget a subject, of whom one record is under a hold."""
    vault.erasure.erase_party(ANNA, reason="asked to", now_ms=NOW_MS)


def retain(vault: Vault) -> None:
    """Forget a month, of which one record is under a hold."""
    vault.erasure.apply_retention(end_of_month_ms("2026-11") + DAY_MS)


def release(vault: Vault) -> None:
    """Let go of what was held back from both."""
    if vault.erasure.holds.all_holds()[0].released_ms is None:
        vault.erasure.holds.release(1, who="legal", now_ms=NOW_MS)


BEFORE = [ALL, ALL, ALL, ALL]
WAYS = {
    "subject": ([], shred_anna, [BEFORE, [{"callee"}, ALL, ALL, {"callee"}]]),
    "retention": ([], retain, [BEFORE, [NONE, ALL, NONE, ALL]]),
    "release": ([shred_anna, retain], release, [[NONE, ALL, NONE, {"callee"}], [NONE, NONE, NONE, {"callee"}]]),
}


@pytest.mark.parametrize("before", [True, False])
@pytest.mark.parametrize("way", WAYS)
@pytest.mark.usefixtures("old_rows")
def test_erasure_operations_are_atomic_across_a_crash_at_any_step(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, way: str, before: bool
) -> None:
    """Also where a second crash comes while the first is mended."""
    first, work, outcomes = WAYS[way]
    seen = []
    for step in range(100):
        keeper = Keeper(tmp_path / str(step))
        keeper.put(1, ANNA, BEN)
        keeper.put(2, ANNA, CLEO)
        keeper.put(3, CLEO, BEN)
        keeper.put(4, ANNA, BEN, DECEMBER_MS)
        keeper.vault.erasure.set_retention(Retention(days=1))
        keeper.vault.erasure.holds.place(reason="dispute", who="billing", now_ms=NOW_MS, records=[key(2)])
        for earlier in first:
            earlier(keeper.vault)
        has_crashed = crashes(monkeypatch, step, before, partial(work, keeper.vault))
        if has_crashed:
            crashes(monkeypatch, 1, not before, keeper.reopen)
        keeper.reopen()
        seen.append(keeper.all_shown())
        assert seen[-1] in outcomes
        assert all(one.is_done for one in keeper.vault.erasure.logged_erasures())
        keeper.put(9, ANNA, BEN)
        assert keeper.shown(9) == ALL
        keeper.vault.close()
        if not has_crashed:
            break
    assert step > 5
    assert (seen[0] == outcomes[0]) == before
    assert seen[1:] == [outcomes[1]] * step


@pytest.mark.slow
@settings(max_examples=25, deadline=None)
@given(data=st.data())
def test_whatever_is_asked_in_whatever_order_the_vault_shows_what_a_plain_list_says(tmp_path_factory, data) -> None:
    """Against a list of records in memory: which fields of which record are left, and that each proves itself."""
    keeper = Keeper(tmp_path_factory.mktemp("model") / "vault")
    model: dict[int, tuple[str, str, set[str]]] = {}
    due: dict[int, set[str]] = {}
    held: set[int] = set()
    holds: dict[int, int] = {}
    for turn in range(data.draw(st.integers(1, 12))):
        action = data.draw(st.sampled_from(["put", "put", "shred", "hold", "release", "reopen", "again"]))
        if action == "put":
            caller, callee = data.draw(st.tuples(st.sampled_from([ANNA, BEN, CLEO]), st.sampled_from([ANNA, BEN])))
            keeper.put(turn, caller, callee)
            model[turn] = (caller, callee, set(ALL))
        elif action == "again" and model:
            number = data.draw(st.sampled_from(sorted(model)))
            keeper.put(number, *model[number][:2])
            model[number] = (*model[number][:2], set(ALL))
            due.pop(number, None)
        elif action == "shred":
            party = data.draw(st.sampled_from([ANNA, BEN, CLEO]))
            keeper.vault.erasure.erase_party(party, reason="asked to", now_ms=NOW_MS)
            for number, (caller, callee, left) in model.items():
                gone = {side for side, who in (("caller", caller), ("callee", callee)) if who == party}
                if gone and number in held:
                    due.setdefault(number, set()).update(gone)
                elif gone:
                    left.difference_update(gone, PRIVATE_FIELDS[2:])
        elif action == "hold" and model:
            number = data.draw(st.sampled_from(sorted(model)))
            if number not in held:
                values = {"reason": "dispute", "who": "billing", "now_ms": NOW_MS, "records": [key(number)]}
                holds[number] = keeper.vault.erasure.holds.place(**values).number
                held.add(number)
        elif action == "release" and held:
            number = data.draw(st.sampled_from(sorted(held)))
            keeper.vault.erasure.holds.release(holds.pop(number), who="legal", now_ms=NOW_MS)
            held.remove(number)
            gone = due.pop(number, set())
            model[number][2].difference_update(gone | ({*PRIVATE_FIELDS[2:]} if gone else set()))
        elif action == "reopen":
            keeper.reopen()
        assert {number: keeper.shown(number) for number in model} == {
            number: left for number, (_, _, left) in model.items()
        }
    keeper.vault.close()
