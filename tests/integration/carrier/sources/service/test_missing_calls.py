"""A file that is missing from a sequence, and a silence of any length, stop the closing until a person decides."""

import pytest

from ledger.util.time_units import HOUR_MS
from ledgerd.carrier.sources.file_log import FileLog
from ledgerd.carrier.sources.gaps import short_gaps
from ledgerd.carrier.sources.gaps.empty_hours import FOREVER
from tests.integration.carrier.sources.service.sources_kit import HEADER, carrier, export, list_sources
from tests.integration.carrier.sources.service.test_calls_in_doubt import IN_UTC, put, wait_for_rows, watch_exports
from tests.integration.carrier.sources.service.test_unread_calls import make_busy_hour, make_day
from tests.integration.legs.kit import DAY, MIDNIGHT_S, amounts_of, make_calls
from tests.integration.service.whole_way_kit import RefusedError, until

CALLS = make_calls(24)


@pytest.mark.parametrize(("way", "remedy"), [("import", "send"), ("watch", "confirm")])
def test_a_missing_numbered_file_stops_the_closing(tmp_path, way, remedy):
    inbox, config = watch_exports(tmp_path)

    def deliver(number):
        text, name = export(CALLS[4 * number : 4 * number + 4]), f"cdr_{number + 1:04}.csv"
        if way == "import":
            alpha.import_file(text, name, choices=IN_UTC)
        else:
            put(inbox / name, text)

    with carrier(tmp_path, config) as alpha:
        for number in (0, 1, 2, 4, 5):
            deliver(number)
        (question,) = wait_for_rows(alpha, 20)["questions"]
        assert "lacks 1 file. The first gap is between cdr_0003.csv and cdr_0005.csv" in question["text"]
        with pytest.raises(RefusedError, match=r"estimated 4 calls .* files that are missing .* worth about"):
            alpha.close_day()
        if remedy == "send":
            deliver(3)
            wait_for_rows(alpha, 24)
        else:
            alpha.command("sources", "confirm", question["id"])
        assert alpha.close_day() == amounts_of(CALLS if remedy == "send" else CALLS[:12] + CALLS[16:])


def test_a_watched_file_without_calls_is_not_missing(tmp_path):
    inbox, config = watch_exports(tmp_path)
    with carrier(tmp_path, config) as alpha:
        for number, first in [(1, 0), (2, 4), (3, 8), (5, 12), (6, 16)]:
            put(inbox / f"cdr_{number:04}.csv", export(CALLS[first : first + 4]))
        assert len(wait_for_rows(alpha, 20)["questions"]) == 1
        put(inbox / "cdr_0004.csv", HEADER)
        until(lambda: not list_sources(alpha)["questions"])
        assert alpha.close_day() == amounts_of(CALLS[:20])


def test_a_silence_without_a_whole_hour_is_asked_about_once(tmp_path, monkeypatch):
    # The test's days may be any.
    for name in ("is_weekend", "is_holiday"):
        monkeypatch.setattr(short_gaps, name, lambda _day: False)
    days = [[call for switch in range(4) for call in make_day(back, switch)[24:48]] for back in range(6)]
    days = [
        [call._replace(setup_s=MIDNIGHT_S - 86_400 * back + 28_800 + 225 * at) for at, call in enumerate(calls)]
        for back, calls in enumerate(days)
    ]
    kept = days[0][:33] + days[0][63:]
    with carrier(tmp_path) as alpha:
        alpha.deliver([call for calls in days[:0:-1] for call in calls] + kept, "live")
        with pytest.raises(RefusedError, match=r"an estimated \d+ calls .* worth about"):
            alpha.close_day()
        (question,) = (each for each in list_sources(alpha)["questions"] if not each["can_retire"])
        assert f"between {DAY} 10:05 and {DAY} 11:55 UTC" in question["text"]
        alpha.command("sources", "confirm", question["id"])
        assert alpha.close_day() == amounts_of(kept)


@pytest.mark.parametrize("is_retired", [False, True])
def test_a_decision_about_a_stopped_feed_confirms_no_future_hours(tmp_path, monkeypatch, is_retired):
    stored = []
    monkeypatch.setattr(FileLog, "accept_quiet_hours", lambda _log, _source, *spans: stored.extend(spans))
    with carrier(tmp_path) as alpha:
        alpha.deliver(make_busy_hour(0), "live")
        (notice,) = list_sources(alpha)["questions"]
        alpha.command("sources", "confirm", notice["id"], *["--retired"] * is_retired)
        (later,) = list_sources(alpha)["questions"]
    seen, *retired = stored
    assert seen.start * HOUR_MS == notice["from_ms"]
    assert notice["until_ms"] <= seen.stop * HOUR_MS <= later["until_ms"]
    assert retired == [range(seen.stop, FOREVER)] * is_retired
