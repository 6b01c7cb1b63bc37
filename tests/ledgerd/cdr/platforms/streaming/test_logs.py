"""Sessions in the logs of delivery servers: read from every usual form, joined, and refused with the cause."""

import json
from pathlib import Path
from random import Random
from urllib.parse import quote

import pytest
from hypothesis import given
from msgspec.structs import replace

from ledger.cdr import Leg
from ledger.commitment import PRIVATE_TEXT_MAX
from ledger.errors import ConfigError, EncodingError, FieldError
from ledger.streaming_session import AudioCodec, LiveOrOnDemand, Shown, Stalls, VideoCodec
from ledgerd.cdr.platforms.streaming import logs as streaming_logs
from ledgerd.cdr.platforms.streaming.access_log import SegmentRequest, cmcd_in_query, parse_cmcd, parse_request
from ledgerd.cdr.platforms.streaming.logs import merge_sessions
from tests.ledgerd.cdr.documents import split_documents
from tests.ledgerd.cdr.platforms.fuzzing import damaged, outcomes

LOG = (Path(__file__).parents[3] / "fixtures" / "streaming" / "access.log").read_bytes()
SESSION = "6e2fb550-c457-11e9-bb97-0800200c9a66"
LADDER = {"3200": "1280x720 25", "1200": "960x540 25 h264"}
ADAPTER = streaming_logs.make_cmcd({"ladder": LADDER})
AT_MS = 1_795_514_400_000
"""2026-11-24, 10:00 UTC."""


def sessions(body: bytes, adapter: streaming_logs.StreamingLogAdapter = ADAPTER) -> list:
    return [adapter.parse(document) for document in split_documents(adapter, body)[0]]


def line(keys: str, at: str = "24/Nov/2026:10:00:00 +0000", octets: object = 1000) -> str:
    return f'203.0.113.7 - - [{at}] "GET /a.m4s?CMCD={quote(keys, safe="")} HTTP/1.1" 200 {octets} "-" "Mozilla/5.0"'


