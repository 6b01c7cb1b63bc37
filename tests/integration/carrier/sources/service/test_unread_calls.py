"""Calls that a source has not delivered stop the closing, until they arrive or a person decides."""

import errno
import gzip
import json
import re
import shutil
from random import Random

import pytest

from ledgerd.carrier.duplicates.known_overlaps import Budget
from ledgerd.carrier.routed_calls.fingerprint import NUMBER_SLOT_BITS
from ledgerd.carrier.sources.gaps import thin_days
from ledgerd.carrier.sources.kept_files import kept_directory
from ledgerd.carrier.sources.service import importing
from tests.integration.carrier.sources.service.sources_kit import carrier, export, list_sources, undo
from tests.integration.legs.kit import DAY, MIDNIGHT_S, Call, amounts_of, make_calls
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
        assert "late.csv. Each file has since been removed" in removed["text"]
        assert (short_code["kind"], short_code["size"]["calls"]) == ("skipped_rows", 1)
        for question in (removed, short_code):
            alpha.command("sources", "confirm", question["id"])
        assert alpha.close_day() == amounts_of(CALLS[:10])


def make_day(days_back, switch=0):
    """Return three calls for each hour of a day."""
    dice, midnight_s = Random(2 * days_back + switch), MIDNIGHT_S - 86_400 * days_back
    return [
        Call(serial, midnight_s + 1_200 * at + dice.uniform(1, 999), dice.randint(20, 600), f"+442079{serial:06}")
        for at in range(72)
        for serial in [1_000 * days_back + 100 * switch + at]
    ]


def make_busy_hour(days_back):
    """Return 72 calls for each quarter of an hour from 10:00 to 11:00."""
    calls = (call for switch in range(4) for call in make_day(days_back, switch))
    start_s = MIDNIGHT_S - 86_400 * days_back + 36_000
    return [call._replace(setup_s=start_s + 12.5 * at) for at, call in enumerate(calls)]


def test_the_missing_file_of_one_of_two_switches_stops_the_closing(tmp_path):
    with carrier(tmp_path) as alpha:
        for switch, days_back in [(0, (3, 2, 1, 0)), (1, (3, 2, 1))]:
            alpha.deliver([call for back in days_back for call in make_day(back, switch)], "file")
        with pytest.raises(RefusedError, match=r"an estimated \d+ calls .* worth about"):
            alpha.close_day()
        assert "have arrived from switch 2 of exports like calls.csv," in alpha.command("sources", "list")
        alpha.deliver(make_day(0, 1), "file")
        assert alpha.close_day() == amounts_of(make_day(0) + make_day(0, 1))


@pytest.mark.parametrize("is_failover", [False, True])
def test_the_dead_feed_of_one_of_two_proxies_stops_the_closing_unless_the_other_took_over(tmp_path, is_failover):
    (inbox := tmp_path / "cdr").mkdir()
    with carrier(
        tmp_path, f'[watch.second]\ndirectory = "{inbox}"\npattern = "*.json"\nsource = "kamailio"\n'
    ) as alpha:
        calls, lost = make_day(3, 1) + make_day(2, 1) + make_day(1, 1) + make_day(0, 1)[:30], make_day(0, 1)[30:]
        (inbox / "cdrs.json").write_text("".join(json.dumps(call.cdr()) + "\n" for call in calls))
        alpha.deliver([call for back in (3, 2, 1, 0) for call in make_day(back)] + lost * is_failover, "live")
        until(lambda: not (inbox / "cdrs.json").exists())
        alpha.wait_until_idle()
        if not is_failover:
            with pytest.raises(RefusedError, match=r"an estimated \d+ calls .* worth about"):
                alpha.close_day()
            assert "have arrived from kamailio at the watch second," in alpha.command("sources", "list")
            alpha.deliver(lost, "file")
        assert alpha.close_day() == amounts_of(make_day(0) + make_day(0, 1))


def test_a_lost_quarter_of_an_hour_stops_the_closing_until_an_export_fills_it(tmp_path):
    days = list(map(make_busy_hour, range(3)))
    lost = days[0][72:144]
    with carrier(tmp_path) as alpha:
        alpha.deliver([*days[2], *days[1], *days[0][:72], *days[0][144:]], "live")
        with pytest.raises(RefusedError, match=r"an estimated \d+ calls .* worth about"):
            alpha.close_day()
        assert f"between {DAY} 10:15 and {DAY} 10:30 UTC" in alpha.command("sources", "list")
        alpha.deliver(lost, "file")
        assert alpha.close_day() == amounts_of(days[0])


