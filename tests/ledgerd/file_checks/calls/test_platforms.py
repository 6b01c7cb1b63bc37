"""Exports from many platforms are read without options, or with a stated doubt."""

import zipfile
from collections.abc import Callable, Sequence
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import NamedTuple

import pytest
import xlsxwriter

from ledger.errors import ConfigError
from ledgerd.file_checks.calls.comparison import Comparison
from ledgerd.file_checks.calls.notes import describe_files
from ledgerd.file_checks.verdict.choices import Choices


class Call(NamedTuple):
    begun: datetime
    rang_s: int
    talk_s: int
    """0: not answered."""
    caller: str
    called: str

    @property
    def answered(self) -> datetime | None:
        return self.begun + timedelta(seconds=self.rang_s) if self.talk_s else None

    @property
    def ended(self) -> datetime:
        return self.begun + timedelta(seconds=self.rang_s + self.talk_s)


DAY = datetime.fromisoformat("2026-12-10 08:01:10")
TALKS = (65, 130, 47, 600, 0, 31, 305, 3725, 12, 59)
CALLS = [
    Call(DAY + timedelta(minutes=37 * at), 4 + at % 5, talk, f"44207946019{at}", f"1212555010{at}")
    for at, talk in enumerate(TALKS)
]
ANSWERED = [call for call in CALLS if call.talk_s]


def table(names: str, cells: Callable[[Call], Sequence[object]], calls: Sequence[Call] = CALLS) -> str:
    rows = (",".join("" if cell is None else str(cell) for cell in cells(call)) for call in calls)
    return "\n".join([names, *rows, ""])


