"""The doctor, the list of sources, the metrics and the closing agree about the state of a source."""

import json
import re

import pytest

from ledgerd.agent.sources.followed_file import FileFollower
from ledgerd.agent.sources.source_states import list_former_sources
from tests.integration.carrier.backoffice.imports.sources_kit import carrier, list_sources, review
from tests.integration.legs.kit import amounts_of, make_calls
from tests.integration.service.whole_way_kit import RefusedError, until

CALLS = make_calls(20)


def lines(calls):
    return "".join(json.dumps(call.cdr()) + "\n" for call in calls)


def follow(tmp_path, calls):
    (share := tmp_path / "share").mkdir()
    (file := share / "cdrs.jsonl").write_text(lines(calls))
    return file, f'[watch.pbx]\nfollow = "{file}"\nsource = "kamailio"\nsettle_s = 0\n'


def wait_for_state(alpha, state):
    """Return the source's cause once the list has the state, which the metrics then have too."""
    until(lambda: list_sources(alpha)["watches"][0]["state"] == state)
    metrics = alpha.request("GET", "/metrics")
    assert re.findall(r'ledger_agent_watch_state\{.*state="(\w+)".*\} 1', metrics) == [state]
    return list_sources(alpha)["watches"][0]["cause"]


def test_a_source_stops_the_closing_while_it_fails_and_until_its_gap_is_closed(tmp_path):
    """A confirmation holds for one outage. A gap outlasts a restart and the removal of its source."""
    file, config = follow(tmp_path, CALLS[:5])
    with carrier(tmp_path, config) as alpha:
        wait_for_state(alpha, "current")
        for is_confirmed in (True, False):
            share = file.parent.rename(tmp_path / "unmounted")
            assert wait_for_state(alpha, "failing") == f"{file.parent}: no such directory"
            with pytest.raises(RefusedError, match="the source 'pbx', which cannot be read"):
                alpha.close_day()
            if is_confirmed:
                alpha.command("sources", "confirm", list_sources(alpha)["questions"][0]["id"])
                assert "pbx" not in str(review(alpha)["obstacles"])
            share.rename(file.parent)
            wait_for_state(alpha, "current")
        alpha.stop()
        file.write_text(lines(CALLS[10:]))
        alpha.restart()
        assert "the old file was gone" in wait_for_state(alpha, "gap")
        listed = alpha.command("sources", "list")
        assert re.search(r"pbx: .* before its end was read; noticed at \S+\n.* ledgerctl resent", listed)
        alpha.stop()
        alpha.carrier.agent_config.write_text(alpha.carrier.agent_config.read_text().replace(config, ""))
        alpha.restart()
        alpha.wait_until_idle()
        assert [each["accept"] for each in review(alpha)["obstacles"] if "'pbx' has lost" in each["text"]] == [
            "missing"
        ]
        alpha.deliver(CALLS[5:10], "live")
        alpha.command("resent")
        assert any("'pbx' is no longer configured" in notice for notice in review(alpha)["notices"])
        assert list_former_sources(alpha.carrier.spool / "watch", []) == ["pbx"]
        alpha.command("sources", "confirm", list_sources(alpha)["questions"][0]["id"])
        assert "pbx" not in str(review(alpha)["notices"])
        assert list_former_sources(alpha.carrier.spool / "watch", []) == []
        assert alpha.close_day() == amounts_of(CALLS)


def test_a_source_that_does_not_reach_its_end_stops_the_closing(tmp_path, monkeypatch):
    """Once it does, an absent file before the first call is no obstacle."""
    file, config = follow(tmp_path, [])
    file.unlink()

    async def hang(_):
        return False

    with monkeypatch.context() as patch, carrier(tmp_path, config) as alpha:
        alpha.deliver(CALLS, "live")
        alpha.stop()
        patch.setattr(FileFollower, "poll", hang)
        alpha.restart()
        wait_for_state(alpha, "behind")
        alpha.wait_until_idle()
        with pytest.raises(RefusedError, match="the source 'pbx', which is behind"):
            alpha.close_day()
        patch.undo()
        wait_for_state(alpha, "current")
        assert alpha.close_day() == amounts_of(CALLS)
