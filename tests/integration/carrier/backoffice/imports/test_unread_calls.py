"""Calls that a source has not delivered stop the closing, until they arrive or a person decides."""

import errno
import gzip
import re

import pytest

from ledgerd.carrier.backoffice.imports import importing
from ledgerd.carrier.mediation.sources.kept_files import kept_directory
from tests.integration.carrier.backoffice.imports.sources_kit import (
    carrier,
    export,
    list_sources,
    read_notice,
    review,
    undo,
)
from tests.integration.legs.kit import amounts_of, make_calls
from tests.integration.service.whole_way_kit import RefusedError, until

CALLS = make_calls(20)


def test_an_import_waits_for_a_full_disk_and_continues_after_a_restart(tmp_path, monkeypatch):
    async def store_half(service, batch, file, store=importing._store):
        await store(service, type(batch)(batch.kind, batch.documents[:10]), file)
        raise OSError(errno.ENOSPC, "No space left on device")

    with carrier(tmp_path) as alpha:
        with monkeypatch.context() as patch:
            patch.setattr(importing, "_store", store_half)
            alpha.request("POST", f"{alpha.upload(export(CALLS))}/import", {"choices": {"timezone": "UTC"}})
            until(lambda: [file["state"] for file in list_sources(alpha)["files"] if file["problem"]])
            with pytest.raises(RefusedError, match="import that has not finished"):
                alpha.close_day()
            alpha.stop()
        (kept,) = kept_directory(alpha.carrier.spool).iterdir()
        assert CALLS[0].called[1:].encode() not in kept.read_bytes()
        alpha.restart()
        until(lambda: [file["state"] for file in list_sources(alpha)["files"]] == ["finished"])
        alpha.wait_until_idle()
        assert (alpha.close_day(), kept.exists()) == (amounts_of(CALLS), False)


def test_a_file_that_a_watch_leaves_stops_the_closing_until_it_is_imported_or_dismissed(tmp_path):
    (inbox := tmp_path / "cdr").mkdir()
    (inbox / "late.csv.gz").write_bytes(gzip.compress(export(CALLS[10:]).encode()))
    (inbox / "prices.xlsx").write_text("not a call file")
    with carrier(tmp_path, f'[watch.switch]\ndirectory = "{inbox}"\npattern = "*.csv"\nsource = "kamailio"\n') as alpha:
        alpha.deliver(CALLS[:10], "live")
        with pytest.raises(RefusedError, match=r"an estimated \d+ calls .* worth about"):
            alpha.close_day()
        alpha.command("sources", "import", inbox / "late.csv.gz", "--timezone", "UTC")
        alpha.wait_until_idle()
        listed = alpha.command("sources", "list")
        assert "prices.xlsx in the watched folder 'switch' may contain calls" in listed
        assert set(list_sources(alpha)["files"][0]["rows"]) <= set(listed.splitlines()[0].split())
        alpha.command(*re.search(r"run: ledgerctl (.*)", listed)[1].split())
        assert alpha.close_day() == amounts_of(CALLS)
        (file,) = list_sources(alpha)["files"]
        assert "withdrew 20 records" in alpha.command("sources", "undo", file["id"], "--reason", "Wrong file")


def test_a_file_that_is_deleted_from_failed_still_stops_the_closing(tmp_path):
    (failed := tmp_path / "cdr" / "failed").mkdir(parents=True)
    (failed / "late.csv").write_text(export(CALLS[10:]))
    with carrier(tmp_path, f'[watch.switch]\ndirectory = "{failed.parent}"\nsource = "kamailio"\n') as alpha:
        rows = export(CALLS[:10]) + CALLS[10]._replace(called="118118").row()
        alpha.import_file(rows, choices={"timezone": "UTC"})
        alpha.wait_until_idle()
        listed = list_sources(alpha)
        assert [listed["files"][0]["rows"][fate] for fate in ("read", "recorded", "skipped")] == [11, 10, 1]
        assert "delete the one in failed/" in listed["questions"][0]["text"]
        (failed / "late.csv").unlink()
        with pytest.raises(RefusedError, match=r"an estimated 10 calls .* worth about"):
            alpha.close_day()
        removed, short_code = list_sources(alpha)["questions"]
        assert "late.csv in a watched folder could not be read. Each file has since been removed" in removed["text"]
        assert (short_code["kind"], short_code["size"]["calls"]) == ("skipped_rows", 1)
        for question in (removed, short_code):
            alpha.command("sources", "confirm", question["id"])
        assert alpha.close_day() == amounts_of(CALLS[:10])


def test_a_file_that_is_imported_again_in_another_zone_is_a_notice(tmp_path):
    with carrier(tmp_path) as alpha:
        alpha.deliver(CALLS, "file")
        alpha.import_file(export(CALLS), choices={"timezone": "America/New_York"})
        alpha.wait_until_idle()
        (question,) = list_sources(alpha)["questions"]
        assert (question["kind"], question["size"]["calls"], question["stops_closing"]) == ("skipped_rows", 20, False)
        assert "an earlier import read the same rows differently" in read_notice(alpha)
        assert alpha.close_day() == amounts_of(CALLS)


def test_rows_that_were_skipped_are_recorded_once_the_earlier_import_is_undone(tmp_path):
    with carrier(tmp_path) as alpha:
        wrong = alpha.import_file(export(CALLS), choices={"timezone": "Asia/Tokyo"})["file_id"]
        alpha.wait_until_idle()
        alpha.deliver(CALLS, "file")
        # The wrong zone has also moved all calls out of the period's last day.
        skipped, last_day = sorted(review(alpha)["notices"])
        assert skipped.startswith("20 answered calls")
        assert "last day has none" in last_day
        undo(alpha, wrong)
        alpha.deliver(CALLS, "file")
        assert list_sources(alpha)["questions"] == []
        assert alpha.close_day() == amounts_of(CALLS)
