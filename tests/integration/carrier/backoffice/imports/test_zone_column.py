"""The answer about a column of time zones holds for the later files of its source."""

import pytest

from ledger.util.time_units import HOUR_MS
from tests.integration.carrier.backoffice.imports.sources_kit import carrier, export
from tests.integration.legs.kit import make_calls


def with_zones(calls):
    header, *rows = export(calls).splitlines()
    return f"{header},Time Zone\n" + "".join(f"{row},+02:00\n" for row in rows)


@pytest.mark.parametrize("saved_profile", ["answers", "use"])
@pytest.mark.parametrize(("answer", "hours"), [("none", 0), ("Time Zone", 2)])
def test_a_later_file_is_read_as_the_first_was_answered(answer, hours, saved_profile, tmp_path):
    calls = make_calls(24)
    with carrier(tmp_path) as alpha:
        refused = alpha.import_file(with_zones(calls[:12]), choices={"timezone": "UTC"})
        assert (refused["is_imported"], len(refused["questions"])) == (False, 1)
        choices = {"timezone": "UTC", "ours_columns": {"timezone": answer}}
        assert alpha.import_file(with_zones(calls[:12]), choices=choices, saved_profile=saved_profile)["is_imported"]
        in_utc = alpha.import_file(export(calls[12:]), choices={"timezone": "UTC"}, is_preview=True)
        later = alpha.import_file(with_zones(calls[12:]), saved_profile=saved_profile)
        assert (later["is_imported"], later["first_ms"]) == (True, in_utc["first_ms"] - hours * HOUR_MS)