def test_session_is_reconstructed_from_an_access_log():
    """A viewer of a minute: the picture came after a second, and stood still for 3.5 s when the network was slow."""
    (call,) = sessions(LOG)
    assert (call.call_id, call.callee, call.source_address, call.leg) == (
        SESSION,
        "film-77",
        "203.0.113.7",
        Leg.TERMINATING,
    )
    assert (call.setup_ms, call.answer_ms - AT_MS, call.callee_octets) == (AT_MS, 1_000, 15_965_120)
    figures = call.stream.figures
    assert figures.video == [
        Shown(VideoCodec.H264, 1_200, 960, 540, 25_000, 36_000),
        Shown(VideoCodec.H264, 3_200, 1_280, 720, 25_000, 24_000),
    ]
    assert (figures.played_ms, figures.switches, figures.content) == (60_000, 1, LiveOrOnDemand.ON_DEMAND)
    assert (figures.audio_codec, figures.audio_kbps) == (AudioCodec.AAC_LC, 128)
    # Players round their buffer to tenths of a second.
    assert figures.stalls.count == 1
    assert abs(figures.stalls.total_ms - 3_500) <= 100


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (line('br=3200,sid="a"'), SegmentRequest(AT_MS, 1000, "203.0.113.7", 'br=3200,sid="a"')),
        (line("bs", "24/Nov/2026:11:00:00.250 +0100", "-"), SegmentRequest(AT_MS + 250, 0, "203.0.113.7", "bs")),
        (line("bs") + " 1795514400.512", SegmentRequest(AT_MS + 512, 1000, "203.0.113.7", "bs")),
        (
            r'cdn 2001:db8::7 - - [24/Nov/2026:10:00:00 +0000] "GET /a" 206 7 "br=3200,ot=v" "-" "sid=\x22a\x22" "bs"',
            SegmentRequest(AT_MS, 7, "2001:db8::7", 'br=3200,ot=v,sid="a",bs'),
        ),
        (
            "2026-11-24\t10:00:00\tLHR3\t7\t192.0.2.1\tGET\td1.example.net\t/a\t200\t-\tMozilla\tCMCD=br%253D1\t-\tHit",
            SegmentRequest(AT_MS, 7, "192.0.2.1", "br=1"),
        ),
        (
            '{"time_iso8601":"2026-11-24T10:00:00Z","remote_addr":"192.0.2.1","uri":"/a?CMCD=br%3D1","bytes_sent":7}',
            SegmentRequest(AT_MS, 7, "192.0.2.1", "br=1"),
        ),
        (
            '{"timestamp":1795514400000,"clientIP":"192.0.2.1","cmcd_session":"sid=\\"a\\"","bytes":"7"}',
            SegmentRequest(AT_MS, 7, "192.0.2.1", 'sid="a"'),
        ),
        (
            '{"ts":1795514400.5,"request":{"client_ip":"192.0.2.1","headers":{"Cmcd-Object":["br=1"]}},"size":7}',
            SegmentRequest(AT_MS + 500, 7, "192.0.2.1", "br=1"),
        ),
        (
            '{"httpRequest":{"requestUrl":"/a?CMCD=br%3D1","remoteIp":"192.0.2.1","status":502},"timestamp":1795514400000}',
            SegmentRequest(AT_MS, 0, "192.0.2.1", "br=1", is_delivered=False),
        ),
        (
            line("bs").replace("203.0.113.7", "203.0.113.7, 10.0.0.1").replace("GET", "OPTIONS"),
            SegmentRequest(AT_MS, 1000, "203.0.113.7", "bs", is_delivered=False),
        ),
        (
            (
                '{"date":"2026-11-24","time":"10:00:00","sc-bytes":"7","c-ip":"192.0.2.1","cs-method":"GET","sc-status":"404",'
                '"cs(Referer)":"https://a.example/?CMCD=br%253D2","cs-uri-query":"CMCD=br%253D1"}'
            ),
            SegmentRequest(AT_MS, 7, "192.0.2.1", "br=1", is_delivered=False),
        ),
        (
            (
                '{"time":"2026-11-24T10:00:00Z","properties":{"requestUri":"https://a.example/a?CMCD=br%3D1",'
                '"httpMethod":"GET","httpStatusCode":"206","responseBytes":"7","clientIp":"192.0.2.1"}}'
            ),
            SegmentRequest(AT_MS, 7, "192.0.2.1", "br=1"),
        ),
        (
            '{"cmcd":"//1.0@V/br=1,sid=%22a%22","reqTimeSec":"1795514400.000","cliIP":"192.0.2.1","totalBytes":"7"}',
            SegmentRequest(AT_MS, 7, "192.0.2.1", 'br=1,sid="a"'),
        ),
        (
            (
                '{"ts":1795514400,"request":{"client_ip":"192.0.2.1","headers":{"Cmcd-Object":["br=1","d=4000"]}},"size":7,'
                '"resp_headers":{"Date":["Tue, 24 Nov 2026 09:59:59 GMT"]}}'
            ),
            SegmentRequest(AT_MS, 7, "192.0.2.1", "br=1,d=4000"),
        ),
        (
            '{"time":"2026-11-24T10:00:09Z","log":"{\\"time\\":\\"2026-11-24T10:00:00Z\\",\\"uri\\":\\"/a?CMCD=bs\\"}"}',
            SegmentRequest(AT_MS, 0, "", "bs"),
        ),
        (
            json.dumps({"time": "2026-11-24T10:00:09Z", "log": line('sid="a"')}),
            SegmentRequest(AT_MS, 1000, "203.0.113.7", 'sid="a"'),
        ),
        (
            line('cid="film",sid="first"') + ' "br=1" "sid=\\x22second\\x22"',
            SegmentRequest(AT_MS, 1000, "203.0.113.7", 'cid="film",sid="first",br=1,sid="second"'),
        ),
        (line("")[:-1], None),
        ('192.0.2.1 - - [24/Nov/2026:10:00:00 +0000] "GET /a HTTP/1.1" 200 7 "https://a.example/?b=c" "x=1"', None),
    ],
)
def test_common_access_log_formats_are_parsed(text, expected):
    assert parse_request(text) == expected


