"""The agent's HTTP API: paths, tokens, content types and per-record results."""

import asyncio
import base64
import gzip
import json
from pathlib import Path
from typing import Any

import pytest
from structlog.testing import capture_logs

from ledger.errors import StoreError, StoreFull
from ledgerd.agent.http_api import parse_content_type
from ledgerd.agent.sources.spooler import TURN_RECORDS
from ledgerd.base.http.messages import Head
from ledgerd.cdr.platforms.base import DOCUMENT_BYTES_MAX
from ledgerd.cdr.platforms.registry import Adapters
from tests.kits.waiting import WAIT_S
from tests.ledgerd.agent.http_kit import BAD, CDR, Desk


async def test_cdr_is_accepted_once_it_is_on_disk() -> None:
    desk = Desk()
    for body, answer in (
        (CDR, {"status": 202, "outcome": "spooled"}),
        (b"[" + CDR + b"," + CDR + b"]", {"results": [{"status": 202, "outcome": "spooled"}] * 2}),
    ):
        reply, found = await desk.ask(body)
        assert (reply.status, found) == (202, answer)
    assert desk.writer.written == [(1, CDR)] * 3
    assert (desk.intake.counters.spooled, desk.intake.counters.refused) == (3, 0)


async def test_refusals_are_in_the_debug_log(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ledgerd.base.runtime.logs._debugging", True)
    with capture_logs() as events:
        await Desk().ask(CDR, authorization="Bearer wrong")
        await Desk().ask(b"[" + CDR + b"," + BAD + b"]")
    assert [(one["event"], one["code"], one.get("field")) for one in events] == [
        ("request refused", "unauthorized", "Authorization"),
        ("access denied", "unauthorized", "Authorization"),
        ("record refused", "field", "end_time"),
    ]


@pytest.mark.parametrize("content_type", ["application/gzip", "application/x-www-form-urlencoded"])
async def test_a_packed_file_is_unpacked(content_type: str, monkeypatch: pytest.MonkeyPatch) -> None:
    desk = Desk()
    reply, found = await desk.ask(gzip.compress(CDR + b"\n" + BAD), content_type=content_type)
    assert (reply.status, found["kept"], found["refused"][0]["line"]) == (422, 1, 2)
    assert (desk.writer.written, desk.dead) == ([(1, CDR)], [(1, BAD)])
    monkeypatch.setattr("ledgerd.cdr.files.document_reader.BODY_BYTES_MAX", 2 * len(CDR))
    packed = gzip.compress(b"\n".join([CDR] * 3))
    reply, found = await desk.ask(packed, content_type=content_type)
    assert (reply.status, found["expected"]) == (400, f"at most {2 * len(CDR)} bytes")
    assert (len(desk.writer.written), desk.dead[1:]) == (1, [(1, packed)]), "nothing of it, and all of it"


async def test_post_duration_is_measured_for_successes_and_failures(monkeypatch: pytest.MonkeyPatch) -> None:
    desk = Desk()
    clock_s = iter((1.0, 1.003, 2.0, 3.5, 4.0, 10.0))
    monkeypatch.setattr("ledgerd.agent.http_api.time.perf_counter", lambda: next(clock_s))
    for body, status in ((CDR, 202), (BAD, 400)):
        assert (await desk.ask(body))[0].status == status
    desk.writer.failure = StoreFull("full")
    assert (await desk.ask(CDR))[0].status == 507
    # What is refused by its head, and pages, are none.
    assert (await desk.ask(CDR, authorization="Bearer wrong"))[0].status == 401
    counts = dict(desk.app.answer_s.buckets())
    assert (counts["0.002"], counts["0.005"], counts["1.0"], counts["2.0"], counts["5.0"]) == (0, 1, 1, 2, 2)
    assert (counts["+Inf"], desk.app.answer_s.sum) == (3, pytest.approx(7.503))


@pytest.mark.parametrize("headers", [{"content_length": "67108864"}, {"transfer_encoding": "chunked"}])
async def test_request_without_a_token_may_have_no_body(headers: dict[str, str]) -> None:
    """It would take the memory that CDRs need."""
    reply, problem = await Desk().ask(b"", "/healthz", method="GET", **headers)
    assert (reply.status, problem["detail"]) == (413, "body: this endpoint does not accept a body (expected 0 bytes)")


async def test_unknown_parameter_is_reported_and_loses_no_record() -> None:
    """A proxy keeps what is answered 404, and gives up what is answered 400."""
    desk = Desk()
    assert (await desk.ask(CDR, "/v1/ingest/kamailio?uuid=a_6b8e"))[0].status == 202
    reply, problem = await desk.ask(CDR, "/v1/ingest/kamailio?uid=6b8e")
    assert (reply.status, problem["field"], problem["expected"]) == (404, "uid", "uuid")
    # Some probes add one to get past caches.
    desk.app.check_head(Head("GET", b"/healthz", {}, b"at=1796860800"))


async def test_post_larger_than_one_turn_is_spooled_in_full() -> None:
    desk = Desk()
    count = TURN_RECORDS * 2 + 1
    reply, found = await desk.ask(b"[" + b",".join([CDR] * count) + b"]")
    assert (reply.status, len(found["results"]), len(desk.writer.written)) == (202, count, count)
    assert desk.intake.counters.spooled == count


async def test_a_bad_one_of_several_is_a_dead_letter_and_the_others_are_kept() -> None:
    desk = Desk()
    reply, found = await desk.ask(b"[" + CDR + b"," + BAD + b"]")
    assert (reply.status, [result["status"] for result in found["results"]]) == (422, [202, 400])
    assert found["results"][1]["problem"]["field"] == "end_time"
    assert (desk.writer.written, desk.dead) == ([(1, CDR)], [(1, BAD)])


async def test_missing_parties_are_reported_with_the_likely_reason() -> None:
    desk = Desk()
    _, found = await desk.ask(CDR.replace(b'"from"', b'"form"'))
    (warning,) = found["warnings"]
    assert (found["outcome"], warning["entry"]) == ("spooled", 1)
    assert "no caller" in warning["detail"]
    assert "form may be a misspelling of it" in warning["detail"]
    _, found = await desk.ask(b"[" + CDR + b"," + CDR.replace(b'"to"', b'"site"') + b"]")
    assert found["warnings"] == [{"entry": 2, "detail": "no callee"}]
    assert len(found["results"]) == len(desk.writer.written) - 1 == 2


async def test_response_to_a_long_post_lists_only_the_refused_records() -> None:
    """Each by its place and its line; the others are on disk."""
    desk = Desk()
    rows = [CDR] * 2500
    rows[99] = rows[1999] = BAD
    reply, found = await desk.ask(b"\n".join(rows))
    assert (reply.status, found["kept"], found["refused_count"], len(desk.writer.written)) == (422, 2498, 2, 2498)
    assert [(one["entry"], one["line"], one["field"]) for one in found["refused"]] == [
        (100, 100, "end_time"),
        (2000, 2000, "end_time"),
    ]
    assert "results" not in found
    assert found["detail"].startswith("2 of 2,500 records were rejected")
    reply, found = await desk.ask(b"[" + b",".join([CDR] * 1001) + b"]")
    assert (reply.status, found) == (202, {"kept": 1001, "refused_count": 0, "refused": []})


async def test_response_lists_at_most_1000_refusals() -> None:
    desk = Desk()
    reply, found = await desk.ask(b"\n".join([BAD] * 1500))
    assert (reply.status, found["kept"], found["refused_count"], len(found["refused"])) == (422, 0, 1500, 1000)
    assert len(desk.dead) == 1500


async def test_long_post_is_partly_stored_and_gets_507_when_the_disk_fills() -> None:
    """It is to be sent again as a whole: what is there already counts once."""
    desk = Desk()
    append = desk.writer.append

    async def fill_up(documents: list[tuple[int, bytes]], readings: object) -> None:
        await append(documents, readings)
        desk.writer.failure = StoreFull("full")

    desk.writer.append = fill_up  # type: ignore[method-assign]
    reply, _ = await desk.ask(b"\n".join([CDR] * 2500))
    assert (reply.status, len(desk.writer.written)) == (507, 1000)


async def test_a_table_is_refused_row_by_row() -> None:
    desk = Desk({"mapped": {"calls": {"preset": "asterisk"}}})
    row = ",x,y,,,c-%d,,,,2026-11-24 10:00:0%s,,2026-11-24 10:01:00,60,0,BUSY,3"
    body = "\r\n".join(["", row % (1, "0"), "", row % (2, "x"), row % (3, "1")]).encode()
    reply, found = await desk.ask((row % (1, "0")).encode(), "/v1/ingest/calls", content_type="text/csv")
    assert (reply.status, found) == (202, {"results": [{"status": 202, "outcome": "spooled"}]})
    for content_type in (
        "text/csv",
        "application/vnd.ms-excel",
        "application/x-www-form-urlencoded",
        "text/csv;header",
    ):
        reply, found = await desk.ask(body, "/v1/ingest/calls", content_type=content_type)
        assert (reply.status, [result["status"] for result in found["results"]]) == (422, [202, 400, 202])
        (refused,) = found["refused"]
        assert (refused["entry"], refused["line"], refused["field"]) == (2, 4, "setup (start)")


@pytest.mark.parametrize("form", ["csv", "json"])
async def test_skipped_rows_are_counted_separately(tmp_path: Path, form: str) -> None:
    """Those that a rule of the mapping names, and totals; a post with nothing else is no fault."""
    (tmp_path / "m.toml").write_text(
        f'format = "{form}"\n[call]\ncall_id = "id"\nsetup = {{ column = "at", time = "epoch" }}\nduration = "s"\n'
        '[skip]\nkind = "voicemail"'
    )
    desk = Desk({"mapped": {"pbx": {"file": str(tmp_path / "m.toml")}}})
    rows = [{"id": "a", "at": 10, "s": 5, "kind": "call"}, {"id": "b", "at": 10, "s": 5, "kind": "Voicemail"}]
    for some, kept in ((rows, 1), (rows[1:], 0)):
        lines = ["id,at,s,kind", *(",".join(map(str, row.values())) for row in some)]
        body = "\n".join(lines if form == "csv" else map(json.dumps, some))
        reply, found = await desk.ask(body.encode(), "/v1/ingest/pbx", content_type="text/plain")
        assert (reply.status, found["kept"], found["left_out"], len(found["results"])) == (202, kept, 1, kept)
    assert len(desk.writer.written) == 1


@pytest.mark.parametrize(
    ("body", "words"),
    [
        (b"PK\x03\x04" + b"\0" * 90, "Save the sheet as CSV"),
        (b"", "at least one"),
        (b"\n \n", "at least one"),
    ],
)
async def test_empty_or_spreadsheet_body_is_rejected_with_an_explanation(body: bytes, words: str) -> None:
    reply, found = await Desk().ask(body, "/v1/ingest/asterisk", content_type="text/csv")
    assert (reply.status, words in found["detail"]) == (400, True)


@pytest.mark.parametrize(
    ("path", "body", "content_type"),
    [
        ("kamailio", b"[]", "application/json"),
        ("freeswitch", b" [ ]\n", "application/json"),
        (
            "asterisk",
            b"src,dst,channel,lastapp,start,answer,end,duration,billsec,disposition,uniqueid\r\n",
            "text/csv",
        ),
    ],
)
async def test_export_without_calls_is_accepted(path: str, body: bytes, content_type: str) -> None:
    """An export every night is empty on some."""
    desk = Desk()
    reply, found = await desk.ask(body, f"/v1/ingest/{path}", content_type=content_type)
    assert (reply.status, found["kept"], found["results"], desk.dead) == (202, 0, [], [])


async def test_long_unparsable_body_is_rejected_without_a_dead_letter(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ledgerd.agent.sources.spooler.DEAD_BODY_BYTES_MAX", 10)
    desk = Desk()
    assert (await desk.ask(b"no JSON at all"))[0].status == 400
    assert desk.dead == []


@pytest.mark.parametrize(
    ("body", "field_"),
    [
        (BAD, "end_time"),
        (b"[" + BAD + b"]", "end_time"),
        (b"no", "body"),
        (b'{"a":"%s"}' % (b"x" * DOCUMENT_BYTES_MAX), "cdr"),
    ],
)
async def test_single_bad_cdr_is_rejected_with_its_field_name(body: bytes, field_: str) -> None:
    desk = Desk()
    reply, found = await desk.ask(body)
    assert (reply.status, found["field"], reply.content_type) == (400, field_, b"application/problem+json")
    assert (len(desk.dead), desk.writer.written) == (1, [])


@pytest.mark.parametrize(
    ("failure", "status"), [(StoreFull("full"), 507), (StoreError("slow"), 503), (RuntimeError("bug"), 500)]
)
@pytest.mark.parametrize("body", [CDR, b"[" + CDR + b"," + BAD + b"]"])
async def test_cdr_refused_by_the_disk_stays_with_the_sender(failure: Exception, status: int, body: bytes) -> None:
    """Nothing of the post is kept, neither in the spool nor among the dead letters."""
    desk = Desk()
    desk.writer.failure = failure
    reply, found = await desk.ask(body)
    assert (reply.status, found["status"]) == (status, status)
    assert ((b"Retry-After", b"5") in reply.headers) == (status != 500)
    assert (desk.writer.written, desk.dead) == ([], [])


async def test_post_gets_503_when_the_write_queue_is_full() -> None:
    desk = Desk()
    desk.writer.is_full = True
    reply, _ = await desk.ask(CDR)
    assert (reply.status, desk.intake.counters.refused, desk.intake.counters.spooled) == (503, 1, 0)


async def test_a_dead_letter_does_not_take_the_reserve() -> None:
    desk = Desk()
    desk.has_room = False
    reply, _ = await desk.ask(BAD)
    assert (reply.status, desk.dead) == (507, [])


def basic(credentials: str) -> str:
    return base64.b64encode(credentials.encode()).decode()


@pytest.mark.parametrize(
    ("authorization", "status"),
    [
        ("", 401),
        ("Basic good", 401),
        ("Basic " + basic("freeswitch:good"), 202),
        ("basic " + basic(":good"), 202),
        ("Basic " + basic("good:"), 401),
        ("Basic " + basic("good"), 401),
        ("Basic " + basic("freeswitch:bad"), 401),
        ("Basic " + basic("freeswitch:reader"), 403),
        ("Basic " + basic("x" * 2000 + ":good"), 401),
        ("Bearer ", 401),
        ("Bearer bad", 401),
        ("Bearer " + "x" * 600, 401),
        ("Bearer reader", 403),
        ("bearer  good ", 202),
    ],
)
async def test_only_a_valid_token_with_the_right_role_is_accepted(authorization: str, status: int) -> None:
    """The second time is as the first, although it is remembered."""
    desk = Desk()
    for _ in range(2):
        reply, _ = await desk.ask(CDR, authorization=authorization)
        assert reply.status == status
        assert ((b"WWW-Authenticate", b'Bearer realm="ledger-agent"') in reply.headers) == (status == 401)


@pytest.mark.parametrize(
    ("changes", "status", "field_"),
    [
        ({"content_type": "image/png"}, 415, "Content-Type"),
        ({"content_type": "text/csv"}, 415, "Content-Type"),
        ({"content_type": "application/json; charset=koi8-r"}, 415, "Content-Type"),
        ({"content_encoding": "gzip"}, 415, "Content-Encoding"),
        ({"method": "PUT"}, 405, "method"),
        ({"path": "/v1/ingest/none"}, 404, "path"),
        ({"path": "/healthz"}, 405, "method"),
    ],
)
async def test_malformed_request_is_refused(changes: dict[str, str], status: int, field_: str) -> None:
    reply, found = await Desk().ask(CDR, **changes)
    assert (reply.status, found["field"]) == (status, field_)


async def test_a_fault_of_ours_is_an_id_and_no_traceback(capsys: pytest.CaptureFixture[str]) -> None:
    desk = Desk()
    reply, found = await desk.ask(b"", "/healthz", method="GET")
    assert (reply.status, found["title"]) == (500, "Internal Server Error")
    assert "Traceback" not in reply.body.decode()
    assert found["fault_id"] in capsys.readouterr().err


async def test_every_adapter_has_its_path_and_its_types() -> None:
    desk = Desk()
    for name, adapter in Adapters().by_name.items():
        for media_type in adapter.media_types:
            reply, _ = await desk.ask(b"%PDF-1.7", f"/v1/ingest/{name}", content_type=f"{media_type}; charset=UTF-8")
            assert reply.status == 400


@pytest.mark.parametrize(
    ("header", "found"),
    [
        (b"application/json", ("application/json", "utf-8")),
        (b'Application/JSON; charset="UTF-8"', ("application/json", "utf-8")),
        (b"text/xml;a=b; charset=latin-1", ("text/xml", "latin-1")),
        (b"", ("", "utf-8")),
    ],
)
def test_content_type_is_parsed_into_media_type_and_charset(header: bytes, found: tuple[str, str]) -> None:
    assert parse_content_type(header) == found


async def test_close_waits_for_posts_in_progress() -> None:
    desk = Desk()
    answers: list[Any] = []
    desk.intake.post(Adapters().by_name["kamailio"], BAD, answers.append)
    assert answers == []
    await asyncio.wait_for(desk.intake.close(), WAIT_S)
    assert len(answers) == 1
