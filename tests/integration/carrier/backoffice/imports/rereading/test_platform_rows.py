"""A CDR in a built-in format is billed once, even if it is read again with other options."""

import json
from datetime import timedelta

import pytest
from harness.warm_start import run_program

from tests.integration.service.history_kit import newcomer
from tests.integration.service.whole_way_kit import until
from tests.virtual.dates import first_noon

pytestmark = pytest.mark.slow

CALLER, LONDON, TOKYO = "+4930123456", "+442079460123", 'timezone = "Asia/Tokyo"'
TRUNKS = {"dstchannel": "PJSIP/out-*", "destDeviceName": "out", "Called-Station-Id": "+44*"}


@pytest.fixture
def alpha(tmp_path, monkeypatch):
    with newcomer(tmp_path, monkeypatch) as service:
        give_trunks(service, "beta")
        yield service


def give_trunks(alpha, supplier):
    alpha.add_supplier(supplier)
    for number, (field, value) in enumerate(TRUNKS.items()):
        alpha.declare(f"out{number}", supplier, fields={field: value})


def times(seconds):
    """Return the setup, answer and end of the call with a duration."""
    return [
        first_noon() - timedelta(days=9, minutes=seconds) + timedelta(seconds=after) for after in (0, 2, 2 + seconds)
    ]


def asterisk_fields(seconds):
    start, answer, end = (f"{time:%F %T}" for time in times(seconds))
    return {
        "accountcode": f"account-{seconds}", "src": CALLER, "dst": LONDON, "dcontext": "out", "clid": "",
        "channel": f"PJSIP/201-{seconds:08}", "dstchannel": f"PJSIP/out-{seconds:08}", "lastapp": "Dial",
        "lastdata": "", "start": start, "answer": answer, "end": end, "duration": seconds + 2, "billsec": seconds,
        "disposition": "ANSWERED", "amaflags": "DOCUMENTATION",
    }  # fmt: skip


def master_csv(*durations):
    return "".join(",".join(map(json.dumps, asterisk_fields(seconds).values())) + "\n" for seconds in durations)


def asterisk_json(*durations):
    return "".join(json.dumps(asterisk_fields(seconds)) + "\n" for seconds in durations)


def radius(*durations):
    def stop(seconds):
        setup, answer, end = (f"{time:%F %T}" for time in times(seconds))
        return {
            "Acct-Status-Type": "2", "Acct-Session-Id": str(seconds), "Calling-Station-Id": CALLER,
            "Called-Station-Id": LONDON, "h323-setup-time": setup, "h323-connect-time": answer,
            "h323-disconnect-time": end,
        }  # fmt: skip

    return "".join(json.dumps(stop(seconds)) + "\n" for seconds in durations)


def cucm(*durations):
    header = (
        "cdrRecordType,globalCallID_callManagerId,globalCallID_callId,origLegCallIdentifier,dateTimeOrigination,"
        "dateTimeConnect,dateTimeDisconnect,callingPartyNumber,finalCalledPartyNumber,destDeviceName\n"
    )
    rows = (
        (1, 1, seconds, seconds, *(int(time.timestamp()) for time in times(seconds)), CALLER, LONDON, "out")
        for seconds in durations
    )
    return header + "".join(",".join(map(str, row)) + "\n" for row in rows)


def configure(alpha, platform, option):
    alpha.stop()
    alpha.carrier.agent_config.write_text(f'region = "DE"\n[sources.{platform}]\n{option}\n')
    alpha.start()


def feed(alpha, platform, text):
    done = run_program("ledgerd.cli.ledgerctl", "feed", platform, "--home", alpha.carrier.path, stdin=text)
    assert done.returncode == 0, done.stderr


def expect_owed(alpha, euros, supplier="beta"):
    assert until(lambda: alpha.owed_to(supplier), lambda owed: owed >= euros) == euros


@pytest.mark.parametrize(
    ("platform", "write", "option"),
    [
        ("asterisk", master_csv, TOKYO),
        ("asterisk", master_csv, 'call_id_column = "accountcode"'),
        ("asterisk", master_csv, 'trunks = ["PJSIP/201-*"]'),
        ("asterisk-json", asterisk_json, TOKYO),
        ("radius", radius, TOKYO),
        ("cucm-cdr", cucm, 'cluster = "berlin"'),
    ],
)
def test_cdrs_that_are_sent_again_with_another_option_are_billed_once(alpha, platform, write, option):
    no_wait = "join_wait_s = 0\n" if platform == "cucm-cdr" else ""
    if no_wait:
        configure(alpha, platform, no_wait)
    feed(alpha, platform, write(100))
    expect_owed(alpha, 1)
    give_trunks(alpha, "gamma")
    configure(alpha, platform, no_wait + option)
    feed(alpha, platform, write(100, 200))
    expect_owed(alpha, 2, "gamma")
    expect_owed(alpha, 1)
    assert alpha.outcomes()["duplicates"] == (1, 100)


def test_the_import_page_and_a_platform_know_each_others_rows(alpha):
    def import_file(*durations, **request):
        report = alpha.run_job(alpha.upload(master_csv(*durations)), "import", **request)
        return report["platform"], report["reread"]

    assert import_file(100, choices={"timezone": "Europe/Berlin"}) == ("", 0)
    feed(alpha, "asterisk", master_csv(100, 200))
    expect_owed(alpha, 3)
    configure(alpha, "asterisk", TOKYO)
    assert import_file(100, 200, 400) == ("asterisk", 2)
    expect_owed(alpha, 7)