def test_keys_of_both_versions():
    assert parse_cmcd('bl=(21300;v 9000;a),br=(3200),bs,com.example-x="a,\\"b",ot=v,sid="6e,2f"') == {
        "bl": "21300",
        "br": "3200",
        "bs": "true",
        "com.example-x": 'a,"b',
        "ot": "v",
        "sid": "6e,2f",
    }


def test_log_read_in_chunks_gives_the_same_session(monkeypatch):
    """However the reader gets a log, and in whatever order its stretches are joined."""
    (whole,) = sessions(LOG)
    monkeypatch.setattr(streaming_logs, "GATHERED_BYTES", 3_000)
    reader, stretches, text, number = ADAPTER.text_reader(), [], LOG, 1
    while text:
        part = reader.read_part(text[:1_000], number, is_end=len(text) <= 1_000)
        stretches += [ADAPTER.parse(found.document) for found in part.found]
        text, number = text[part.size :], number + part.lines
    assert len(stretches) > 2
    joined = merge_sessions(stretches)
    assert joined == merge_sessions(stretches[::-1])
    assert joined.stream.figures == whole.stream.figures
    names = ("call_id", "callee", "source_address", "setup_ms", "answer_ms", "end_ms", "callee_octets", "notes")
    assert [getattr(joined, name) for name in names] == [getattr(whole, name) for name in names]


def viewing(random: Random, pieces: int = 90) -> list[str]:
    """Return the log of a session with stalls, changes of version, sound with requests of its own, and a pause."""
    at_ms, lines = AT_MS, []
    for piece in range(pieces):
        at_ms += random.choice([300, 1_900, 4_000, 9_000, 60_000 if piece == 40 else 4_000])
        kbps, buffered_ms = random.choice([1_200, 3_200, 3_200]), random.choice([0, 1_100, 12_000])
        for kind, rate in (("v", kbps), ("a", 128)):
            keys = f'bl={buffered_ms},br={rate},{random.choice(["", "bs,", "bs,bsd=700,"])}d=4000,ot={kind},sid="a"'
            more = "" if piece == pieces - 1 else ',nor="next.m4s"'
            lines.append(f"{line(keys + more)} {at_ms // 1000}.{at_ms % 1000:03}")
            at_ms += 7
    return lines


def alike(call):
    """Return a session without what tells how many logs it came in."""
    return replace(call, raw="")


@pytest.mark.parametrize("seed", range(8))
def test_session_split_across_logs_matches_the_single_log_session(seed):
    """Rotated in the midst of it, from several servers, out of order, and one of them read twice."""
    random = Random(seed)
    lines = viewing(random)
    (whole,) = sessions("\n".join(lines).encode())
    assert whole.stream.figures.stalls.count > 20
    assert whole.stream.figures.switches > 20
    (shuffled,) = sessions("\n".join(random.sample(lines, len(lines))).encode())
    assert alike(shuffled) == alike(whole)
    at = random.randrange(1, len(lines))
    rotated = [lines[:at], lines[at:]]
    servers = [[], [], []]
    for each in lines:
        random.choice(servers).append(each)
    for logs in (rotated, servers, [lines[::2], lines[1::2]]):
        stretches = [sessions("\n".join(log).encode())[0] for log in logs]
        joined = merge_sessions([*stretches, stretches[0]])
        assert alike(joined) == alike(whole)
        assert joined == merge_sessions(stretches[::-1])
        # It can be handed in again by what the vault has of it.
        assert ADAPTER.parse(joined.raw.encode()) == joined


def test_a_long_session_becomes_several_documents_that_fit():
    lines = viewing(Random(9), pieces=1_300)
    found = sessions("\n".join(lines).encode())
    assert len(found) == 3
    assert max(len(each.raw) for each in found) < PRIVATE_TEXT_MAX
    assert merge_sessions(found).stream.figures.played_ms == 1_300 * 4_000


