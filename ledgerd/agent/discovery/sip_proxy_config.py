"""Finds out where Kamailio or OpenSIPS stores its call records, from kamailio.cfg or opensips.cfg.

Source: the documentation of the modules acc, siptrace, tracer and event_flatstore.
"""

import re
from pathlib import Path
from typing import Final
from urllib.parse import unquote, urlsplit

from ledger.errors import ConfigError
from ledgerd.agent.discovery.include_checks import uses_include
from ledgerd.agent.discovery.kamailio_edits import plan_include
from ledgerd.agent.discovery.kamailio_include import foreseen_conflicts, read_kamailio_include
from ledgerd.agent.discovery.opensips_include import read_opensips_include
from ledgerd.agent.discovery.proxy_script import ProxyScript
from ledgerd.agent.discovery.source import CallSource, Posting, ProxyFiles, database_source, read_config
from ledgerd.cdr.platforms.questions import DURATION, TALK, ringing_in_configuration

_LOG_ACCOUNTING: Final = re.compile(r'do_accounting\(\s*"[^"]*\blog\b')
_FLATSTORE: Final = re.compile(r'"flatstore:([^"]+)"')
_HEP: Final = re.compile(r"(?:sip:|\]\s*)([0-9a-zA-Z.:\[\]-]+):([0-9]{1,5})")
_DATABASE_ACCOUNTING: Final = re.compile(
    r'"(?:db_flag|cdrs_table)"|\bacc_(?:db_)?request\(|\bdo_accounting\(\s*"[^"]*\bdb\b'
)
"""Matches what makes the module acc write to its database."""
_NO_ROWS_NOTE: Final = (
    "accounting: acc has a db_url, but the script does not send calls to it. See docs/connect/databases.md"
)
_NO_HEP_NOTE: Final = "siptrace: set hep_mode_on to 1, because the agent reads only HEP. See docs/connect/hep.md"


def is_sip_proxy_config(path: Path) -> bool:
    """Return whether a file, with those that it includes, configures Kamailio or OpenSIPS. Raises ConfigError."""
    script = ProxyScript.read(path)
    text = read_config(path) + script.text
    return uses_include(script) or ("modparam" in text and "loadmodule" in text)


def read_sip_proxy_config(path: Path, timezone: str) -> CallSource:
    """Return where the proxy stores its calls. Raises ConfigError if it does not store any.

    timezone: of this machine's clock, in which a proxy writes the times of a database.
    """
    script = ProxyScript.read(path)
    text = script.text
    is_opensips = "opensips" in path.name.lower() or '"proto_udp' in text
    if uses_include(script):
        return (read_opensips_include if is_opensips else read_kamailio_include)(script, str(path))
    name = "OpenSIPS" if is_opensips else "Kamailio"
    params = script.module_parameters()
    file = _FLATSTORE.search(text)
    if file and is_opensips:
        watch = {"opensips": {"source": "opensips", "follow": file[1]}}
        return CallSource(f"{name} writes to {file[1]}", watch)
    if any(module == "acc_json" for module, _ in params):
        return _posted_calls_source(script, str(path), is_acc=("acc_json", "acc_flag") in params)
    address = params.get(("acc", "db_url"), "")
    if "://" in address and not address.startswith(("text:", "dbtext:")):
        parts = urlsplit(address)
        at = parts.netloc.rpartition("@")[2] or "localhost"
        url = f"{parts.scheme}://{parts.username or ''}@{at}{parts.path}?timezone={timezone}"
        notes = () if _DATABASE_ACCOUNTING.search(text) else (_NO_ROWS_NOTE,)
        found = f"{name} writes to the database {parts.path[1:]}"
        return database_source(found, url, unquote(parts.password or ""), notes)
    mirror = _HEP.search(params.get(("siptrace", "duplicate_uri"), "") or params.get(("proto_hep", "hep_id"), ""))
    if mirror:
        watch = {"hep": {"hep": f"{mirror[1]}:{mirror[2]}"}}
        notes = () if is_opensips or params.get(("siptrace", "hep_mode_on"), "0") != "0" else (_NO_HEP_NOTE,)
        return CallSource(f"{name} sends its SIP traffic to {mirror[1]}:{mirror[2]}", watch, notes=notes)
    conflicts = [] if is_opensips else foreseen_conflicts(script)
    if not (is_opensips or conflicts) and (planned := plan_include(script, path)) is not None:
        return planned
    hint = (
        f"The quickest way is to mirror its SIP traffic: add the {name} configuration from "
        "docs/connect/hep.md, restart it, and run: ledgerctl connect hep://127.0.0.1:9060"
    )
    hint += (
        f". To lose no calls while the agent is down, include ledger.cfg instead: see docs/connect/{name.lower()}.md"
    )
    hint += "".join(f"\n- {conflict}" for conflict in conflicts)
    if ("acc", "log_flag") in params or _LOG_ACCOUNTING.search(text):
        hint = f"Name that file, as in ledgerctl connect /var/log/syslog, or change the proxy. {hint}"
        raise ConfigError(f"{name} writes its calls only to the system log", where=str(path), hint=hint)
    raise ConfigError(f"{name} is not configured to write CDRs", where=str(path), hint=hint)


def _posted_calls_source(script: ProxyScript, where: str, *, is_acc: bool) -> CallSource:
    """Return the source for a Kamailio that posts the output of acc_json to the agent.

    The agent only has to read the file with the calls that Kamailio could not post.
    """
    unsent = script.setting("UNSENT_FILE")
    source = "kamailio-acc" if is_acc else "kamailio"
    return CallSource(
        "Kamailio posts its CDRs over HTTP",
        {"kamailio-unsent": {"source": source, "follow": unsent}} if unsent else {},
        posting=Posting(source, "", Path(where), script.setting("INGEST_URL"), script.setting("INGEST_TOKEN")),
        proxy_files=ProxyFiles("kamailio", Path(unsent)) if unsent else None,
        sources={} if is_acc else _options_on_durations(script, where),
    )


def _options_on_durations(script: ProxyScript, where: str) -> dict[str, dict[str, str]]:
    """Return the option that says what the durations of acc's CDRs are. Raises ConfigError if they include ringing."""
    params = script.module_parameters()
    if params.get(("acc", "cdr_enable"), "0") == "0":
        return {}
    if params.get(("acc", "cdr_start_on_confirmed"), "0") == "0":
        raise ringing_in_configuration(where)
    return {"kamailio": {DURATION.name: TALK}}
