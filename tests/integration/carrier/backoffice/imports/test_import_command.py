"""``ledgerctl sources import`` says how to answer its questions."""

import re
import shlex

from typer.testing import CliRunner

from ledgerd.carrier.installation.activity import read_activity
from ledgerd.cli import ledgerctl
from tests.integration.carrier.backoffice.imports.sources_kit import HEADER, carrier, export, list_sources
from tests.integration.legs.kit import amounts_of, make_calls
from tests.integration.service.whole_way_kit import until


def test_an_answer_can_be_copied_from_the_output(tmp_path):
    part = make_calls(1)[0]._replace(talk_s=1_800)
    (path := tmp_path / "calls.csv").write_text(f"Call-ID,{HEADER}" + 3 * f"long-call@example.com,{part.row()}")
    with carrier(tmp_path) as alpha:
        words = ["sources", "import", str(path), "--timezone", "UTC", "--home", str(alpha.carrier.path)]
        refused = CliRunner().invoke(ledgerctl.app, words)
        assert "the file was not imported" in str(refused.exception)
        assert refused.exception.hint == "Answer with --customer, --supplier or --choices, or use the Import page"
        (option,) = re.findall(r"have their own duration: (--choices .*)", refused.output)
        alpha.command("sources", "import", path, *shlex.split(option))
        until(lambda: alpha.request("GET", "/v1/chains")["calls"]["delivered"], bool)
        alpha.wait_until_idle()
        assert alpha.close_day() == amounts_of([part._replace(talk_s=5_400)])


def test_rows_that_the_filter_excludes_are_not_reported_as_failures(tmp_path):
    rows = (f"{'in' if call.serial % 2 else 'out'},{call.row()}" for call in make_calls(6))
    (path := tmp_path / "calls.csv").write_text(f"Kind,{HEADER}{''.join(rows)}")
    with carrier(tmp_path) as alpha:
        output = alpha.command("sources", "import", path, "--timezone", "UTC", "--choices", '{"where":["Kind=out"]}')
        assert ("Skipped 3 rows" in output, "Unreadable" in output) == (True, False)


def test_the_result_names_held_rows_and_a_repeated_file(tmp_path):
    (path := tmp_path / "calls.csv").write_text(export(make_calls(6)).replace("198.51.100.", "192.0.2."))
    with carrier(tmp_path) as alpha:
        first, again, shifted = (
            " ".join(alpha.command("sources", "import", path, "--timezone", zone).split())
            for zone in ("UTC", "UTC", "Asia/Tokyo")
        )
    assert re.search(r"Imported calls\.csv as \w+: 6 calls\. Held until .* set up: 6 rows", first)
    assert again.startswith("No new calls in calls.csv")
    assert shifted.startswith("No new calls in calls.csv")
    assert "read them with other settings: 6 rows" in shifted


def test_honest_files_get_no_warning_and_the_activity_names_them(tmp_path):
    """Calls on a new trunk are not reported as held, and other hours of a day are no overlap."""
    calls = make_calls(24)
    without_trunks = "".join(row.rsplit(",", 2)[0] + "\n" for row in export(calls[:12]).splitlines())
    (path := tmp_path / "early.csv").write_text(without_trunks)
    with carrier(tmp_path) as alpha:
        assert "Held" not in alpha.command("sources", "import", path, "--timezone", "UTC", "--customer", "beta")
        alpha.wait_until_idle()
        assert "Imported 12 CDRs from early.csv" in [each.text for each in read_activity(alpha.carrier)]
        previews = [
            alpha.import_file(export(some), choices={"timezone": "UTC"}, is_preview=True)
            for some in (calls[12:], calls[:12])
        ]
        assert [bool(report["already_received"]) for report in previews] == [False, True]
        alpha.import_file(export(calls[12:]), choices={"timezone": "UTC"})
        alpha.wait_until_idle()
        assert not any("no call in common" in each["text"] for each in list_sources(alpha)["questions"])