def test_partial_session_stored_by_an_earlier_release_is_merged():
    """They did not keep the pieces, but what they had found out of them."""
    old = b'{"cmcd":"a","first_ms":%d,"last_ms":%d,"shown_ms":%d,"video":{"3200":8000},"changes":1,"stalls":2}'
    before = ADAPTER.parse(old % (AT_MS - 9_000, AT_MS - 1_000, AT_MS - 8_000))
    figures = merge_sessions([*sessions(line('br=3200,d=4000,ot=v,sid="a"').encode()), before]).stream.figures
    assert (figures.switches, figures.stalls.count, figures.played_ms) == (1, 2, 12_000)


def test_player_without_sid_is_reported_once():
    text = "\n".join([line("br=3200,ot=v")] * 3 + [line('sid="a"')]).encode()
    part = ADAPTER.text_reader().read_part(text, 1, is_end=True)
    assert [(found.line, found.fault and found.fault.what) for found in part.found] == [
        (1, streaming_logs.NO_SESSION),
        (4, None),
    ]
    assert [left.line for left in part.left_out] == [2, 3]


@pytest.mark.parametrize(
    ("text", "what"),
    [
        (line('sid="a"')[:90], "the line is truncated or has an unknown format"),
        (line('sid="a"', "yesterday"), "invalid time"),
        (line('sid="a"', "31/Feb/2026:10:00:00 +0000"), "invalid date"),
        ('{"time":"2026-11-24T10:00:00Z","uri":"/a?CMCD=sid%3Da"', "invalid JSON"),
        ('{"uri":"/a?CMCD=sid%3Da"}', "missing"),
        ('{"time":"10:00:00","uri":"/a?CMCD=sid%3Da"}', "invalid time"),
    ],
)
def test_lines_that_cannot_be_read_name_the_cause(text, what):
    (found,) = ADAPTER.text_reader().read_part(text.encode(), 1, is_end=True).found
    assert what in found.fault.what


@pytest.mark.parametrize("name", ["undefined", "0000-0000-0000", "-"])
def test_placeholder_session_ids_are_rejected(name):
    (document,) = split_documents(ADAPTER, line(f'sid="{name}"').encode())[0]
    with pytest.raises(FieldError, match="invalid session ID"):
        ADAPTER.parse(document)


def test_out_of_range_numbers_are_ignored():
    keys = 'bl=99999999999999999999,br=-5,bs,d=1e9,ot=v,sid="a"'
    (call,) = sessions(f"{line(keys)}\n{line(keys, octets='9' * 30)}".encode())
    assert (call.answer_ms, call.stream.figures.played_ms, call.callee_octets) == (0, 0, 1000)


def test_a_log_in_letters_of_windows():
    text = line('sid="a"').replace("Mozilla", "M\u00fcller").encode("cp1252")
    assert [call.call_id for call in sessions(text)] == ["a"]


def test_bitrate_is_matched_to_a_ladder_rung_only_if_close():
    near, far = (
        sessions(line(f'br={kbps},d=4000,ot=v,sid="a"').encode())[0].stream.figures.video[0] for kbps in (3_000, 2_000)
    )
    assert (near.height_px, near.kbps, far.height_px, far.codec) == (720, 3_000, 0, VideoCodec.UNKNOWN)


@pytest.mark.parametrize("answer", ["404", "503", "499"])
def test_failed_segment_request_does_not_count_as_played(answer):
    """The player asks for it again."""
    got = line('br=3200,d=4000,ot=v,sid="a"')
    tried = [got.replace('" 200 ', f'" {answer} '), got.replace("GET", "OPTIONS"), got]
    assert sessions("\n".join(tried).encode())[0].stream.figures.played_ms == 4_000


def test_buffered_video_does_not_count_when_the_viewer_leaves():
    """Ten pieces of 4 s came within 9 s; as players say which is next, the film went on."""
    lines = [
        line(f'bl={3000 * second},br=3200,d=4000,nor="b.m4s",ot=v,sid="a"', f"24/Nov/2026:10:00:0{second} +0000")
        for second in range(10)
    ]
    left, stayed = (
        sessions("\n".join(some).encode())[0] for some in (lines, [*lines[:9], lines[9].replace("nor", "x-n")])
    )
    assert (left.end_ms - left.answer_ms, stayed.end_ms - stayed.answer_ms) == (9_000, 40_000)


