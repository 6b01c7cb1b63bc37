"""The situations of Asterisk's CDR specification, as its rows if one of the parties is behind a trunk."""

from datetime import UTC, datetime
from itertools import groupby
from typing import NamedTuple

from ledgerd.cdr.platforms.row_documents import encode_csv_row

OUTSIDE = "+12025550143"
OFFICE = "+442079460000"


class Row(NamedTuple):
    """A letter names a channel; a capital one is Local, and its half follows."""

    party_a: str
    party_b: str
    start: int
    answer: int | None
    end: int
    application: str = "Dial"
    dialled: str = ""
    """The channel in the application's arguments, if it is not party B."""


class Scenario(NamedTuple):
    rows: list[Row]
    callers: dict[str, int]
    """For how many seconds each channel that called Asterisk was up."""
    called: dict[str, int]
    """The same for those that Asterisk dialled."""


SCENARIOS = {
    "unanswered": Scenario([Row("a", "", 0, None, 2, "NoOp")], {"a": 0}, {}),
    "single party": Scenario([Row("a", "", 0, 2, 60, "Hangup")], {"a": 58}, {}),
    "basic": Scenario([Row("a", "b", 0, 8, 120)], {"a": 112}, {"b": 112}),
    "unanswered dial": Scenario([Row("a", "b", 0, None, 10)], {"a": 0}, {"b": 0}),
    "parallel dial": Scenario(
        [Row("a", "b", 0, None, 10, dialled="b&c"), Row("a", "c", 0, 10, 70, dialled="b&c")],
        {"a": 60},
        {"b": 0, "c": 60},
    ),
    "blind transfer": Scenario([Row("a", "b", 0, 10, 30), Row("a", "c", 30, 35, 95)], {"a": 85}, {"b": 20, "c": 60}),
    "blind transfer of the callee": Scenario(
        [Row("a", "b", 0, 10, 30), Row("b", "c", 30, 30, 95)], {"a": 20}, {"b": 85, "c": 65}
    ),
    "attended transfer": Scenario(
        [Row("a", "b", 0, 10, 60), Row("b", "c", 30, 35, 60), Row("a", "c", 60, 60, 95, dialled="b")],
        {"a": 85},
        {"b": 50, "c": 60},
    ),
    "attended transfer to an application": Scenario(
        [Row("a", "b", 0, 10, 60), Row("b", "", 30, 31, 60, "VoiceMail"), Row("a", "", 60, 60, 120, "VoiceMail")],
        {"a": 110},
        {"b": 50},
    ),
    "SIP attended transfer": Scenario(
        [Row("a", "b", 0, 10, 50), Row("d", "c", 30, 40, 50), Row("a", "c", 50, 50, 110, dialled="b")],
        {"a": 100, "d": 10},
        {"b": 40, "c": 70},
    ),
    "SIP attended transfer by the caller": Scenario(
        [Row("a", "b", 0, 10, 50), Row("d", "c", 30, 40, 50), Row("b", "c", 50, 50, 110, "AppDial")],
        {"a": 40, "d": 10},
        {"b": 100, "c": 70},
    ),
    "blonde transfer": Scenario(
        [Row("a", "b", 0, 10, 32), Row("b", "c", 30, None, 32), Row("a", "c", 32, 37, 72, dialled="b")],
        {"a": 62},
        {"b": 22, "c": 35},
    ),
    "three-way call": Scenario(
        [
            Row("a", "b", 0, 10, 120),
            Row("b", "c", 30, 35, 50),
            Row("a", "c", 50, 50, 120, dialled="b"),
            Row("b", "c", 50, 50, 120),
        ],
        {"a": 110},
        {"b": 110, "c": 85},
    ),
    "three-way call that the caller leaves": Scenario(
        [
            Row("a", "b", 0, 10, 120),
            Row("b", "c", 30, 35, 50),
            Row("a", "c", 50, 50, 120, dialled="b"),
            Row("b", "c", 50, 50, 600),
        ],
        {"a": 110},
        {"b": 590, "c": 565},
    ),
    "Local channel to an application": Scenario(
        [Row("L1", "a", 0, 10, 60), Row("L2", "", 10, 10, 60, "VoiceMailMain")], {}, {"a": 50}
    ),
    "Local channel between bridges": Scenario(
        [Row("L1", "a", 0, 10, 60), Row("L2", "b", 10, 20, 60)], {}, {"a": 50, "b": 40}
    ),
    "optimised Local channel": Scenario(
        [Row("a", "L1", 0, 10, 10), Row("L2", "b", 0, 10, 10), Row("a", "b", 10, 10, 70, dialled="L1")],
        {"a": 60},
        {"b": 60},
    ),
    "Local channel that is optimised after a second": Scenario(
        [Row("a", "L1", 0, 10, 11), Row("L2", "b", 0, 10, 11), Row("a", "b", 11, 11, 160, dialled="L1")],
        {"a": 150},
        {"b": 150},
    ),
    "park": Scenario(
        [Row("a", "b", 0, 10, 20), Row("a", "", 20, 20, 80, "Park"), Row("a", "c", 80, 80, 140, "Park")],
        {"a": 130, "c": 60},
        {"b": 10},
    ),
    "queue": Scenario(
        [Row("a", "b", 0, None, 180, "Queue"), Row("a", "c", 0, 60, 180, "Queue")], {"a": 120}, {"b": 0, "c": 120}
    ),
    "conference": Scenario(
        [
            Row("a", "b", 0, 10, 180, "ConfBridge"),
            Row("b", "c", 10, 60, 180, "ConfBridge"),
            Row("a", "c", 0, 60, 240, "ConfBridge"),
        ],
        {"a": 230, "b": 170, "c": 180},
        {},
    ),
    "queue of Local channels, then a three-way call": Scenario(
        [
            Row("a", "b", 0, 5, 60),
            Row("a", "L1", 60, 125, 300, "Queue"),
            Row("L2", "d", 120, 125, 360),
            Row("d", "e", 150, 160, 180),
            Row("d", "e", 180, 180, 330),
            Row("a", "e", 180, 180, 300, "Queue"),
        ],
        {"a": 295},
        {"b": 55, "d": 235, "e": 170},
    ),
}
POSITIONS = [(name, party) for name, scenario in SCENARIOS.items() for party in scenario.callers | scenario.called]