def rounded(seconds: int, step: int) -> int:
    return -(-seconds // step) * step


def epoch(moment: datetime | None) -> int:
    return int(moment.replace(tzinfo=UTC).timestamp()) if moment else 0


def go(seconds: int) -> str:
    minutes, rest = divmod(seconds, 60)
    return f"{minutes}m{rest}s" if minutes else f"{rest}s"


def clock(seconds: int) -> str:
    return f"{seconds // 60}:{seconds % 60:02}"


PLAIN = table("start,answer,end,called,caller", lambda c: (c.begun, c.answered, c.ended, c.called, c.caller))
PLAIN_ANSWERED = table(
    "start,answer,end,called,caller", lambda c: (c.begun, c.answered, c.ended, c.called, c.caller), ANSWERED
)

FORMS: dict[str, str] = {
    "Twilio": table(
        "sid,from,to,status,start_time,end_time,duration,price,direction",
        lambda c: (
            "CA1",
            f"+{c.caller}",
            f"+{c.called}",
            "completed" if c.talk_s else "no-answer",
            f'"{c.begun:%a, %d %b %Y %H:%M:%S} +0000"',
            f'"{c.ended:%a, %d %b %Y %H:%M:%S} +0000"',
            c.talk_s or None,
            -0.01,
            "outbound-dial",
        ),
    ),
    "Telnyx": table(
        "started_at,answered_at,finished_at,cli,cld,call_sec,billed_sec,rate,completed",
        lambda c: (c.begun, c.answered, c.ended, c.caller, c.called, c.talk_s, rounded(c.talk_s, 60), 0.005, "true"),
    ),
    "CGRateS, table": table(
        "id,account,destination,setup_time,answer_time,usage,cost,created_at",
        lambda c: (1, "carrier", c.called, c.begun, c.answered, c.talk_s * 10**9, 0.01, c.ended),
    ),
    "CGRateS, export": table(
        "CGRID,Account,Destination,SetupTime,AnswerTime,Usage,Cost",
        lambda c: (1, 1001, c.called, c.begun, c.answered or "0001-01-01T00:00:00Z", go(c.talk_s), 0.01),
    ),
    "A2Billing": table(
        "starttime,stoptime,sessiontime,calledstation,sessionbill,src,real_sessiontime,dnid,destination",
        lambda c: (c.answered or c.begun, c.ended, c.talk_s, c.called, 0.01, c.caller, c.talk_s, c.called, "1212"),
    ),
    "VOS3000": table(
        "callere164,calleee164,calleeaccesse164,starttime,stoptime,calleepdd,holdtime,feetime,fee",
        lambda c: (
            c.caller,
            c.called,
            f"7700{c.called}",
            epoch(c.answered or c.begun) * 1000,
            epoch(c.ended) * 1000,
            90,
            c.talk_s,
            rounded(c.talk_s, 60),
            0.01,
        ),
    ),
    "Aircall, with ends in another time zone": table(
        "datetime (utc),direction,from,to,answered,duration (total),duration (in call),call end time,waiting time",
        lambda c: (
            c.begun,
            "outbound",
            c.caller,
            c.called,
            "Yes" if c.talk_s else "No",
            c.rang_s + c.talk_s,
            c.talk_s or None,
            c.ended - timedelta(hours=5),
            c.rang_s,
        ),
    ),
    "Kamailio, with a 9 that was dialled in front": table(
        "src_username,dst_ousername,dst_username,call_start_time,duration,created",
        lambda c: (c.caller, f"9{c.called}", c.called, c.answered or c.begun, c.talk_s, c.ended),
    ),
    "MagnusBilling, with blanks behind commas and two sums": table(
        "N, Starting-Date-Time, Caller-iD, Dialed-Number, Accounted-Seconds, Real-Seconds",
        lambda c: (
            1,
            f" {c.answered or c.begun}",
            f' "{c.caller}"',
            f' "{c.called}"',
            f' "{rounded(c.talk_s, 6)}"',
            f' "{c.talk_s}"',
        ),
    )
    + '"SUM 10", ">= 2026-12-01", "UNIQ 10", "UNIQ 10", "01:22:54", "01:22:54"\n"", " < 2027-01-01", "", "", "", ""\n',
    "times without seconds": table(
        "Start Time,Answer Time,End Time,Called,Duration",
        lambda c: (
            f"{c.begun:%m/%d/%y %H:%M}",
            f"{c.answered:%m/%d/%y %H:%M}" if c.answered else "",
            f"{c.ended:%m/%d/%y %H:%M}",
            c.called,
            c.talk_s,
        ),
    ),
    "both directions": table(
        "direction,start,answer,end,called",
        lambda c: ("outbound", c.begun, c.answered, c.ended, c.called),
    )
    + "".join(f"inbound,{DAY},{DAY},{DAY + timedelta(seconds=70)},4420794600{at}\n" for at in (10, 11, 12)),
    "RingCentral, with weekdays and without seconds": table(
        "Direction,From,To,Date,Time,Duration",
        lambda c: (
            "Outgoing",
            c.caller,
            c.called,
            f"{c.answered or c.begun:%a %m/%d/%Y}",
            f"{c.answered or c.begun:%I:%M %p}",
            timedelta(seconds=c.talk_s),
        ),
    ),
    "RADIUS": table(
        "h323-setup-time,h323-connect-time,h323-disconnect-time,Calling-Station-Id,Called-Station-Id",
        lambda c: (
            f"{c.begun:%H:%M:%S}.000 UTC {c.begun:%b %d %Y}",
            f"{c.answered:%H:%M:%S}.000 UTC {c.answered:%b %d %Y}" if c.answered else "",
            f"{c.ended:%H:%M:%S}.000 UTC {c.ended:%b %d %Y}",
            c.caller,
            c.called,
        ),
    ),
    "VOS3000 in Russian": table(
        "Вызывающий номер,Вызываемый номер,Время начала,Длительность",
        lambda c: (c.caller, c.called, c.answered or c.begun, c.talk_s),
    ),
}
ANSWERED_FORMS: dict[str, str] = {
    name: table(
        f"timestamp,source,destination,{column}", lambda c, f=form: (c.answered, c.caller, c.called, f(c)), ANSWERED
    )  # type: ignore[misc]
    for name, column, form in (
        ("decimal minutes", "duration", lambda c: f"{c.talk_s / 60:.4f}"),
        ("milliseconds", "usage", lambda c: c.talk_s * 1000),
        ("hundredths of a second", "Call Service Duration", lambda c: c.talk_s * 100),
        ("nanoseconds", "duration", lambda c: c.talk_s * 10**9),
        ("parts of a day", "duration", lambda c: f"{c.talk_s / 86400:.10f}"),
        ("minutes and seconds", "duration", lambda c: clock(c.talk_s)),
        ("minutes that a spreadsheet took for hours", "duration", lambda c: f"{clock(c.talk_s)}:00"),
        ("words", "duration", lambda c: f"{c.talk_s // 60} min {c.talk_s % 60} sec"),
        ("ISO 8601", "duration", lambda c: f"PT{c.talk_s // 60}M{c.talk_s % 60}S"),
        ("start and end alone", "end", lambda c: c.ended),
    )
}


def assert_same(tmp_path: Path, other: str, plain: str, calls: int) -> None:
    (tmp_path / "plain.csv").write_text(plain)
    (tmp_path / "other.csv").write_text(other)
    for files in (("plain.csv", "other.csv"), ("other.csv", "plain.csv")):
        with Comparison(*(tmp_path / file for file in files)) as comparison:
            assert comparison.summary[:8] == (calls, 0, 0, 0, 0, 0, sum(TALKS), sum(TALKS))


@pytest.mark.slow
@pytest.mark.parametrize("form", FORMS)
def test_platform_exports_are_read_without_options(form: str, tmp_path: Path) -> None:
    assert_same(tmp_path, FORMS[form], PLAIN, len(CALLS))


@pytest.mark.slow
@pytest.mark.parametrize("form", ANSWERED_FORMS)
def test_units_are_inferred_from_the_other_file(form: str, tmp_path: Path) -> None:
    assert_same(tmp_path, ANSWERED_FORMS[form], PLAIN_ANSWERED, len(ANSWERED))


@pytest.mark.slow
def test_calls_on_several_sheets_and_in_several_files(tmp_path: Path) -> None:
    lines = PLAIN.splitlines()
    first, second = [lines[0], *lines[1:7]], [lines[0], *lines[7:]]
    with xlsxwriter.Workbook(str(tmp_path / "calls.xlsx")) as book:
        book.add_worksheet("About").write(0, 0, "Calls of December")
        for name, part in (("1", first), ("2", second[1:])):  # the second one goes on without names
            sheet = book.add_worksheet(name)
            for row, line in enumerate(part):
                sheet.write_row(row, 0, line.split(","))
    with zipfile.ZipFile(tmp_path / "calls.zip", "w") as archive:
        archive.writestr("first.csv", "\n".join(first))
        archive.writestr("second.csv", "\n".join(second))
        archive.writestr("parameters.json", '{"startDateTime": "2026-12-10", "endDateTime": "2026-12-11"}')
    (tmp_path / "plain.csv").write_text(PLAIN)
    (tmp_path / "first.csv").write_text("\n".join(first))
    (tmp_path / "second.csv").write_text("\n".join(second))
    apart = [tmp_path / "first.csv", tmp_path / "second.csv"]
    for ours in (tmp_path / "calls.xlsx", tmp_path / "calls.zip", apart):
        with Comparison(ours, tmp_path / "plain.csv") as comparison:
            assert comparison.summary[:4] == (len(CALLS), 0, 0, 0)
    (tmp_path / "second.csv").write_text("start,talk,called\n2026-12-10 08:00:00,1,12125550101\n")
    with pytest.raises(ConfigError, match="different columns"):
        Comparison(apart, tmp_path / "plain.csv")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("column", "normal", "expired"),
    [
        ("hangupcause", "16", "102"),
        ("hangupcause", "16", "44"),
        ("hangup_cause", "NORMAL_CLEARING", "MEDIA_TIMEOUT"),
        ("hangup_cause", "NORMAL_CLEARING", "RECOVERY_ON_TIMER_EXPIRE"),
        ("reason", "Q.850;cause=16", "Q.850;cause=102;text=RECOVERY_ON_TIMER_EXPIRE"),
        ("end_reason", "Upstream BYE", "Lifetime Timeout"),
        ("Acct-Terminate-Cause", "User-Request", "Idle-Timeout"),
        ("TrmReason", "GWAPP_NORMAL_CALL_CLEAR", "RELEASE_BECAUSE_RTP_CONN_BROKEN"),
    ],
)
def test_call_ended_by_a_timeout_is_reported_with_that_reason(
    column: str, normal: str, expired: str, tmp_path: Path
) -> None:
    """The second call lasts until a time-out at one side, the third is a minute longer there for another reason."""
    calls = [
        (call._replace(talk_s=14_400 if at == 1 else call.talk_s + 60 * (at == 2)), expired if at == 1 else normal)
        for at, call in enumerate(CALLS)
    ]
    rows = [f"{c.begun},{c.called},{c.talk_s},{'ANSWERED' if c.talk_s else 'BUSY'},{cause}" for c, cause in calls]
    (tmp_path / "theirs.csv").write_text("\n".join([f"start,called,billsec,disposition,{column}", *rows, ""]))
    (tmp_path / "ours.csv").write_text(PLAIN)
    for files in (("ours.csv", "theirs.csv"), ("theirs.csv", "ours.csv")):
        with Comparison(*(tmp_path / name for name in files)) as comparison:
            whys = {one.called: one.why for one in comparison.differences()}
            assert whys == {CALLS[1].called: "time-out", CALLS[2].called: "talk"}


