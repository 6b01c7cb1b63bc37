"""Skipped rows are counted, and what could change an amount is asked once for a source."""

import json
import re
from datetime import UTC, datetime

import pytest

from tests.integration.carrier.backoffice.imports.sources_kit import (
    HEADER,
    carrier,
    export,
    list_sources,
    undo,
)
from tests.integration.legs.kit import ADDRESSES, MIDNIGHT_S, amounts_of, make_calls
from tests.integration.service.whole_way_kit import RefusedError, until

CALLS = make_calls(20)
SHORT = CALLS[19]._replace(serial=99, called="118118", talk_s=300)
SINCE = f'since = "{datetime.fromtimestamp(MIDNIGHT_S, UTC):%F}"\n'
OLD = CALLS[0]._replace(serial=98, setup_s=MIDNIGHT_S - 7_200)
IN_UTC = {"timezone": "UTC"}


def watch_exports(folder, profile="", place="directory", options=""):
    """Return the watched directory, and the watch's configuration."""
    (inbox := folder / "cdr").mkdir()
    (folder / "profile.toml").write_text(f'timezone = "UTC"\n{profile}')
    table = f'{place} = "{inbox if place == "directory" else inbox / "calls.csv"}"\nprofile = "{folder}/profile.toml"\n'
    return inbox, f'[watch.switch]\nsource = "export"\nsettle_s = 0\n{table}{options}'


def put(path, text):
    path.with_name(".new").write_text(text)
    path.with_name(".new").replace(path)


def wait_for_rows(alpha, count):
    """Return the list of sources once they have some rows."""
    until(lambda: sum(source["rows"]["read"] for source in list_sources(alpha)["sources"]) >= count)
    alpha.wait_until_idle()
    return list_sources(alpha)


def fates(item):
    return {fate: rows for fate, rows in item["rows"].items() if rows}


def confirm(alpha):
    return alpha.command(*re.search(r"run: ledgerctl (.*)", alpha.command("sources", "list"))[1].split())


@pytest.mark.parametrize("place", ["directory", "follow"])
def test_a_watch_counts_every_row_of_an_export_and_asks_once_about_short_numbers(tmp_path, place):
    inbox, config = watch_exports(tmp_path, 'where = ["Orig IP!=192.0.2.9"]\n', place, SINCE)
    filtered = CALLS[1]._replace(serial=97).row().replace(ADDRESSES["beta"], "192.0.2.9")
    first = export([OLD, *CALLS[:10], SHORT]) + filtered + "Total,,,,4711,,\n"
    with carrier(tmp_path, config) as alpha:
        put(inbox / "calls.csv", first)
        listed = wait_for_rows(alpha, 14)
        assert [fates(each) for each in listed["sources"]] == [{"read": 14, "recorded": 10, "skipped": 4}]
        assert [(file["name"], file["rows"]["skipped"]) for file in listed["files"]] == [("calls.csv", 4)]
        (question,) = listed["questions"]
        assert (question["size"], question["source"]) == ({"calls": 1, "seconds": 300}, "exports from the watch switch")
        with pytest.raises(RefusedError, match=r"1 call .* skipped, worth about"):
            alpha.close_day()
        confirm(alpha)
        later = export([*CALLS[10:], SHORT._replace(serial=96)])
        put(inbox / "calls.csv", later if place == "directory" else first + later.removeprefix(HEADER))
        listed = wait_for_rows(alpha, 25)
        assert [fates(each) for each in listed["sources"]] == [{"read": 25, "recorded": 20, "skipped": 5}]
        assert (listed["questions"], alpha.close_day()) == ([], amounts_of(CALLS))


@pytest.mark.parametrize("place", ["directory", "follow"])
def test_a_platforms_calls_before_since_are_counted_without_a_question(tmp_path, place):
    (inbox := tmp_path / "cdr").mkdir()
    path = inbox if place == "directory" else inbox / "cdrs.json"
    with carrier(tmp_path, f'[watch.proxy]\nsource = "kamailio"\n{place} = "{path}"\n{SINCE}') as alpha:
        put(inbox / "cdrs.json", "".join(json.dumps(call.cdr()) + "\n" for call in [OLD, *CALLS]))
        (source,) = wait_for_rows(alpha, 21)["sources"]
        assert (source["name"], fates(source)) == ("kamailio", {"read": 21, "recorded": 20, "skipped": 1})
        assert alpha.close_day() == amounts_of(CALLS)