def rows_by_hang_up(name: str, trunk: str, start_s: int) -> list[list[bytes]]:
    """Return the rows of Master.csv, grouped as Asterisk writes them: when their party A hangs up.

    The channel ``trunk`` belongs to beta. Names and IDs depend on ``start_s``, so that several calls can be mixed.
    """
    scenario = SCENARIOS[name]
    parties = list(dict.fromkeys(party for row in scenario.rows for party in (row.party_a, row.party_b) if party))
    # The halves of a Local channel are created together.
    by_age = sorted(parties, key=lambda party: parties.index("L1" if party == "L2" else party))

    def channel(party: str) -> str:
        if party.startswith("L"):
            return f"Local/7@office-{start_s:08x};{party[1]}"
        return party and f"PJSIP/{'beta' if party == trunk else f'desk{party}'}-{start_s + parties.index(party):08x}"

    def number(party: str) -> str:
        return OUTSIDE if party == trunk else f"20{parties.index(party)}" if party in parties else "800"

    def target(party: str) -> str:
        return (
            "Local/7@office" if party == "L1" else f"PJSIP/{OUTSIDE}@beta" if party == trunk else f"PJSIP/desk{party}"
        )

    def cells(sequence: int, row: Row) -> list[str]:
        dialled = row.dialled or row.party_b
        is_dial = row.application == "Dial"
        called = number(dialled) if is_dial else "800"
        if dialled == "L1" and trunk == "b":
            called = OUTSIDE
        elif row.party_a == trunk and trunk in scenario.callers:
            called = OFFICE
        created_s = min(each.start for each in scenario.rows if row.party_a in {each.party_a, each.party_b})
        times = [
            "" if at is None else f"{datetime.fromtimestamp(start_s + at, UTC):%F %T}"
            for at in (row.start, row.answer, row.end)
        ]
        return [
            *("", number(row.party_a), called, "office", "", channel(row.party_a), channel(row.party_b)),
            *(row.application, "&".join(map(target, dialled.split("&"))) + ",,Tt" if is_dial else "sales", *times),
            *(str(row.end - row.start), str(0 if row.answer is None else row.end - row.answer)),
            *("NO ANSWER" if row.answer is None else "ANSWERED", "DOCUMENTATION"),
            *(f"{start_s + created_s}.{by_age.index(row.party_a)}", "", "", f"{start_s}.0", str(sequence)),
        ]

    def hang_up(numbered: tuple[int, Row]) -> tuple[int, str]:
        party = numbered[1].party_a
        return max(row.end for row in scenario.rows if party in {row.party_a, row.party_b}), party

    ordered = sorted(enumerate(scenario.rows, 1), key=hang_up)
    return [[encode_csv_row(cells(*numbered)) for numbered in group] for _, group in groupby(ordered, hang_up)]
