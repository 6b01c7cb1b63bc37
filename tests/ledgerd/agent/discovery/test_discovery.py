"""Where platforms say that their calls are, by the configurations in docs/ and their own samples."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from ledger.errors import ConfigError
from ledgerd.agent.discovery import asterisk_config
from ledgerd.agent.discovery.source_finder import find_call_source
from tests.manual import read_page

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
    assert (posting.found, posting.watch) == ("Kamailio posts its CDRs over HTTP", {})
    (tmp_path / "json_cdr.conf.xml").write_text(example("freeswitch.md", '<configuration name="json_cdr.conf"'))
    assert watch(tmp_path)["directory"] == "/var/log/freeswitch/json_cdr"
    (tmp_path / "client.properties").write_text("bootstrap.servers=b:9092\n")
    with pytest.raises(ConfigError, match="kafka://"):
        find_call_source(str(tmp_path / "client.properties"), VIENNA)
