"""The search by piece reports what a search of each record does, whatever has happened to the vault."""

from contextlib import closing
from dataclasses import replace
from random import Random
from types import SimpleNamespace
from typing import NamedTuple

import pytest

from ledgerd.cdr.mentions import MentionFinder
from ledgerd.records.vault import erasure_search
from ledgerd.records.vault.entries import encode_new_entries
from ledgerd.records.vault.keyed_hashes import KeyedHashes
from ledgerd.records.vault.segments.pieces import rule_out_records
from ledgerd.records.vault.vault import Vault, VaultEntry
from tests.ledgerd.records.vault.old_rows.kit import store_rows
from tests.ledgerd.records.vault.search_model import search_each_record
from tests.ledgerd.records.vault.segments.kit import PARTIES, store
from tests.ledgerd.records.vault.vault_kit import DECEMBER_MS, NOVEMBER_MS, SECRET, forget, key


class Subject(NamedTuple):
    party: str
    region: str
    forms: list[str]
    """Its spellings, and those of similar parties."""


LONDON = ["+442079460777", "02079460777", "00442079460777", "9991442079460777", "+12079460777", "+442079460777;ext=1"]
SUBJECTS = [
    Subject(LONDON[0], "GB", LONDON),
    Subject(LONDON[0], "", LONDON),
    Subject("+4532123456", "DE", ["+4532123456", "4532123456", "+494532123456"]),
    Subject("sip:ann@example.com", "", ["sip:ann@example.com", "Ann@EXAMPLE.com:5060", "sip:joann@example.com"]),
]
STRANGERS = [f"+1202555010{digit}" for digit in range(6)]
SEPARATORS = [" ", "-", ".", "\u00a0", "\0", "%20", "%2520", "\\/", "\\u2011", "\n"]
ESCAPES = ["%{:02X}", "%25{:02x}", "\\u{:04x}", "&#{};", "&#x{:x};"]


def spell(random: Random, form: str) -> str:
    """Return a text as it is, with a separator, or with an escape."""
    at = random.randrange(len(form))
    middle = random.choice(
        [form[at], form[at] + random.choice(SEPARATORS), random.choice(ESCAPES).format(ord(form[at]))]
    )
    return form[:at] + middle + form[at + 1 :]


def make_values(random: Random, subject: Subject) -> list[bytes]:
    """Return the fields of a call. Some are digits, which would change a number if a boundary were lost."""
    values = [*random.sample(STRANGERS, 2), *(random.choice(["", "44", "7", "a.b"]) for _ in range(5))]
    if random.random() < 0.15:
        values[random.randrange(2)] = random.choice(subject.forms)
    if random.random() < 0.3:
        text = random.choice(["{}", "<sip:{}>", '{{"rpid": "{}"}}']).format(spell(random, random.choice(subject.forms)))
        # These lengths are encoded as the bytes of "%", "+" and the digits.
        values[random.randrange(7)] = text.ljust(random.choice([0, 0, 37, 43, 48, 57]), ";")
    return [value.encode() for value in values]


def add_calls(vault: Vault, random: Random, subject: Subject, months_ms: list[int], commits: int) -> None:
    """Store calls with one or two sides. Some replace earlier records, and some records have no private part."""
    for _ in range(commits):
        calls = [make_values(random, subject) for _ in range(random.randint(1, 8))]
        values = [call for call in calls for _ in range(random.randint(1, 2))]
        entries, _ = encode_new_entries(
            KeyedHashes(SECRET),
            values=values,
            record_keys=[key(random.randrange(1_000)) for _ in values],
            setups_ms=[random.choice(months_ms) for _ in values],
            documents=[fields[-1] for fields in values],
            routes=[""] * len(values),
        )
        vault.store([*entries, VaultEntry(key(random.randrange(1_000)), months_ms[0], b"c", None)])


def fill(vault: Vault, random: Random, subject: Subject) -> None:
    """Store rows of an earlier format before and between the segments of two months."""
    for months_ms in ([NOVEMBER_MS], [NOVEMBER_MS, DECEMBER_MS]):
        with pytest.MonkeyPatch.context() as patch:
            store_rows(patch)
            add_calls(vault, random, subject, [NOVEMBER_MS, DECEMBER_MS], 2)
        add_calls(vault, random, subject, months_ms, 8)


def compare(vault: Vault, finder: MentionFinder, earlier=None):
    """Return the result of a search, which must equal the model's."""
    vault._segments.forget()
    search = vault.erasure_check.find_mentions(finder, earlier)
    assert search_each_record(vault, finder) == replace(search, last=0)
    return search


@pytest.fixture
def vault(tmp_path, monkeypatch):
    monkeypatch.setattr("ledgerd.records.vault.segments.writer.SEGMENT_RECORDS", 24)
    monkeypatch.setattr("ledgerd.records.vault.segments.writer.PIECES_MAX", 4)
    monkeypatch.setattr(erasure_search, "SEARCH_RECORDS", 5)
    monkeypatch.setattr(erasure_search, "SEARCH_SPAN", 50)
    monkeypatch.setattr(erasure_search, "SEARCH_PAUSE_S", 0)
    with closing(Vault(tmp_path, SECRET)) as opened:
        yield opened