def test_ringing_is_never_counted_as_talk_time(tmp_path: Path) -> None:
    """Both files have a duration with the ringing in it. It is the same, and would be billed."""
    (tmp_path / "ours.csv").write_text(
        table("start,called,duration,billsec", lambda c: (c.begun, c.called, c.rang_s + c.talk_s, c.talk_s))
    )
    (tmp_path / "theirs.csv").write_text(
        table("start,called,duration", lambda c: (c.begun, c.called, c.rang_s + c.talk_s))
    )
    with Comparison(tmp_path / "ours.csv", tmp_path / "theirs.csv") as comparison:
        assert comparison.summary.seconds_ours == sum(TALKS)
        (note,) = (guess.reading for guess in comparison.guesses() if "amounts may be wrong" in guess.reading)
        assert "duration, in seconds (theirs.csv)" in note


def test_a_column_that_the_user_names_is_used(tmp_path: Path) -> None:
    text = table(
        "start,answer,end,called,billed", lambda c: (c.begun, c.answered, c.ended, c.called, rounded(c.talk_s, 60))
    )
    (tmp_path / "ours.csv").write_text(text)
    (tmp_path / "theirs.csv").write_text(PLAIN)
    options = Choices(ours_columns={"talk": "billed"})
    with Comparison(tmp_path / "ours.csv", tmp_path / "theirs.csv", choices=options) as comparison:
        assert comparison.summary.seconds_ours == sum(rounded(talk, 60) for talk in TALKS)
        assert describe_files(comparison)[0].endswith("duration = billed, in seconds")