def test_an_import_asks_about_short_numbers_until_it_is_undone(tmp_path):
    with carrier(tmp_path) as alpha:
        for _ in range(2):
            report = alpha.import_file(export([*CALLS, SHORT, SHORT._replace(serial=96, talk_s=0)]), choices=IN_UTC)
        alpha.wait_until_idle()
        with pytest.raises(RefusedError, match=r"1 call .* skipped, worth about"):
            alpha.close_day()
        undo(alpha, report["file_id"])
        alpha.deliver(CALLS, "file")
        assert alpha.close_day() == amounts_of(CALLS)


def test_a_followed_export_continues_from_a_position_of_release_1_4(tmp_path):
    inbox, config = watch_exports(tmp_path, place="follow")
    with carrier(tmp_path, config) as alpha:
        put(inbox / "calls.csv", export(CALLS[:10]))
        wait_for_rows(alpha, 10)
        alpha.stop()
        (path,) = alpha.carrier.spool.rglob("switch.export.json")
        position = json.loads(path.read_text())
        position["summary"]["doubts"] = [
            {"subject": "failovers", "calls": 1, "seconds": 0, "from_ms": 1, "until_ms": 2}
        ]
        path.write_text(json.dumps(position))
        put(inbox / "calls.csv", export(CALLS))
        alpha.restart()
        listed = wait_for_rows(alpha, 20)
        assert [fates(each) for each in listed["sources"]] == [{"read": 20, "recorded": 20}]
        assert (listed["questions"], alpha.close_day()) == ([], amounts_of(CALLS))


def with_start_and_end(calls):
    def row(call):
        start, end = (f"{datetime.fromtimestamp(int(call.setup_s) + s, UTC):%F %T}" for s in (0, 5 + call.talk_s))
        return f"{start},{end},{call.called},{','.join(ADDRESSES.values())}\n"

    return "Start,End,Called Number,Orig IP,Term IP\n" + "".join(map(row, calls))


@pytest.mark.parametrize("way", ["import", "watch"])
def test_durations_that_include_ringing_stop_the_closing_once_for_a_source(tmp_path, way):
    inbox, config = watch_exports(tmp_path)

    def deliver(calls, total):
        if way == "import":
            alpha.import_file(with_start_and_end(calls), choices=IN_UTC)
        else:
            put(inbox / "calls.csv", with_start_and_end(calls))
        return wait_for_rows(alpha, total)

    with carrier(tmp_path, config) as alpha:
        assert "seem to include ringing" in deliver(CALLS[:10], 10)["questions"][0]["text"]
        with pytest.raises(RefusedError, match=r"may be wrong by 10 calls .* in doubt, worth about"):
            alpha.close_day()
        assert "Confirmed that the calls are correct" in confirm(alpha)
        assert deliver(CALLS[10:], 20)["questions"] == []
        assert alpha.close_day() == amounts_of([call._replace(talk_s=call.talk_s + 5) for call in CALLS])


@pytest.mark.parametrize("way", ["import", "watch", "preview", "choice"])
def test_durations_that_may_include_ringing_stop_the_closing_until_they_are_confirmed(tmp_path, way):
    inbox, config = watch_exports(tmp_path)
    rows = (call.row().split(",") for call in CALLS)
    text = "Start,Caller,Called,Duration (s),Orig IP,Term IP\n" + "".join(",".join(row[1:]) for row in rows)
    with carrier(tmp_path, config) as alpha:
        put((inbox if way == "watch" else tmp_path) / "calls.csv", text)
        if way == "import":
            output = alpha.command("sources", "import", tmp_path / "calls.csv", "--timezone", "UTC")
            assert "Durations in Duration (s) are taken for talk time" in output
        elif way == "preview":
            alpha.import_file(text, choices=IN_UTC, saved_profile="use")
        elif way == "choice":
            alpha.import_file(text, choices=IN_UTC | {"ringing": "billed"})
        wait_for_rows(alpha, 20)
        if way != "choice":
            until(lambda: "The durations in calls.csv were taken for talk time" in alpha.command("sources", "list"))
        if way in {"import", "watch"}:
            with pytest.raises(RefusedError, match=r"may be wrong by 20 calls \(3.3 minutes\)"):
                alpha.close_day()
            confirm(alpha)
        assert alpha.close_day() == amounts_of(CALLS)
        assert list_sources(alpha)["questions"] == []


@pytest.mark.parametrize(("count", "questions"), [(1, 1), (100, 0)])
def test_a_file_with_unanswered_calls_shows_the_talk_time_of_its_source_unless_it_is_small(tmp_path, count, questions):
    unanswered = [CALLS[0]._replace(setup_s=CALLS[0].setup_s + 70 * step, talk_s=0) for step in range(1, count + 1)]

    def table(calls):
        rows = (call.row().split(",") for call in calls)
        return "Start,Caller,Called,Duration (s),Orig IP,Term IP\n" + "".join(",".join(row[1:]) for row in rows)

    with carrier(tmp_path) as alpha:
        alpha.import_file(table(CALLS[:5]), choices=IN_UTC)
        alpha.import_file(table([*CALLS[5:10], *unanswered]), choices=IN_UTC)
        alpha.import_file(table(CALLS[10:]), choices=IN_UTC)
        assert len(wait_for_rows(alpha, 20 + count)["questions"]) == questions


