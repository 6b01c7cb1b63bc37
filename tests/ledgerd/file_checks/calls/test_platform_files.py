"""A file that the agent reads with a preset or an adapter has the same calls in the file checks."""

import json
from zipfile import ZipFile

import pytest

from ledgerd.file_checks.calls.call_file_pricing import rate_calls
from ledgerd.file_checks.verdict.choices import Choices

NUMBERS = [f"+4416149600{n:02}" for n in range(12)]
AVAYA = "".join(
    f"2026/12/10 10:{n:02}:00,00:00:55,3,201,O,{number},{number},,0,10001{n:02},0,E201,Desk,T900{n % 2},Line 1,45,0\n"
    for n, number in enumerate(NUMBERS)
)
ASTPP = "uniqueid,accountid,callerid,callednum,callstart,billseconds,disposition\n" + "".join(
    f"a{n}{copy},7,+442079460100,{number},2026-12-10 10:{n:02}:00,100,NORMAL_CLEARING [16]\n"
    for n, number in enumerate(NUMBERS)
    for copy in ("", "DID_8")
)
KAMAILIO = "\n".join(
    json.dumps(
        {
            "call_id": f"c{n}",
            "from_tag": "a",
            "to": f"sip:{number}@example.com",
            "from": "sip:201@example.com",
            "sip_code": "200",
            "start_time": f"{1796896800 + 61 * n}",
            "end_time": f"{1796896899 + 61 * n}.250",
        }
    )
    for n, number in enumerate(NUMBERS)
)


def rated(folder, text, *, is_zipped=False, **choices):
    """Return the amount in cents, at one cent a second, and the number of unreadable rows."""
    (folder / "deck.csv").write_text("prefix,rate,increment\n44,0.60,1/1\n")
    (folder / "calls").write_text(text)
    if is_zipped:
        with ZipFile(folder / "calls", "w") as archive:
            archive.writestr("calls.csv", text)
    with rate_calls(folder / "calls", folder / "deck.csv", Choices(**choices)) as files:
        return files.totals().amounts["our amount"] // 100, files.reconciliations()[0].part("unreadable").rows


@pytest.mark.parametrize("text", [AVAYA, ASTPP, KAMAILIO], ids=["hold time", "second rows", "json"])
def test_twelve_calls_of_100_seconds_are_found(tmp_path, text):
    assert rated(tmp_path, text) == (1200, 0)


def test_a_preset_applies_within_an_archive(tmp_path):
    assert rated(tmp_path, AVAYA, is_zipped=True) == (1200, 0)


def test_the_platforms_own_fields_select_calls(tmp_path):
    assert rated(tmp_path, AVAYA, where=("Party2Device=T9001",)) == (600, 0)


def test_a_damaged_row_is_counted(tmp_path):
    assert rated(tmp_path, AVAYA.replace("10:05:00", "soon")) == (1100, 1)


def test_the_users_columns_override_the_preset(tmp_path):
    assert rated(tmp_path, AVAYA, ours_columns={"talk": "column 2"}) == (660, 0)
