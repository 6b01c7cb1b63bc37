"""Locating a platform's CDRs from its configuration, using the files in docs/ and the platforms' samples."""

import re
from pathlib import Path

import pytest

from ledger.errors import ConfigError
from ledgerd.agent.discovery import asterisk_config
from ledgerd.agent.discovery.freeswitch_config import notes_on_cdrs
from ledgerd.agent.discovery.source_finder import find_call_source
from tests.kits.manual import read_page

DOCS = Path(__file__).parents[4] / "docs"
VIENNA = "Europe/Vienna"


def example(page: str, begin: str) -> str:
    """Return the block of a page that begins like this."""
    found = re.search(rf"^```\w*\n({re.escape(begin)}.*?)^```$", read_page(page), re.MULTILINE | re.DOTALL)
    assert found
    return found[1]


def watch(place: Path) -> dict[str, object]:
    """Return the only table that reads the calls of a place."""
    (table,) = find_call_source(str(place), VIENNA).watch.values()
    return dict(table)


def test_asterisk_cdr_files_are_discovered_from_its_configuration(tmp_path: Path) -> None:
    (tmp_path / "cdr.conf").write_text(example("asterisk.md", "[general]\nenable"))
    master = find_call_source(str(tmp_path), VIENNA)
    assert master.watch["asterisk"]["follow"] == "/var/log/asterisk/cdr-csv/Master.csv"
    assert (master.sources["asterisk"]["timezone"], master.notes) == ("UTC", ())
    (tmp_path / "cdr_custom.conf").write_text(example("asterisk.md", "[mappings]"))
    custom = find_call_source(str(tmp_path), VIENNA)
    columns = re.search(
        r"columns = \[(.*?)\]",
        example("asterisk.md", '[watch.asterisk]\nsource = "asterisk"\nfollow = "/var/log/asterisk/cdr-custom'),
        re.DOTALL,
    )
    assert columns
    assert custom.sources["asterisk"] == {"timezone": VIENNA, "columns": re.findall(r'"(\w+)"', columns[1])}
    (tmp_path / "cdr.conf").write_text("[general]\nenable=no ; for now\n")
    with pytest.raises(ConfigError, match="CDR logging is disabled in Asterisk"):
        find_call_source(str(tmp_path), VIENNA)