def with_prices(calls, factor):
    rows = (f"{call.row().strip()},{amounts_of([call])['beta'] * factor:.4f}\n" for call in calls)
    return f"{HEADER.strip()},Customer price\n{''.join(rows)}"


@pytest.mark.parametrize("way", ["import", "watch"])
def test_charges_that_differ_from_the_switchs_stop_the_closing(tmp_path, way):
    inbox, config = watch_exports(tmp_path)

    def deliver(text, total):
        if way == "import":
            alpha.import_file(text, choices=IN_UTC)
        else:
            put(inbox / "calls.csv", text)
            until(lambda: not (inbox / "calls.csv").exists())
        return wait_for_rows(alpha, total)["questions"]

    with carrier(tmp_path, config) as alpha:
        alpha.wait_until_idle()
        assert deliver(with_prices(CALLS[:12], 1), 12) == []
        (question,) = deliver(with_prices(CALLS[12:], 2), 20)
        assert (question["kind"], "own charges" in question["text"]) == ("misread", True)
        ours = amounts_of(CALLS[12:])["beta"]
        assert f"beta: {2 * ours:.2f} EUR by the switch and {ours:.2f} EUR by your rates" in question["text"]
        assert question["worth"] == {"amount": f"{ours:.2f}", "currency": "EUR", "is_estimate": True}
        with pytest.raises(RefusedError, match=f"may be wrong by 8 calls .* difference, worth about {ours:.2f} EUR"):
            alpha.close_day()
        confirm(alpha)
        assert alpha.close_day() == amounts_of(CALLS)


@pytest.mark.parametrize("way", ["import", "watch"])
def test_charges_that_could_not_be_compared_are_noted_until_the_file_is_imported_again(tmp_path, way):
    inbox, config = watch_exports(tmp_path)
    text = with_prices(CALLS, 2).replace(ADDRESSES["beta"], "192.0.2.9")
    with carrier(tmp_path, config) as alpha:
        alpha.wait_until_idle()
        put((inbox if way == "watch" else tmp_path) / "calls.csv", text)
        if way == "import":
            assert "were not compared" in alpha.command(
                "sources", "import", tmp_path / "calls.csv", "--timezone", "UTC"
            )
        until(lambda: "own charges in calls.csv were not compared" in alpha.command("sources", "list"))
        trunk = {"partner": "beta", "direction": "incoming", "address": ["192.0.2.9"], "number_format": "international"}
        alpha.request("PUT", "/v1/declared-trunks/new", trunk)
        alpha.wait_until_idle()
        alpha.import_file(text, choices=IN_UTC)
        listed = wait_for_rows(alpha, 40)
        assert ([each["notes"] for each in listed["sources"]], listed["questions"][0]["kind"]) == ([[]], "misread")


def test_calls_in_doubt_stop_only_the_partners_of_their_source(tmp_path):
    rows = export([call._replace(talk_s=0) for call in CALLS[:5]]).splitlines()
    with carrier(tmp_path) as alpha:
        text = "".join(row.rsplit(",", 2)[0] + "\n" for row in rows)
        alpha.import_file(text, "gamma.csv", choices=IN_UTC, partner="gamma")
        alpha.deliver(CALLS[5:], "live")
        assert alpha.close_day("beta") == {"beta": amounts_of(CALLS[5:])["beta"]}
        with pytest.raises(RefusedError, match=r"may be wrong by 5 calls .* in doubt, worth about"):
            alpha.close_day("gamma")
        (question,) = list_sources(alpha)["questions"]
        assert "Many calls in gamma.csv have an answer time" in question["text"]


def test_an_import_does_not_rename_the_source_of_a_watch(tmp_path):
    inbox, config = watch_exports(tmp_path)
    with carrier(tmp_path, config) as alpha:
        put(inbox / "calls.csv", export(CALLS[10:]))
        until((inbox / "done" / "calls.csv").exists)
        wait_for_rows(alpha, 10)
        alpha.import_file(export(CALLS[:10]), "earlier.csv", choices=IN_UTC)
        assert [each["name"] for each in wait_for_rows(alpha, 20)["sources"]] == ["exports from the watch switch"]


