"""``connect`` names what conflicts with ledger.cfg."""

import shutil
from dataclasses import replace
from pathlib import Path

import pytest

from ledger.errors import ConfigError
from ledgerd.agent.discovery.source import CallSource
from ledgerd.agent.discovery.source_finder import find_call_source

CONFIGS = Path(__file__).parents[4] / "docs" / "kamailio"
INCLUDE = 'include_file "ledger.cfg"\n'
CONNECTED = f"""#!KAMAILIO
/* A comment of
   two lines. */
loadmodule "rtpengine.so"
modparam("acc", "db_url", "mysql://a@db/sip") modparam("dialog", "db_mode", 1)
#!define LEDGER_UNSENT_FILE "/var/spool/unsent.jsonl"
{INCLUDE}request_route {{
    route(LEDGER_REQUEST);
    record_route();
    rtpengine_manage();
    route(LEDGER_CALL);
}}
"""


def read(directory: Path, text: str) -> CallSource:
    shutil.copy(CONFIGS / "ledger.cfg", directory)
    (directory / "kamailio.cfg").write_text(text)
    return find_call_source(str(directory), "UTC")


def test_include_takes_precedence_over_the_proxys_own_accounting(tmp_path: Path) -> None:
    source = read(tmp_path, CONNECTED)
    assert source.watch == {"kamailio-unsent": {"source": "kamailio", "follow": "/var/spool/unsent.jsonl"}}
    assert (source.posting.prefix, source.posting.url) == ("LEDGER_", "http://127.0.0.1:8090/v1/ingest/kamailio")
    assert source.notes == ()


@pytest.mark.parametrize(
    ("old", "new", "conflict"),
    [
        ("route(LEDGER_CALL);", "# route(LEDGER_CALL);", "route(LEDGER_CALL) is never called"),
        ("route(LEDGER_REQUEST);", "", "route(LEDGER_REQUEST) is never called"),
        ("record_route();", "", "record_route() is never called"),
        (INCLUDE, INCLUDE + "event_route[dialog:end] {}\n", "kamailio.cfg:8: ledger.cfg also defines event_route[dia"),
        (INCLUDE, INCLUDE + "route[LEDGER_CALL] {}\n", "kamailio.cfg:8: ledger.cfg also defines route[LEDGER_CALL]"),
        (INCLUDE, "reply_route {}\n" + INCLUDE, "kamailio.cfg:7: reply_route can hide messages"),
        (INCLUDE, "onsend_route\n{}\n" + INCLUDE, "kamailio.cfg:7: onsend_route can hide messages"),
        (INCLUDE, INCLUDE + "#!define LEDGER_UNSENT_S 5\n", "kamailio.cfg:8: ledger.cfg needs LEDGER_UNSENT_S earlier"),
        (INCLUDE, INCLUDE + 'loadmodule "/lib/dialog.so"\n', "kamailio.cfg:8: ledger.cfg needs dialog earlier"),
        (INCLUDE, "max_while_loops = 20\n" + INCLUDE, "max_while_loops is 20"),
        (INCLUDE, "pv_buffer_size=4096\n" + INCLUDE, "pv_buffer_size is 4096 bytes"),
        (INCLUDE, "#!define LEDGER_BUFFER_SIZE 65536\n" + INCLUDE, "Raise it to at least 65536"),
        (INCLUDE, 'cfgengine "lua"\n' + INCLUDE, "does not work with KEMI"),
    ],
)
def test_conflict_is_named(tmp_path: Path, old: str, new: str, conflict: str) -> None:
    with pytest.raises(ConfigError) as raised:
        read(tmp_path, CONNECTED.replace(old, new))
    assert conflict in str(raised.value)
    assert str(raised.value).count("\n- ") == 1


def test_own_dialog_events_must_call_all_three_routes(tmp_path: Path) -> None:
    text = CONNECTED.replace(INCLUDE, "#!define LEDGER_OWN_DIALOG_EVENTS\n" + INCLUDE)
    for event in ("start", "end", "failed"):
        with pytest.raises(ConfigError, match=rf"Call it in event_route\[dialog:{event}\]"):
            read(tmp_path, text)
        text += f"event_route[dialog:{event}] {{ route(LEDGER_DIALOG_{event.upper()}); }}\n"
    assert read(tmp_path, text).watch


@pytest.mark.parametrize(
    ("old", "new", "note"),
    [("rtpengine.so", "tm.so", "calls have no MOS"), ("rtpengine_manage", "other", "passes no call to rtpengine")],
)
def test_limitation_is_noted(tmp_path: Path, old: str, new: str, note: str) -> None:
    (added,) = read(tmp_path, CONNECTED.replace(old, new)).notes
    assert note in added


