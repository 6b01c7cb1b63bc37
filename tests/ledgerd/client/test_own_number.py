"""The program that screens calls: its rule, and what it says of each call."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from ledgerd.client.errors import NoAnswer, WrongArgument
from ledgerd.client.own_number import Call, CallScreener, main, refuse_callers


class Number:
    """A number to which the carrier says some things; answers arrive as they are told to."""

    digits = "442071838750"

    def __init__(self, events: list[dict[str, Any]], in_time: list[bool | Exception]) -> None:
        self.events, self.in_time, self.refused = events, in_time, list[bool]()

    def calls(self, *, screens: bool) -> Iterator[dict[str, Any]]:
        assert screens
        yield from self.events

    def answer(self, _call_id: str, *, is_refused: bool) -> bool:
        self.refused.append(is_refused)
        found = self.in_time.pop(0)
        if isinstance(found, Exception):
            raise found
        return found


def call(name: str, caller: str) -> dict[str, Any]:
    return {"event": "call", "id": name, "caller": caller, "carrier": "bravo", "at_ms": 1}


def test_screener_reports_the_outcome_of_every_call():
    events = [
        call("a", "+4470112233"),
        call("b", "+4470112234"),
        call("c", ""),
        call("d", "+4420112234"),
        {"event": "arrived", "id": "d", "verdict": "altered", "refused": False},
        {"event": "ended", "id": "d", "answer_ms": 0, "end_ms": 3, "sip_code": 486},
        {"event": "of a later version"},
    ]
    number = Number(events, [True, False, NoAnswer("it is down"), True])
    said = list(CallScreener(number, refuse_callers(["+44 70", "withheld"])).run())  # type: ignore[arg-type]
    assert said == [
        "a call from +4470112233 by bravo: refused",
        "b call from +4470112234 by bravo: rejected too late: the call is already ringing",
        "c call from withheld by bravo: the call is ringing because the decision could not be delivered: it is down",
        "d call from +4420112234 by bravo: taken",
        "d arrived: altered",
        "d ended: 486",
    ]
    assert number.refused == [True, True, True, False]


def test_screening_rule_accepts_callers_that_it_does_not_list():
    assert refuse_callers([])(Call("a", "", "bravo", 1))
    assert refuse_callers(["withheld"])(Call("a", "+447011", "bravo", 1))
    assert refuse_callers(["+4470"])(Call("a", "", "bravo", 1))
    with pytest.raises(WrongArgument, match="invalid number prefix"):
        refuse_callers(["anna"])


def test_key_file_is_never_overwritten(tmp_path: Path, capsys: pytest.CaptureFixture[str]):
    assert main(["key", str(tmp_path / "me.pem")]) == 0
    assert len(capsys.readouterr().out) == 67
    kept = (tmp_path / "me.pem").read_bytes()
    assert main(["key", str(tmp_path / "me.pem")]) == 2
    assert "cannot write the file: File exists" in capsys.readouterr().err
    assert (tmp_path / "me.pem").read_bytes() == kept
    assert (tmp_path / "me.pem").stat().st_mode & 0o777 == 0o600


def test_listen_command_reports_invalid_arguments(tmp_path: Path, capsys: pytest.CaptureFixture[str]):
    main(["key", str(tmp_path / "me.pem")])
    capsys.readouterr()
    files = [
        "--url",
        "http://127.0.0.1:1",
        "--key",
        str(tmp_path / "me.pem"),
        "--certificate",
        str(tmp_path / "none.json"),
    ]
    for wrong, said in (
        (["020 7183 8750", "sip:a@b", *files], "invalid phone number"),
        (
            ["+442071838750", "sip:a@b", *files, "--receipts", str(tmp_path)],
            "saving receipts requires an existing directory and --genesis",
        ),
        (["+442071838750", "sip:a@b", *files, "--refuse", "anna"], "invalid number prefix"),
        (["+442071838750", "anna b", *files], "invalid SIP address"),
    ):
        assert main(["listen", *wrong]) == 2
        assert said in capsys.readouterr().err