def cgrates_table(calls, factor):
    def row(call, run, cost):
        setup, answer, *_ = call.row().split(",")
        names = f"{call.serial:040x},{run},call-{call.serial},*voice,+33199000001,{call.called}"
        return f"{names},{setup},{answer},{call.talk_s * 10**9},{cost},beta-1\n"

    runs = ((call, ("*raw", -1), ("*default", factor * amounts_of([call])["beta"]), ("buy", 9)) for call in calls)
    header = "cgrid,run_id,origin_id,tor,account,destination,setup_time,answer_time,usage,cost,ingress_trunk\n"
    return header + "".join(row(call, *run) for call, *own in runs for run in own)


@pytest.mark.parametrize("factor", [1, 2])
def test_the_default_charging_run_of_cgrates_is_compared(tmp_path, factor):
    with carrier(tmp_path) as alpha:
        trunk = {"partner": "beta", "direction": "incoming", "fields": {"ingress_trunk": "beta-1"}}
        alpha.request("PUT", "/v1/declared-trunks/named", trunk)
        alpha.wait_until_idle()
        report = alpha.import_file(cgrates_table(CALLS, factor), choices=IN_UTC)
        (account,) = report["comparison"]["accounts"]
        assert (report["platform"], account["total"]["calls"], account["differs"]) == ("cgrates", 20, factor != 1)


def test_a_preset_whose_charges_are_not_compared_says_so(tmp_path):
    (inbox := tmp_path / "cdr").mkdir()
    config = f'[sources.mapped.rater]\npreset = "cgrates"\n[watch.rater]\nsource = "rater"\ndirectory = "{inbox}"\n'
    with carrier(tmp_path, f"{config}settle_s = 0\n") as alpha:
        put(inbox / "cdrs.csv", cgrates_table(CALLS, 2))
        wait_for_rows(alpha, 20)
        assert "rater: The switch's own charges are compared only in imported files" in alpha.command("sources", "list")


def test_the_charges_in_a_presets_file_are_compared(tmp_path):
    def row(call):
        start, debit = datetime.fromtimestamp(int(call.setup_s), UTC), 2 * amounts_of([call])["beta"]
        numbers = f"{call.serial},7,+33199000001,{call.called}"
        return f"{numbers},{start:%F %T},{call.talk_s},NORMAL_CLEARING [16],{ADDRESSES['beta']},{debit:.6f}\n"

    header = "uniqueid,accountid,callerid,callednum,callstart,billseconds,disposition,callerip,debit\n"
    with carrier(tmp_path) as alpha:
        alpha.wait_until_idle()
        report = alpha.import_file(header + "".join(map(row, CALLS)), choices=IN_UTC)
        (account,) = report["comparison"]["accounts"]
        assert (report["platform"], account["partner"], account["total"]["differing"]) == ("astpp", "beta", 20)
        assert [question["kind"] for question in wait_for_rows(alpha, 20)["questions"]] == ["misread"]


def test_a_failed_file_that_is_deleted_before_it_was_listed_stops_the_closing(tmp_path):
    inbox, config = watch_exports(tmp_path, '[columns]\ntalk = "Billsec"\n')
    with carrier(tmp_path, config) as alpha:
        put(inbox / "late.csv", export(CALLS[10:]).replace("Billsec", "Seconds"))
        until((inbox / "failed" / "late.csv").exists)
        put(inbox / "calls.csv", export(CALLS[:10]))
        until((inbox / "done" / "calls.csv").exists)
        (inbox / "failed" / "late.csv").unlink()
        alpha.wait_until_idle()
        with pytest.raises(RefusedError, match=r"an estimated 10 calls .* worth about"):
            alpha.close_day()
        put(inbox / "late.csv", export(CALLS[10:]))
        wait_for_rows(alpha, 20)
        assert alpha.close_day() == amounts_of(CALLS)


def test_a_file_in_done_that_fails_after_a_restore_stops_the_closing(tmp_path):
    inbox, config = watch_exports(tmp_path)
    with carrier(tmp_path, config) as alpha:
        alpha.deliver(CALLS[:10], "live")
        alpha.stop()
        # A restored spool lacks the files that were moved after its backup.
        (inbox / "done" / "late.csv").write_bytes(b"%PDF-1.7\n" + export(CALLS[10:]).encode())
        alpha.restart()
        until((inbox / "failed" / "late.csv").exists)
        with pytest.raises(RefusedError, match="watched files that were not read"):
            alpha.close_day()
        assert "PDF" in (inbox / "failed" / "late.csv.reason").read_text()
        (inbox / "failed" / "late.csv").unlink()
        put(inbox / "late.csv", export(CALLS[10:]))
        wait_for_rows(alpha, 20)
        assert alpha.close_day() == amounts_of(CALLS)