@pytest.mark.parametrize(
    ("settings", "problem"),
    [
        ({"db_mode": 0}, r'(?s)not stored.*db_sqlite.*"sqlite:////var/lib/kamailio/dialogs.db"'),
        ({"db_url": '"text:///db"'}, "only at shutdown"),
        ({"db_mode": 0, "enable_dmq": 1}, "not stored"),
        ({"db_url": '"mysql://a@db/sip"', "db_mode": 3}, "only at shutdown"),
        ({"db_url": '"mysql://a@db/sip"', "db_mode": 2}, "every 60 seconds"),
        ({"db_url": '"sqlite:///db"'}, "SQLite's lock"),
    ],
)
def test_dialogs_that_a_crash_would_lose_are_a_conflict(tmp_path: Path, settings: dict, problem: str) -> None:
    """The lines in the message end it."""
    text = CONNECTED + "".join(f'modparam("dialog", "{name}", {value})\n' for name, value in settings.items())
    with pytest.raises(ConfigError, match=problem) as refusal:
        read(tmp_path, text)
    lines = [line for line in refusal.value.hint.splitlines() if line.strip().startswith("modparam")]
    assert read(tmp_path, text + "\n".join(lines)).watch


@pytest.mark.parametrize("start_on_confirmed", ["", 'modparam("acc", "cdr_start_on_confirmed", 1)'])
def test_configuration_answers_whether_the_durations_of_acc_include_ringing(
    tmp_path: Path, start_on_confirmed: str
) -> None:
    text = f'loadmodule "acc.so"\nmodparam("acc|acc_json", "cdr_enable", 1)\n{start_on_confirmed}'
    if start_on_confirmed:
        assert read(tmp_path, text).sources == {"kamailio": {"duration": "talk"}}
    else:
        with pytest.raises(ConfigError, match=r"include ringing.*cdr_start_on_confirmed"):
            read(tmp_path, text)


def test_missing_include_is_reported_with_the_command_that_writes_it(tmp_path: Path) -> None:
    (tmp_path / "kamailio.cfg").write_text(CONNECTED)
    with pytest.raises(ConfigError, match=f"ledgerctl template kamailio/ledger.cfg > {tmp_path}/ledger.cfg"):
        find_call_source(str(tmp_path), "UTC")


def test_unconnected_proxy_is_offered_both_ways_with_its_conflicts(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match=r"(?s)hep\.md.*include ledger\.cfg.*kamailio\.cfg:2: .*dialog:failed"):
        read(tmp_path, 'loadmodule "dialog.so"\nevent_route[dialog:failed] {}\n')


@pytest.mark.parametrize("features", ["", '#!define CALLS_URL "http://127.0.0.1"\n#!define PHONE_PORT 8088\n'])
def test_supplied_configuration_has_no_conflict_and_keeps_its_settings(tmp_path: Path, features: str) -> None:
    shutil.copytree(CONFIGS, tmp_path, dirs_exist_ok=True)
    (tmp_path / "kamailio-local.cfg").write_text(f'#!define UNSENT_FILE "/spool/unsent"\n{features}')
    source = find_call_source(str(tmp_path), "UTC")
    assert source.watch["kamailio-unsent"]["follow"] == "/spool/unsent"
    assert (source.posting.prefix, source.notes) == ("", ())


def test_a_main_file_may_consist_of_includes(tmp_path: Path) -> None:
    expected = read(tmp_path, CONNECTED)
    (tmp_path / "main.cfg").write_text('#!KAMAILIO\ninclude_file "kamailio.cfg"\n')
    assert find_call_source(str(tmp_path / "main.cfg"), "UTC") == replace(
        expected, posting=replace(expected.posting, file=tmp_path / "main.cfg")
    )


@pytest.mark.parametrize(
    ("more", "advice"),
    [
        ("", "#!define LEDGER_RECORD_REFUSALS"),
        ("event_route[sl:local-response] {}", "$var(ledger_sip_code) = 404; route(LEDGER_REFUSED);"),
    ],
)
def test_own_rejections_get_advice_but_challenges_and_redirects_do_not(tmp_path: Path, more: str, advice: str) -> None:
    replies = "".join(f'sl_send_reply("{code}", "No");\n' for code in (302, 401, 404, 407))
    (note,) = read(tmp_path, f"{CONNECTED}\nroute[OTHER] {{\n{replies}}}\n{more}\n").notes
    (line,) = note.splitlines()[1:]
    assert line.endswith(advice)
