"""On a plain node, a CDR with an uncertain duration waits for one answer, and is never recorded twice."""

import json
from datetime import UTC, datetime
from pathlib import Path

import pytest
from harness.earlier_releases import RELEASES
from typer.testing import CliRunner

from ledgerd.cli import ledgerctl
from ledgerd.doctor.examine import examine
from ledgerd.doctor.gather import gather
from tests.integration.node.recording_kit import ASYNC, END_S, KAMAILIO, RecordingNode, calls_of, cdr
from tests.kits.unpacking import install_release
from tests.kits.waiting import WAIT_S, wait_until

COMMAND = "ledgerctl sources answer kamailio talk"
FREESWITCH = json.loads(
    (Path(__file__).parents[2] / "ledgerd/fixtures/freeswitch/a-leg-plain-values.cdr.json").read_text()
)


def of_acc(number):
    return cdr(number, duration="59.750")


def timed_out(number):
    return cdr(number, bye_from="", setup_time=f"{END_S - 65}.000")


def silent_call():
    """Return FreeSWITCH's CDR of a call that its SIP profile ended after 300 s without audio."""
    times = {"start_uepoch": END_S - 400, "answer_uepoch": END_S - 395, "end_uepoch": END_S}
    variables = {name: f"{time_s}000000" for name, time_s in times.items()} | {"hangup_cause": "MEDIA_TIMEOUT"}
    return FREESWITCH | {"variables": FREESWITCH["variables"] | variables | {"billsec": "395"}}


def answer(spool, *words):
    result = CliRunner().invoke(ledgerctl.app, ["sources", "answer", *words, "--spool", str(spool)])
    assert result.exit_code == 0, result.output


def wait_for_letters(node, count):
    wait_until(node.log.read_text, lambda: node.get("/v1/status")["agent"]["dead_letters"] == count)
    node.wait_until_drained()


def test_durations_of_acc_wait_on_every_route_until_they_are_explained(tmp_path):
    with RecordingNode(tmp_path).start() as node:
        posts = [(of_acc(1), None), ([cdr(2), of_acc(3)], None), (of_acc(4), ASYNC), ([of_acc(5)], ASYNC)]
        for body, headers in posts:
            status, response = node.ask(KAMAILIO, body, headers=headers)
            assert (status, COMMAND in json.dumps(response)) == (202, True), response
        failed = of_acc(6) | {"sip_code": "486", "duration": "0", "start_time": f"{END_S}.250"}
        assert node.ask(KAMAILIO, [failed, of_acc(7) | {"setup_ts": str(END_S - 65)}])[0] == 201
        wait_for_letters(node, 4)
        assert len(node.final_records()) == 3

        def findings():
            return examine(gather([node.api], genesis=None, timeout_s=WAIT_S))

        wait_until(
            "the doctor asks", lambda: any("4 CDRs" in each.what and COMMAND in str(each) for each in findings())
        )
        answer(node.data / "spool", "kamailio", "talk")
        wait_for_letters(node, 0)
        assert [node.ask(KAMAILIO, of_acc(number))[0] for number in (1, 4, 8)] == [200, 200, 201]
        node.wait_until_drained()
        assert calls_of(node.final_records()) == {cdr(number)["call_id"]: 1 for number in range(1, 9)}


def test_the_legs_in_master_csv_wait_together_and_become_one_record(tmp_path):
    times = ",".join(f"{datetime.fromtimestamp(END_S - back_s, UTC):%F %T}" for back_s in (365, 360, 0))
    legs = [
        ("NORMAL_CLEARING", "b1,"),
        ("MEDIA_TIMEOUT", "a1,b1"),
        ("MEDIA_TIMEOUT", "b2,"),
        ("NORMAL_CLEARING", "a2,b2"),
    ]
    rows = (
        f"Desk,+442079460101,+12025550141,default,{times},365,360,{cause},{ids},,PCMA,PCMA\n" for cause, ids in legs
    )
    (master := tmp_path / "Master.csv").write_text("".join(rows))
    (config := tmp_path / "node.toml").write_text(
        '[sources.mapped.switch]\npreset = "freeswitch-csv"\ntimezone = "UTC"\n'
        f'[watch.switch]\nsource = "switch"\nfollow = "{master}"\n'
    )
    with RecordingNode(tmp_path, "--config", config).start() as node:
        wait_for_letters(node, 4)
        answer(node.data / "spool", "freeswitch", "full")
        wait_for_letters(node, 0)
        wait_until(node.log.read_text, lambda: len(node.final_records()) >= 2)
        node.wait_until_drained()
        assert calls_of(node.final_records()) == {"a1": 1, "a2": 1}


def test_a_revived_dialog_and_a_repeated_bye_leave_no_dead_letter(tmp_path):
    ended = timed_out(1) | {"bye_from": "f", "end_time": f"{END_S - 30}.000"}
    report = {"lost_at_restart": "bye", "proxy_started": str(END_S - 20), "end_time": str(END_S)}
    with RecordingNode(tmp_path).start() as node:
        assert node.ask(KAMAILIO, ended)[0] == 201
        again = [timed_out(1), timed_out(1) | {"final_time": str(END_S - 29)}, report | {"call_id": ended["call_id"]}]
        assert node.ask(KAMAILIO, [*again, report | {"call_id": "lost"}], headers=ASYNC)[0] == 202
        node.wait_until_drained()
        wait_for_letters(node, 1)
        assert calls_of(node.final_records()) == {ended["call_id"]: 1}


@pytest.mark.parametrize("is_answered", [False, True])
def test_cdrs_that_release_1_8_recorded_are_duplicates_although_they_are_now_read_differently(tmp_path, is_answered):
    release = install_release(RELEASES["1.8.0"], tmp_path / "program")
    with RecordingNode(tmp_path, "--agent-spool", tmp_path / "spool") as node:
        node.options += ["--agent-listen", node.agent_address]

        def post_all():
            for platform, body in (("kamailio", [of_acc(1), timed_out(2)]), ("freeswitch", silent_call())):
                assert node.ask(f"/v1/ingest/{platform}", body, url=f"http://{node.agent_address}")[0] == 202

        node.start(release=release)
        post_all()
        wait_until(node.log.read_text, lambda: len(node.final_records()) == 3)
        node.kill()
        if is_answered:
            for words in (("kamailio", "talk"), ("kamailio", "last-sign"), ("freeswitch", "last-sign")):
                answer(tmp_path / "spool", *words)
        node.start()
        post_all()
        node.wait_until_drained()
        wait_for_letters(node, 0)
        assert list(calls_of(node.final_records()).values()) == [1, 1, 1]
