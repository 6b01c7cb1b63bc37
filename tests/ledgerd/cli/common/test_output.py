"""What others wrote steers no terminal, wherever a command prints it."""

import json
import subprocess
import sys

import pytest

from ledger.errors import ConfigError
from ledgerd.cli.common.output import print_error, print_facts, print_line, print_rows

STEERING = "a\x1b]0;title\x07\x9b31m\r\x7f\u202e"
"""It names the window, writes in red, begins the line anew, and turns what follows around."""


def test_terminal_control_characters_are_never_printed(capsys: pytest.CaptureFixture[str]) -> None:
    print_line(f"{STEERING}\tb\nc \u00e9")
    print_error(ConfigError(STEERING, where=STEERING, expected=STEERING, actual=STEERING, hint=STEERING))
    print_facts({"name": STEERING})
    print_rows([{"name": STEERING}])
    shown = "".join(capsys.readouterr())
    assert {each for each in shown if not each.isprintable()} == {"\n", "\t"}
    assert "\tb\nc \u00e9\n" in shown


def test_escaping_control_characters_preserves_json_values(capsys: pytest.CaptureFixture[str]) -> None:
    print_line(json.dumps({"name": STEERING}, ensure_ascii=False))
    assert json.loads(capsys.readouterr().out) == {"name": STEERING}


@pytest.mark.parametrize("form", ["text", "json"])
def test_an_event_of_the_log_is_one_line_whatever_is_in_its_fields(form: str) -> None:
    """In a process of its own: how a log is written belongs to the process."""
    lie = f"{STEERING}\n2026-12-23T00:00:00Z [error] a lie"
    program = f"""
from ledgerd.base.runtime.logs import get_log, set_up_logs
set_up_logs("info", {form!r})
get_log("test").warning("refused", reason={lie!r}, seen=[{STEERING!r}])
"""
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=60, check=True)
    line, end = done.stderr.split("\n")
    assert (line.isprintable(), end) == (True, "")