@pytest.mark.parametrize("remedy", ["import", "confirm"])
def test_a_day_with_a_fraction_of_the_usual_calls_stops_the_closing(tmp_path, monkeypatch, remedy):
    # The test's days may be any.
    for name in ("is_weekend", "is_holiday"):
        monkeypatch.setattr(thin_days, name, lambda _day: False)
    days = [sorted(make_day(back) + make_day(back, 1), key=lambda call: call.setup_s) for back in range(4)]
    with carrier(tmp_path) as alpha:
        alpha.deliver([*days[3], *days[2], *days[1], *days[0][::6]], "live")
        with pytest.raises(RefusedError, match=r"an estimated 120 calls .* far fewer than usual, worth about"):
            alpha.close_day()
        (question,) = [each for each in list_sources(alpha)["questions"] if "only 24 answered calls" in each["text"]]
        if remedy == "import":
            alpha.deliver(days[0], "file")
        else:
            alpha.command("sources", "confirm", question["id"])
        assert alpha.close_day() == amounts_of(days[0] if remedy == "import" else days[0][::6])


@pytest.mark.parametrize(("calls", "is_noticed"), [(288, True), (30, False)])
def test_a_feed_that_stops_in_its_first_hours_is_pointed_out_unless_it_was_a_trial(tmp_path, calls, is_noticed):
    sent = make_busy_hour(0)[:calls]
    with carrier(tmp_path) as alpha:
        alpha.deliver(sent, "live")
        notices = list_sources(alpha)["questions"]
        assert [(each["stops_closing"], "only just started" in each["text"]) for each in notices] == [
            (False, True)
        ] * is_noticed
        assert alpha.close_day() == amounts_of(sent)
        for notice in notices:
            alpha.command("sources", "confirm", notice["id"])
        assert list_sources(alpha)["questions"] == []


def test_a_snapshot_of_the_disk_that_is_put_back_stops_the_closing(tmp_path):
    with carrier(tmp_path) as alpha:
        alpha.deliver([call for back in (3, 2, 1) for call in make_day(back)] + make_day(0)[:30], "live")
        alpha.stop()
        shutil.copytree(alpha.carrier.path, tmp_path / "snapshot", ignore=shutil.ignore_patterns("*.sock"))
        alpha.restart()
        alpha.deliver(make_day(0)[30:], "live")
        alpha.stop()
        shutil.rmtree(alpha.carrier.path)
        (tmp_path / "snapshot").rename(alpha.carrier.path)
        alpha.restart()
        alpha.deliver(make_day(-1), "live")
        with pytest.raises(RefusedError, match=r"an estimated \d+ calls .* worth about"):
            alpha.close_day()
        alpha.deliver(make_day(0), "file")
        assert alpha.close_day() == amounts_of(make_day(0))


def test_rows_that_were_skipped_stop_the_closing_until_the_earlier_import_is_undone(tmp_path):
    with carrier(tmp_path) as alpha:
        wrong = alpha.import_file(export(CALLS), choices={"timezone": "America/New_York"})["file_id"]
        alpha.wait_until_idle()
        alpha.deliver(CALLS, "file")
        assert [(each["kind"], each["size"]["calls"]) for each in list_sources(alpha)["questions"]] == [
            ("skipped_rows", 20)
        ]
        with pytest.raises(RefusedError, match="20 calls"):
            alpha.close_day()
        undo(alpha, wrong)
        alpha.deliver(CALLS, "file")
        assert alpha.close_day() == amounts_of(CALLS)


def test_a_row_that_a_file_has_twice_is_pointed_out_without_stopping_the_closing(tmp_path):
    with carrier(tmp_path) as alpha:
        alpha.deliver([*CALLS, CALLS[3]], "file")
        assert alpha.close_day() == amounts_of([*CALLS, CALLS[3]])
        (group,) = alpha.request("GET", "/v1/rejected-calls")["groups"]
        assert (group["cdrs"], group["stops_closing"], group["partners"]) == (1, False, ["beta", "gamma"])
        dismissal = {"action": "dismiss", "cause": group["cause"], "last_ms": group["last_ms"]}
        assert alpha.request("POST", "/v1/rejected-calls", dismissal) == {"groups": []}


def test_the_review_compares_the_numbers_in_the_vault(tmp_path, monkeypatch):
    monkeypatch.setattr(Budget, "earn", lambda budget, _count: setattr(budget, "rows", 0))
    edge_s = (int(1000 * (MIDNIGHT_S + 50_000)) >> NUMBER_SLOT_BITS << NUMBER_SLOT_BITS) / 1000
    call, live = Call(900, edge_s - 0.4, 77, "+442079460900"), make_day(0)
    copies = [each._replace(setup_s=each.setup_s + 437) for each in live[30:33]]
    with carrier(tmp_path) as alpha:
        alpha.post_cdrs([call.cdr(), call._replace(setup_s=edge_s + 0.4).cdr() | {"call_id": "twin@example.com"}])
        alpha.deliver(live, "live")
        alpha.deliver(make_day(0, 1) + copies, "file")
        with pytest.raises(RefusedError, match="3 calls"):
            alpha.close_day()
        groups = alpha.request("GET", "/v1/rejected-calls")["groups"]
        assert sorted((group["cdrs"], group["stops_closing"]) for group in groups) == [(1, False), (3, True)]
