"""A directory gets its format number only after all its steps."""

import errno
import os
import shutil

import pytest

from ledger.errors import StoreDamaged, StoreFull, StoreLocked, StoreVersion
from ledgerd.base.runtime.spool_files import lock_spool
from ledgerd.carrier.backoffice.partners.partner_profiles import PartnerProfile
from ledgerd.carrier.billing.books.books_file import BooksFile
from ledgerd.carrier.installation.directory import Carrier
from ledgerd.carrier.installation.directory_format import FORMAT_FILE, FORMAT_VERSION, read_format, write_format
from ledgerd.carrier.upgrades.steps import convert_directory
from ledgerd.file_checks.verdict.profiles import DeckProfile, DeckQuestion, Profile
from ledgerd.rating.decks.deck_guesses import INCREMENT
from tests.kits.carrier_kit import make_carrier
from tests.ledgerd.carrier.billing.books.test_entries import RELEASED


@pytest.fixture
def carrier(tmp_path):
    return make_carrier(tmp_path, "alpha")


def test_a_later_format_is_refused(carrier):
    write_format(carrier.path, FORMAT_VERSION + 1)
    with pytest.raises(StoreVersion, match="a later release"):
        Carrier.open(carrier.path)


def test_a_damaged_number_is_repaired_by_deleting_it(carrier):
    (carrier.path / FORMAT_FILE).write_bytes(b"\xff")
    with pytest.raises(StoreDamaged, match="Delete the file"):
        Carrier.open(carrier.path)
    (carrier.path / FORMAT_FILE).unlink()
    convert_directory(Carrier.open(carrier.path))
    assert read_format(carrier.path) == FORMAT_VERSION


def test_a_failed_step_holds_back_only_the_number(carrier):
    (carrier.path / "books.json").write_text("{")
    for name in ("traffic.duckdb", "traffic.duckdb.wal", carrier.traffic.name):
        (carrier.path / name).touch()
    convert_directory(carrier)
    assert (read_format(carrier.path), list(carrier.path.glob("traffic*"))) == (0, [carrier.traffic])
    shutil.copy(RELEASED / "books.json", carrier.path)
    convert_directory(carrier)
    assert read_format(carrier.path) == FORMAT_VERSION
    assert BooksFile(carrier.path).read().periods


def test_the_directory_of_a_running_service_is_not_converted(carrier):
    shutil.copy(RELEASED / "books.json", carrier.path)
    carrier.spool.mkdir()
    lock = lock_spool(carrier.spool)
    try:
        with pytest.raises(StoreLocked):
            convert_directory(carrier)
    finally:
        os.close(lock)
    assert (read_format(carrier.path), carrier.books.exists()) == (0, False)


def test_a_full_disk_stops_only_a_start_that_must_convert_the_books(carrier, monkeypatch):
    def fail(_):
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(os, "fsync", fail)
    convert_directory(carrier)
    assert read_format(carrier.path) == 0
    shutil.copy(RELEASED / "books.json", carrier.path)
    with pytest.raises(StoreFull):
        convert_directory(carrier)


def test_only_questions_about_undeclared_terms_cease_to_stop_a_closing(carrier):
    fields = {"reading": "60/60", "confirm": {}, "alternatives": {}, "upload": "1", "stops_closing": True}
    questions = tuple(DeckQuestion(subject=subject, **fields) for subject in (INCREMENT, "unit"))
    profile = PartnerProfile(carrier, "beta")
    profile.update(lambda _: Profile(decks={"outgoing": DeckProfile(questions=questions)}))
    (carrier.profiles_path / "gamma.toml").write_text("[")
    convert_directory(carrier)
    assert [question.stops_closing for question in profile.read().decks["outgoing"].questions] == [False, True]
    assert read_format(carrier.path) == FORMAT_VERSION


def test_a_damaged_file_does_not_keep_the_number_of_an_earlier_format(carrier):
    """The service writes the present format in any case, which release 1.9 must then refuse."""
    write_format(carrier.path, 1)
    carrier.books.write_text("{")
    convert_directory(carrier)
    assert read_format(carrier.path) == FORMAT_VERSION > 1
