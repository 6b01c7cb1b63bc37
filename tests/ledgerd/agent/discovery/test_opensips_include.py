"""``connect`` names what conflicts with the ledger.cfg for OpenSIPS."""

import shutil
from pathlib import Path

import pytest

from ledger.errors import ConfigError
from ledgerd.agent.discovery.source import CallSource
from ledgerd.agent.discovery.source_finder import find_call_source

CONFIGS = Path(__file__).parents[4] / "docs" / "opensips"
CONNECTED = """loadmodule "tm.so"
loadmodule "rr.so"
loadmodule "sipmsgops.so"
loadmodule "dialog.so"
loadmodule "json.so"
loadmodule "rtpengine.so"
modparam("tm", "onreply_avp_mode", 1)
modparam("dialog", "default_timeout", 7200) modparam("dialog", "db_mode", 1) FLUSH
include_file "ledger.cfg"
startup_route { subscribe_event("E_LEDGER_CDR", "flatstore:/spool/cdrs"); }
route {
    route(LEDGER_REQUEST);
    route(LEDGER_QUALITY);
    record_route();
    route(LEDGER_CALL);
    t_on_branch("LEDGER_BRANCH");
    t_on_reply("LEDGER_REPLY");
    t_on_failure("LEDGER_FAILURE");
}
""".replace("FLUSH", 'modparam("dialog", "db_flush_vals_profiles", 1)')


def read(directory: Path, text: str) -> CallSource:
    shutil.copy(CONFIGS / "ledger.cfg", directory)
    (directory / "opensips.cfg").write_text(text)
    return find_call_source(str(directory), "UTC")


def test_connected_proxy_has_no_conflict_or_note(tmp_path: Path) -> None:
    source = read(tmp_path, CONNECTED)
    assert (source.watch, source.notes) == ({"opensips": {"source": "opensips", "follow": "/spool/cdrs"}}, ())


@pytest.mark.parametrize(
    ("old", "new", "conflict"),
    [
        ("route(LEDGER_CALL);", "", "route(LEDGER_CALL) is never called"),
        ('"LEDGER_REPLY"', '"own"', "route(LEDGER_REPLY) is never called"),
        ("json.so", "uac.so", "ledger.cfg needs the json module"),
        ("include_file", 'loadmodule "rr.so"\ninclude_file', "opensips.cfg:9: opensips.cfg:2 also loads rr"),
        ("include_file", 'loadmodule "event_flatstore.so"\ninclude_file', "ledger.cfg also loads event_flatstore"),
        ("record_route();", "", "record_route() is never called"),
        ("startup_route", "# startup_route", "no file receives the CDRs"),
        ("route(LEDGER_QUALITY);", 'subscribe_event("E_PIKE", "flatstore:/log");', "opensips.cfg:13: ledger.cfg would"),
        ('"tm", "onreply_avp_mode", 1', '"event_flatstore", "delimiter", ";"', "opensips.cfg:7: ledger.cfg also sets"),
    ],
)
def test_conflict_is_named(tmp_path: Path, old: str, new: str, conflict: str) -> None:
    with pytest.raises(ConfigError) as raised:
        read(tmp_path, CONNECTED.replace(old, new))
    assert conflict in str(raised.value)
    assert str(raised.value).count("\n- ") == 1


def test_own_hangup_route_must_write_the_cdr(tmp_path: Path) -> None:
    text = CONNECTED.replace("route(LEDGER_CALL);", 'route(LEDGER_CALL); dlg_on_hangup("own");')
    routes = "route[{}] {{\n    xlog(1);\n}}\nroute[{}] {{\n    route(LEDGER_CALL_ENDED);\n}}\n"
    with pytest.raises(ConfigError, match=r"opensips\.cfg:15: .* call route\(LEDGER_CALL_ENDED\) in route\[own\]"):
        read(tmp_path, text + routes.format("own", "other"))
    assert read(tmp_path, text + routes.format("other", "own")).watch


@pytest.mark.parametrize(
    ("removed", "note"),
    [("LEDGER_QUALITY", "calls have no MOS"), ("onreply_avp_mode", "simultaneous")],
)
def test_limitation_is_noted(tmp_path: Path, removed: str, note: str) -> None:
    (added,) = read(tmp_path, CONNECTED.replace(removed, "other")).notes
    assert note in added


@pytest.mark.parametrize(
    ("old", "new", "note"),
    [
        ('"db_mode", 1', '"db_mode", 0', "dialogs are not stored"),
        ('"db_mode", 1', '"db_mode", 3', "only at shutdown"),
        ('profiles", 1', 'profiles", 0', "values of dialogs"),
        ("db_flush_vals_profiles", "other", "values of dialogs"),
    ],
)
def test_dialogs_that_a_crash_would_lose_are_a_conflict(tmp_path: Path, old: str, new: str, note: str) -> None:
    with pytest.raises(ConfigError, match=f'(?s){note}.*"db_flush_vals_profiles", 1'):
        read(tmp_path, CONNECTED.replace(old, new))


def test_supplied_configuration_with_calls_cfg_has_no_conflict(tmp_path: Path) -> None:
    text = (CONFIGS / "opensips.cfg").read_text().replace("# [CALLS] ", "").replace("/etc/opensips", str(CONFIGS))
    assert read(tmp_path, text).notes == ()


def test_topology_hiding_keeps_the_proxy_in_the_dialog(tmp_path: Path) -> None:
    assert read(tmp_path, CONNECTED.replace("record_route", "topology_hiding")).notes == ()
    with pytest.raises(ConfigError, match="BYE would bypass"):
        read(tmp_path, CONNECTED.replace("record_route", "topology_hiding_match"))
