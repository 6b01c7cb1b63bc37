"""An export is billed once, however it is read, and its trunks are proposed from its own columns."""

import pytest

from tests.integration.service.history_kit import day, export, newcomer
from tests.integration.service.whole_way_kit import until, until_equal

pytestmark = pytest.mark.slow


@pytest.fixture
def alpha(tmp_path, monkeypatch):
    with newcomer(tmp_path, monkeypatch) as service:
        service.add_supplier("beta")
        yield service


def test_rows_that_are_read_differently_are_billed_once(alpha):
    def reread(seconds_by_age, zone, country="GB", **more):
        upload = alpha.upload(export(seconds_by_age, trunk="out", called="02079460123"))
        report = alpha.run_job(upload, "import", choices={"timezone": zone, "country": country}, **more)
        assert (report["refusal"], report["questions"]) == ("", [])
        alpha.request("DELETE", upload)
        return report["reread"]

    assert reread({9: 100}, "UTC") == 0
    assert reread({9: 100, 8: 200}, "UTC", country="DE", is_preview=True) == 1
    assert reread({9: 100, 8: 200}, "Asia/Tokyo") == 1
    alpha.declare("out", "beta")
    assert reread({9: 100, 8: 200, 7: 400}, "UTC") == 1
    until_equal(lambda: alpha.owed_to("beta"), 7)
    assert reread({9: 100}, "Asia/Tokyo", includes_reread=True) == 1
    until_equal(lambda: alpha.owed_to("beta"), 8)


def test_each_side_is_proposed_with_its_own_tech_prefix(alpha):
    numbers = [f"{start}{end}" for start in ("442079461", "33612345", "491711234") for end in range(100, 900, 71)]
    rows = (f"{day(3)} 12:00:07,7701{number},99{number},60,192.0.2.1,192.0.2.2\n" for number in numbers)
    upload = alpha.upload(f"Start time,DNIS In,DNIS Out,Billsec,Orig IP,Term IP\n{''.join(rows)}")
    # In the carrier's country, Germany, some of these numbers are valid with their prefix.
    (question,) = alpha.run_job(upload, "import", choices={"timezone": "UTC"})["questions"]
    answers = {answer["label"]: answer["choices"] for answer in question["answers"]}
    assert alpha.run_job(upload, "import", choices=answers["7701 is a tech prefix"])["is_imported"]
    trunks = [each["trunk"] for each in until(lambda: alpha.request("GET", "/v1/trunk-proposals")["proposals"])]
    assert {(trunk["direction"], *trunk["address"], trunk["tech_prefix"]) for trunk in trunks} == {
        ("incoming", "192.0.2.1", "7701"),
        ("outgoing", "192.0.2.2", "99"),
    }