def test_durations_on_unanswered_calls_are_flagged_as_including_ringing(tmp_path: Path) -> None:
    text = table(
        "calldate,dst,duration,disposition",
        lambda c: (c.begun, c.called, c.rang_s + c.talk_s, "ANSWERED" if c.talk_s else "NO ANSWER"),
    )
    for name in ("a.csv", "b.csv"):
        (tmp_path / name).write_text(text)
    with Comparison(tmp_path / "a.csv", tmp_path / "b.csv") as comparison:
        assert sum("durations include ringing" in guess.reading for guess in comparison.guesses()) == 2


def test_a_unit_is_told_by_the_usual_talk_if_all_calls_go_to_one_number(tmp_path: Path) -> None:
    calls = [call._replace(called="12125550100") for call in CALLS]
    units = {"a.csv": str, "b.csv": lambda seconds: f"{seconds / 60:.2f}"}
    for name, write in units.items():
        text = table("start,called,duration", lambda c, w=write: (c.answered or c.begun, c.called, w(c.talk_s)), calls)
        (tmp_path / name).write_text(text)
    with Comparison(tmp_path / "a.csv", tmp_path / "b.csv") as comparison:
        assert (comparison.summary.seconds_ours, comparison.summary.seconds_theirs) == (sum(TALKS), sum(TALKS))


@pytest.mark.slow
def test_workbook_durations_shown_as_hours_are_read_as_minutes(tmp_path: Path) -> None:
    """Cells that a spreadsheet shows as 62:05, and has as more than two days."""
    for shown in ("hh:mm:ss", "[h]:mm"):
        with xlsxwriter.Workbook(str(tmp_path / "calls.xlsx")) as book:
            sheet, form = book.add_worksheet(), book.add_format({"num_format": shown})
            sheet.write_row(0, 0, ("start", "called", "duration"))
            for row, call in enumerate(ANSWERED, 1):
                sheet.write_row(row, 0, (str(call.answered), call.called))
                sheet.write_number(row, 2, call.talk_s / 1440, form)
        (tmp_path / "plain.csv").write_text(PLAIN_ANSWERED)
        with Comparison(tmp_path / "calls.xlsx", tmp_path / "plain.csv") as comparison:
            assert comparison.summary[:8] == (len(ANSWERED), 0, 0, 0, 0, 0, sum(TALKS), sum(TALKS))