def test_audio_bitrate_equal_to_the_video_bitrate_is_ignored():
    """As hls.js says it."""
    body = "\n".join(line(f'br=418,d=2000,ot={kind},sid="a"') for kind in "va").encode()
    assert sessions(body)[0].stream.figures.audio_kbps == 0


def test_stall_duration_is_taken_from_the_bsd_key():
    keys = 'd=4000,ot=v,sid="a"'
    (call,) = sessions(f"{line(keys)}\n{line(f'bs,bsd=2500,{keys}')}".encode())
    assert call.stream.figures.stalls == Stalls(1, 2_500, 2_500)


@pytest.mark.parametrize(
    ("options", "where"),
    [
        ({"ladder": []}, "ladder"),
        ({"ladder": {"3200": "720p"}}, "ladder.3200"),
        ({"ladder": {"3200": "1280x720 25 theora"}}, "ladder.3200"),
        ({"ladder": {"fast": "1280x720"}}, "ladder.fast"),
        ({"audio": "vinyl"}, "audio"),
        ({"rungs": {}}, "rungs"),
    ],
)
def test_invalid_options_are_rejected(options, where):
    with pytest.raises(ConfigError) as caught:
        streaming_logs.make_cmcd(options)
    assert caught.value.where == f"sources.cmcd.{where}"


def test_log_without_sessions_is_rejected():
    with pytest.raises(EncodingError, match="found 0"):
        split_documents(ADAPTER, b'192.0.2.1 - - [24/Nov/2026:10:00:00 +0000] "GET /a HTTP/1.1" 200 7\n')


@given(damaged([b"".join(LOG.splitlines(keepends=True)[:4]), *split_documents(ADAPTER, LOG)[0]]))
def test_damaged_logs_end_in_sessions_or_errors(log):
    assert outcomes(ADAPTER, log)


def test_later_cmcd_parameter_overrides_keys_of_an_earlier_one() -> None:
    found = parse_cmcd(cmcd_in_query("/seg.m4s?CMCD=ot%3Dm%2Csid%3D%22a%22&CMCD=ot%3Dv%2Cbr%3D3200"))
    assert found == {"ot": "v", "sid": "a", "br": "3200"}


@pytest.mark.parametrize("rounds", range(1, 6))
def test_cmcd_is_read_however_often_it_was_encoded(rounds: int) -> None:
    """The player, the server and whoever collects logs may each encode a URL; what is quoted keeps its own."""
    keys = 'br=3200,nor="b%2Cc.m4s",sid="a"'
    encoded = keys
    for _ in range(rounds):
        encoded = quote(encoded, safe="")
    found = parse_cmcd(cmcd_in_query(f"/a.m4s?CMCD={encoded}"))
    assert found == {"br": "3200", "nor": "b%2Cc.m4s", "sid": "a"}


def test_viewers_of_a_cached_playlist_get_separate_sessions() -> None:
    """Its links have the CMCD of whoever asked for it first; each player adds its own, in the URL or in a header."""
    first = quote('ot=m,sid="first"', safe="")
    lines = [
        line(f'br=3200,d=4000,ot=v,sid="{viewer}"').replace("?", f"?CMCD={first}&") for viewer in ("first", "second")
    ]
    lines.append(line('ot=m,sid="first"') + r' "br=3200,d=4000,ot=v" "sid=\x22third\x22"')
    assert [call.call_id for call in sessions("\n".join(lines).encode())] == ["first", "second", "third"]


def test_cloudfront_millisecond_timestamp_is_used():
    line = '{"timestamp(ms)":"1795514400400","cs-uri-query":"CMCD=br%253D1","date":"2026-11-24","time":"10:00:00"}'
    assert parse_request(line).at_ms == 1795514400400
