"""The accounting lines of an unmodified proxy are read from the system log, whatever else it holds."""

import io

import pytest

from ledgerd.cdr.files.document_reader import read_documents
from ledgerd.cli.agent.cdr_trial import ConvertedCall, convert_file
from ledgerd.cli.agent.check import choose_adapter, trial_settings
from ledgerd.setup.config.options import load_agent_config
from tests.ledgerd.agent.sources.follow_kit import FollowingAgent

OPTIONS = load_agent_config({}, {}, None)
TRIAL = trial_settings(OPTIONS)
START_S = TRIAL.now_ms // 1000 - 600
OF_ACC = "NOTICE: {1 1 INVITE YQ==@host} acc [acc.c:287]: acc_log_request(): "
PREFIXES = [
    f"Jan  5 12:00:00 sip1 /usr/sbin/kamailio[812]: {OF_ACC}",
    f"2027-01-05T12:00:00.123456+01:00 sip1 kamailio[812]: {OF_ACC}",
    f" 3(812) {OF_ACC}",
    "Jan 15 12:00:00 sip1 /usr/sbin/opensips[812]: ",
    "Jan  5 12:00:00 [812] ",
]
OTHER = "Jan  5 11:59:00 sip1 systemd[1]: Started kamailio.service.\n"


def line(prefix, event, call, method, code, times):
    parties = f"src_user=+44207946010{call};src_domain=a.test;dst_ouser=+1202555014{call};dst_domain=b.test"
    dialog = f"from_tag=a{call};to_tag=b{call};call_id=call-{call}"
    return f"{prefix}ACC: {event}: {times};method={method};{dialog};code={code};reason=As is;{parties}\n"


def log_of(prefix):
    whole = f"created={START_S - 4};call_start_time={START_S};duration=13;ms_duration=12500;setuptime=4"
    return "".join([
        OTHER,
        line(prefix, "call missed", 1, "INVITE", 407, f"timestamp={START_S}"),
        line(prefix, "transaction answered", 1, "INVITE", 200, f"timestamp={START_S}"),
        line(prefix, "request acknowledged", 1, "ACK", 200, f"timestamp={START_S}"),
        line(prefix, "call missed", 2, "INVITE", 486, f"timestamp={START_S + 9}"),
        line(f"{prefix}User-Agent is ", "call ended", 4, "INVITE", 200, whole),
        line(prefix, "call ended", 3, "INVITE", 200, whole),
        line(prefix, "transaction answered", 1, "BYE", 200, f"timestamp={START_S + 40}"),
    ]).encode()  # fmt: skip


@pytest.mark.parametrize("ending", [b"\n", b"\r\n"])
@pytest.mark.parametrize("prefix", PREFIXES)
def test_a_log_is_recognised_and_its_calls_are_read(prefix, ending):
    text = log_of(prefix).replace(b"\n", ending)
    name, adapter = choose_adapter("", OPTIONS, text)
    calls = [call for call in convert_file(adapter, io.BytesIO(text).read, TRIAL) if isinstance(call, ConvertedCall)]
    read = {
        (
            call.private["caller"],
            call.private["callee"],
            record.sip_code,
            record.answer_ms and record.end_ms - record.answer_ms,
        )
        for call in calls
        for record in [call.record]
    }
    assert name == "kamailio-acc"
    assert read == {
        ("+442079460101", "+12025550141", 200, 40_000),
        ("+442079460102", "+12025550142", 486, 0),
        ("+442079460103", "+12025550143", 200, 12_500),
    }


def test_lines_of_other_programs_are_not_posted():
    _, adapter = choose_adapter("", OPTIONS, OTHER.encode())
    (chunk,) = read_documents(adapter, io.BytesIO(log_of(PREFIXES[0])).read)
    (posted,) = read_documents(adapter, io.BytesIO(chunk.body).read)
    assert b"systemd" not in chunk.body
    assert [one.document for one in posted.found] == [one.document for one in chunk.found] != []


async def test_a_followed_log_may_begin_with_anything(tmp_path):
    (log := tmp_path / "syslog").write_text("-- Boot 1f2e --\n")
    agent = FollowingAgent("kamailio-acc", tmp_path, log)
    await agent.run()
    with log.open("a") as file:
        file.write(OTHER + line(PREFIXES[0], "call missed", 2, "INVITE", 486, f"timestamp={START_S}"))
    await agent.run()
    assert agent.call_ids == ["call-2"]
