"""Calls that a source has not delivered stop the closing, until they arrive or a person decides."""

import errno
import gzip
import re

import pytest

from ledgerd.agent.routing.sources.kept_files import kept_directory
from ledgerd.carrier_service.intake import importing
from tests.integration.carrier_service.intake.sources_kit import carrier, export, list_sources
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
        assert "does not read prices.xlsx," in listed
        alpha.command(*re.search(r"run: ledgerctl (.*)", listed)[1].split())
        assert alpha.close_day() == amounts_of(CALLS)
        (file,) = list_sources(alpha)["files"]
        assert "withdrew 20 records" in alpha.command("sources", "undo", file["id"], "--reason", "Wrong file")