@pytest.mark.parametrize("seed", range(8))
def test_search_equals_the_model_throughout_a_history(vault, seed):
    random, subject = Random(seed), SUBJECTS[seed % len(SUBJECTS)]
    finder = MentionFinder(subject.party, subject.region)
    compare(vault, finder)
    fill(vault, random, subject)
    for stranger in STRANGERS[:2]:
        forget(vault, stranger)
    first = compare(vault, finder)
    assert first.spellings

    vault.erasure.holds.place(reason="dispute", who="legal", now_ms=DECEMBER_MS, periods=["2026-12"])
    for spelling in sorted(first.spellings)[::2]:
        forget(vault, spelling)
    vault.erasure.erase_party(subject.party, reason="letter", now_ms=DECEMBER_MS, mentions=first.other_records)
    add_calls(vault, random, subject, [NOVEMBER_MS, DECEMBER_MS], 4)
    assert compare(vault, finder).deferred
    vault.erasure.erase_month("2026-11", reason="expired", now_ms=DECEMBER_MS)
    earlier = compare(vault, finder)
    add_calls(vault, random, subject, [NOVEMBER_MS, DECEMBER_MS], 4)
    compare(vault, finder, earlier)


@pytest.mark.parametrize(
    "damage",
    [
        "UPDATE piece SET body = substr(body, 2) WHERE segment % 2",
        "UPDATE piece SET body = 7 WHERE segment = 2",
        "UPDATE piece SET first = 1 << 60 WHERE segment = 2",
        "DELETE FROM piece WHERE segment = 1",
        "DELETE FROM piece WHERE segment = 2",
        "DELETE FROM piece WHERE first = (SELECT max(first) FROM piece)",
        "DELETE FROM piece",
        "UPDATE segment SET key_name = zeroblob(length(key_name)) WHERE number = 2",
        "UPDATE record SET rest_body = substr(rest_body, 2)",
    ],
)
def test_records_that_cannot_be_read_are_reported(vault, damage):
    fill(vault, Random(damage), SUBJECTS[0])
    vault._db.execute(damage)
    assert compare(vault, MentionFinder(LONDON[0], "GB")).unreadable


def test_missing_key_file_and_lost_segment_after_an_erased_month_are_reported(vault):
    store(vault, range(100))
    store(vault, range(100, 200), DECEMBER_MS)
    vault.erasure.erase_month("2026-11", reason="expired", now_ms=DECEMBER_MS)
    vault._db.execute("DELETE FROM piece WHERE first = 101")
    assert compare(vault, MentionFinder(LONDON[0])).unreadable == 24
    (vault.directory / "keys-2026-12.jsonl").unlink()
    assert compare(vault, MentionFinder(LONDON[0])).unreadable == 100


@pytest.mark.parametrize("seed", range(3))
def test_segments_are_rewritten_and_merged_during_a_search(vault, monkeypatch, seed):
    random, subject = Random(seed), SUBJECTS[0]
    fill(vault, random, subject)
    finder = MentionFinder(subject.party, subject.region)
    new_keys = []

    def rewrite_then_rule_out(*arguments, segment, first):
        assert not vault._files.lock.locked()
        if len(new_keys) < 10:
            # The piece that is being tested, and the next, lose their keys. Only a record without the subject changes.
            mentions = set(search_each_record(vault, finder).found)
            others = [number for number in range(first, first + 40, 3) if number not in mentions]
            before = vault._segments.segment(segment).key_name
            vault.erasure.erase_party("+12025550199", reason="letter", now_ms=DECEMBER_MS, mentions=others)
            new_keys.append(before != vault._segments.segment(segment).key_name)
            values = [[LONDON[0].encode(), *[b"x"] * 6]]
            entries, _ = encode_new_entries(
                KeyedHashes(SECRET),
                values=values,
                record_keys=[key(1_000 + first)],
                setups_ms=[random.choice([NOVEMBER_MS, DECEMBER_MS])],
                documents=[b"x"],
                routes=[""],
            )
            vault.store(entries)
        return rule_out_records(*arguments, segment=segment, first=first)

    monkeypatch.setattr(erasure_search, "rule_out_records", rewrite_then_rule_out)
    assert compare(vault, finder).unreadable == 0
    assert any(new_keys)


def test_pieces_without_the_subject_are_not_decrypted_under_the_lock(vault, monkeypatch):
    for first in range(0, 100, 5):
        store(vault, range(first, first + 5), NOVEMBER_MS if first % 10 else DECEMBER_MS)
    monkeypatch.setattr(vault._segments, "records", lambda places: pytest.fail(f"read {places}"))
    assert vault.erasure_check.find_mentions(MentionFinder(LONDON[0])) == erasure_search.MentionSearch(last=100)


def test_marks_are_found_in_segments_that_are_rewritten_during_a_pause(vault, monkeypatch):
    monkeypatch.setattr("ledgerd.records.vault.segments.reader.SCANNED_SEGMENTS", 2)
    store(vault, range(120))
    to_erase = [PARTIES[3]]

    def erase_another_party(_seconds):
        if to_erase:
            forget(vault, to_erase.pop())

    monkeypatch.setattr("ledgerd.records.vault.vault_files.time", SimpleNamespace(sleep=erase_another_party))
    expected = [key(number) for number in range(120) if number % 7 < 2]
    assert expected == [record.record_key for record in vault.calls_of(PARTIES[0])]
    assert compare(vault, MentionFinder(PARTIES[3])).found == []
