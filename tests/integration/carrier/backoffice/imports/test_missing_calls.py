"""A file that is missing from a sequence stops the closing until it arrives or a person decides."""

import pytest

from tests.integration.carrier.backoffice.imports.sources_kit import HEADER, carrier, export, list_sources
from tests.integration.carrier.backoffice.imports.test_calls_in_doubt import IN_UTC, put, wait_for_rows, watch_exports
from tests.integration.legs.kit import amounts_of, make_calls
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