def test_asterisk_cdr_databases_are_discovered_from_its_configuration(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """By ODBC, as FreePBX has it, the connection is in a file of its own and the server in the system's."""
    monkeypatch.setattr(asterisk_config, "ODBC_CONFIG", tmp_path / "odbc.ini")
    (tmp_path / "odbc.ini").write_text("[MySQL-cdr]\nDriver=MySQL\nServer=db1\nDatabase=asteriskcdrdb\nPort=3307\n")
    (tmp_path / "res_odbc.conf").write_text("#include res_more.conf\n")
    (tmp_path / "res_more.conf").write_text("[cdrdb]\ndsn=>MySQL-cdr\nusername=>free pbx\npassword=>s3cret\n")
    (tmp_path / "cdr_adaptive_odbc.conf").write_text("[one]\nconnection=cdrdb\ntable=cdr\nalias start => calldate\n")
    found = find_call_source(str(tmp_path), VIENNA)
    assert found.watch["calls"] == {"database": "mysql://free%20pbx@db1:3307/asteriskcdrdb?table=cdr"}
    assert (found.password, "s3cret" in repr(found)) == ("s3cret", False)
    (tmp_path / "cdr_pgsql.conf").write_text("[global]\ndbname=pbx\nuser=a\ntable=calls ; x\n")
    assert watch(tmp_path / "cdr_pgsql.conf") == {"database": "postgresql://a@localhost/pbx?table=calls"}


def test_kamailio_discovery_honours_preprocessor_conditionals(tmp_path: Path) -> None:
    text = """#!KAMAILIO
        #!ifdef WITH_MYSQL
        #!trydef DBURL "mysql://kamailio:kamailiorw@localhost/kamailio"
        #!endif
        loadmodule "acc.so"  /* modparam("acc", "db_url", "mysql://old/old") */
        #!ifdef WITH_ACCDB
        modparam("acc|usrloc", "db_url", DBURL)
        #!else
        modparam("siptrace", "duplicate_uri", "sip:127.0.0.1:9060")
        #!endif
        """
    config = tmp_path / "kamailio.cfg"
    config.write_text(text)
    assert watch(config) == {"hep": "127.0.0.1:9060"}
    (tmp_path / "local.cfg").write_text("#!define WITH_MYSQL\n#!define WITH_ACCDB\n")
    config.write_text('import_file "local.cfg"\n' + text)
    assert watch(config) == {"database": f"mysql://kamailio@localhost/kamailio?timezone={VIENNA}"}
    config.write_text('loadmodule "acc.so"\nmodparam("acc", "early_media", 0)\n')
    with pytest.raises(ConfigError, match="Kamailio is not configured to write CDRs"):
        find_call_source(str(tmp_path), VIENNA)


def test_documented_configurations_are_discovered(tmp_path: Path) -> None:
    assert watch(DOCS / "opensips" / "opensips.cfg")["follow"] == "/var/spool/opensips/cdrs.jsonl"
    posting = find_call_source(str(DOCS / "kamailio" / "kamailio.cfg"), VIENNA)
    assert posting.found == "Kamailio posts its CDRs over HTTP"
    assert posting.watch == {"kamailio-unsent": {"source": "kamailio", "follow": "/var/spool/kamailio/unsent.jsonl"}}
    (tmp_path / "json_cdr.conf.xml").write_text(example("freeswitch.md", '<configuration name="json_cdr.conf"'))
    assert watch(tmp_path)["directory"] == "/var/log/freeswitch/json_cdr"
    (tmp_path / "client.properties").write_text("bootstrap.servers=b:9092\n")
    with pytest.raises(ConfigError, match="kafka://"):
        find_call_source(str(tmp_path / "client.properties"), VIENNA)


def test_asterisk_modules_templates_and_file_names_are_read_as_asterisk_does(tmp_path: Path) -> None:
    (tmp_path / "cdr.conf").write_text("[general]\n;--\nenable=no\n--;\n[utc](!)\nusegmtime=true\n[csv](utc)\n")
    (tmp_path / "cdr_custom.conf").write_text("[mappings]\nMaster.csv => ${CDR(start)},${CDR(end)}\n")
    modules = tmp_path / "modules.conf"
    modules.write_text("[modules]\nautoload = no\nload = cdr_custom.so\n")
    assert watch(tmp_path)["follow"] == "/var/log/asterisk/cdr-custom/Master.csv"
    modules.write_text("[modules]\nautoload=yes\nnoload => cdr_custom.so\n")
    assert watch(tmp_path)["follow"] == "/var/log/asterisk/cdr-csv/Master.csv"
    assert find_call_source(str(tmp_path), VIENNA).sources["asterisk"]["timezone"] == "UTC"
    modules.write_text("[modules]\nautoload = no\n")
    with pytest.raises(ConfigError, match=r"Load cdr_custom\.so"):
        find_call_source(str(tmp_path), VIENNA)
    (tmp_path / "cdr_pgsql.conf").write_text("[global]\ndbname=pbx\nuser=a\ntimezone=UTC\n")
    modules.unlink()
    assert watch(tmp_path / "cdr_pgsql.conf") == {"database": "postgresql://a@localhost/pbx?table=cdr&timezone=UTC"}


@pytest.mark.parametrize(
    ("setting", "completion"),
    [
        ('modparam("acc", "db_url", "mysql://a@db/sip")', 'modparam("acc", "db_flag", 1)'),
        ('modparam("acc", "db_url", "mysql://a@db/sip")', 'do_accounting("db|log", "cdr");'),
        ('modparam("siptrace", "duplicate_uri", "sip:127.0.0.1:9060")', 'modparam("siptrace", "hep_mode_on", 1)'),
    ],
)
def test_incomplete_proxy_configuration_is_noted(tmp_path: Path, setting: str, completion: str) -> None:
    for text, count in ((setting, 1), (f"{setting}\n{completion}", 0)):
        (tmp_path / "kamailio.cfg").write_text(text)
        assert len(find_call_source(str(tmp_path), VIENNA).notes) == count


def test_folder_of_a_growing_master_csv_is_followed_and_not_emptied(tmp_path: Path) -> None:
    file = tmp_path / "cdr-csv" / "Master.csv"
    file.parent.mkdir()
    file.touch()
    assert watch(file.parent) == {"follow": str(file)}


def freeswitch(prefix: Path, modules: str, **settings: dict[str, str]) -> Path:
    """Write the configuration of a FreeSWITCH built from source, which loads the named modules; return its folder."""
    folder = prefix / "conf" / "autoload_configs"
    folder.mkdir(parents=True, exist_ok=True)
    (prefix / "log").mkdir(exist_ok=True)
    (folder.parent / "vars.xml").write_text('<X-PRE-PROCESS cmd="set" data="cdrs=$${log_dir}/all"/>')
    loads = "".join(f'<load module="mod_{name}"/>' for name in modules.split())
    (folder / "modules.conf.xml").write_text(
        f'<configuration name="modules.conf">{loads}<!-- <load module="mod_xml_cdr"/> --></configuration>'
    )
    variables = "caller_id_name caller_id_number destination_number context start_stamp answer_stamp end_stamp duration"
    template = ",".join(f'"${{{name}}}"' for name in f"{variables} billsec hangup_cause uuid bleg_uuid".split())
    templates = f'<template name="example">{template}</template><template name="sql">INSERT {template}</template>'
    stock = {"xml_cdr": {"log-dir": "", "log-b-leg": "false"}, "cdr_csv": {"default-template": "example", "legs": "a"}}
    for module, params in (stock | settings).items():
        text = "".join(f"<param value='{value}' name='{name}'/>" for name, value in params.items())
        text += templates if module == "cdr_csv" else ""
        (folder / f"{module}.conf.xml").write_text(f'<configuration name="{module}.conf">{text}</configuration>')
    return folder.parent


AGENT = "http://127.0.0.1:8090/v1/ingest/freeswitch"
MASTER = "cdr-csv/Master.csv"


@pytest.mark.parametrize(
    ("modules", "settings", "place", "notes"),
    [
        ("cdr_csv", {}, MASTER, ["trunks"]),
        ("cdr_csv", {"cdr_csv": {"legs": "ab"}}, MASTER, ["trunks", "legs"]),
        ("cdr_csv xml_cdr", {}, "xml_cdr", ["B legs"]),
        ("json_cdr", {"json_cdr": {"log-dir": "$${cdrs}", "url": ""}}, "all", []),
        ("json_cdr", {"json_cdr": {"log-dir": "", "rotate": "true"}}, "json_cdr", ["rotate"]),
        ("json_cdr", {"json_cdr": {"url": AGENT, "log-dir": "all", "err-log-dir": "failed"}}, "failed", []),
        ("json_cdr", {"json_cdr": {"url": AGENT, "queue-capacity": "100"}}, "json_cdr", ["queue-capacity"]),
        ("xml_cdr", {"xml_cdr": {"url": "http://pbx/", "log-dir": "all", "log-http-and-disk": "true"}}, "all", []),
        (
            "cdr_csv xml_cdr",
            {"xml_cdr": {"url": "http://pbx/", "log-dir": "all"}},
            MASTER,
            ["trunks", "another server"],
        ),
    ],
)
def test_freeswitch_source_is_a_loaded_module_that_writes_every_call(tmp_path, modules, settings, place, notes) -> None:
    folder = freeswitch(tmp_path, modules, **settings)
    for location in (folder, folder / "autoload_configs"):
        found = find_call_source(str(location), VIENNA)
        (table,) = found.watch.values()
        assert table.get("follow", table.get("directory")) == str(tmp_path / "log" / place)
        assert all(word in note for word, note in zip(notes, found.notes, strict=True))


def test_freeswitch_without_a_usable_module_is_refused_with_each_reason(tmp_path: Path) -> None:
    sofia = {"capture-server": "udp:127.0.0.1:9060;hep=3", "sip-capture": "no"}
    folder = freeswitch(tmp_path, "cdr_csv", cdr_csv={"default-template": "sql"}, sofia=sofia)
    with pytest.raises(ConfigError, match=r"mod_xml_cdr is not loaded.*sip-capture.*template sql"):
        find_call_source(str(folder), VIENNA)
    assert watch(freeswitch(tmp_path, "cdr_csv", sofia=sofia | {"sip-capture": "yes"})) == {"hep": "127.0.0.1:9060"}


@pytest.mark.parametrize("suffix", ["json", "xml"])
def test_missing_b_legs_are_noticed_in_the_cdrs(tmp_path: Path, suffix: str) -> None:
    fixtures = Path(__file__).parents[2] / "fixtures" / "freeswitch-1.10.12"
    legs = [(fixtures / f"answered-{leg}.cdr.{suffix}").read_text() for leg in "ab"]
    source = find_call_source(str(tmp_path), VIENNA)
    assert "log-b-leg" in notes_on_cdrs(source, legs[:1])[0]
    assert notes_on_cdrs(source, legs) == []


def test_documented_freeswitch_settings_need_no_warning(tmp_path: Path) -> None:
    for module in ("json_cdr", "xml_cdr"):
        file = tmp_path / f"{module}.conf.xml"
        file.write_text(example("freeswitch.md", f'<configuration name="{module}.conf"'))
        assert find_call_source(str(file), VIENNA).notes == ()
