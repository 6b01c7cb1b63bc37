"""Finds out where a FreeSWITCH server stores its call records, or sends its SIP traffic.

Source: the sample configurations and the source of mod_json_cdr, mod_xml_cdr, mod_cdr_csv and mod_sofia.
"""

import re
from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final

from ledger.errors import ConfigError
from ledgerd.agent.discovery.freeswitch_files import FreeswitchFiles, is_true
from ledgerd.agent.discovery.source import CallSource
from ledgerd.cdr.trunks.call_sides import is_outgoing_leg

CDR_MODULES: Final = {"json_cdr": ("freeswitch", "*.cdr.json"), "xml_cdr": ("freeswitch-xml", "*.cdr.xml")}
"""The modules that write a document for each leg, with the agent's name of the format and the pattern of the files."""
MODULES: Final = (*CDR_MODULES, "sofia", "cdr_csv")
"""The modules that calls can be read from, the best first."""
CSV_PRESET: Final = "freeswitch-csv"
CSV_COLUMNS: Final = (
    "caller_id_name", "caller_id_number", "destination_number", "context", "start_stamp", "answer_stamp", "end_stamp",
    "duration", "billsec", "hangup_cause", "uuid",
)  # fmt: skip
"""The variables with which a template must begin for the preset to read it."""
GUIDE: Final = "docs/connect/freeswitch.md"
_NO_B_LEGS: Final = (
    "B legs: FreeSWITCH writes no CDRs for outgoing legs, so the supplier of a call cannot be identified. Set "
    "log-b-leg to true in the CDR module's configuration, and reload the module"
)

_INGEST_PATH: Final = "/v1/ingest/"
_CAPTURE: Final = re.compile(r"(?:udp|tcp):([^;:]+|\[[^\]]+\]):([0-9]{1,5})")
_VARIABLE: Final = re.compile(r"\$\{(\w+)\}")
_CSV_NOTE: Final = (
    "trunks: Master.csv does not name the carrier of a call, and has wrong numbers for transferred and originated "
    f"calls. To settle with partners, use mod_json_cdr: see {GUIDE}"
)


def is_freeswitch_folder(path: Path) -> bool:
    """Return whether a folder contains FreeSWITCH's configuration, or that of its modules."""
    names = ("freeswitch.xml", "autoload_configs", *(f"{module}.conf.xml" for module in MODULES))
    return any((path / name).exists() for name in names)


def read_freeswitch_config(path: Path, timezone: str) -> CallSource:
    """Return where FreeSWITCH stores its calls, from its configuration folder or one module's file.

    timezone: of this machine's clock. Raises ConfigError, with the reason for each module, if no calls can be read.
    """
    files = FreeswitchFiles(path if path.is_dir() else path.parent)
    named = path.name.removesuffix(".conf.xml")
    reasons: list[str] = []
    for module in [named] if named in MODULES else MODULES:
        if module in CDR_MODULES:
            found = _document_source(files, module)
        else:
            found = _mirror_source(files) if module == "sofia" else _csv_source(files, timezone)
        if isinstance(found, CallSource):
            # That a module is not loaded is normal if another one is.
            skipped = [reason for reason in reasons if "is not loaded" not in reason]
            return replace(found, notes=(*found.notes, *skipped))
        reasons += [found] if found else []
    hint = "".join(f"{reason}. " for reason in reasons) + f"To set up mod_json_cdr, see {GUIDE}"
    raise ConfigError("FreeSWITCH does not write CDRs anywhere the agent can read them", where=str(path), hint=hint)


def notes_on_cdrs(source: CallSource, cdrs: Sequence[str]) -> list[str]:
    """Return the warnings that a sample of FreeSWITCH's CDRs calls for, except those that ``source`` already has."""
    notes = [_CSV_NOTE] if any(table.get("source") == CSV_PRESET for table in source.watch.values()) else []
    if any("originatee_caller_profile" in cdr for cdr in cdrs) and not any(map(is_outgoing_leg, cdrs)):
        notes.append(_NO_B_LEGS)
    return [note for note in notes if note not in source.notes]


def _document_source(files: FreeswitchFiles, module: str) -> CallSource | str:
    """Return the source for mod_json_cdr or mod_xml_cdr; or why it is unusable, which is empty if it is not set up."""
    params = files.params(module)
    if params is None:
        return ""
    if not files.is_loaded(module):
        return f"mod_{module} is not loaded in modules.conf.xml"
    url = params.get("url", "")
    log_dir = params.get("log-dir")
    if _INGEST_PATH in url:
        # The agent only has to read the CDRs that could not be posted.
        directory = files.log_folder / (params.get("err-log-dir", log_dir) or module)
        found = f"FreeSWITCH posts its CDRs over HTTP, and writes failed posts to {directory}"
    elif url and not is_true(params.get("log-http-and-disk", "")):
        return f"mod_{module} posts its CDRs to another server. To keep copies, set log-http-and-disk and log-dir"
    elif log_dir is None:
        return f"mod_{module} has no log-dir"
    else:
        directory = files.log_folder / (log_dir or module)
        found = f"FreeSWITCH writes its CDRs to {directory}"
    source, pattern = CDR_MODULES[module]
    watch = {source: {"source": source, "directory": str(directory), "pattern": pattern}}
    return CallSource(found, watch, notes=tuple(_notes_on_module(module, params)))


def _notes_on_module(module: str, params: dict[str, str]) -> Iterator[str]:
    if not is_true(params.get("log-b-leg", "true")):
        yield _NO_B_LEGS
    if is_true(params.get("rotate", "")):
        yield f"rotate: the agent does not read subdirectories. Set rotate to false in {module}.conf.xml"
    if module == "json_cdr" and params.get("queue-capacity", "").lstrip("0"):
        yield (
            "queue-capacity: during an outage, reloading the module loses the queued CDRs and can crash FreeSWITCH. "
            "Remove queue-capacity from json_cdr.conf.xml, and reload the module while the agent is running"
        )


def _mirror_source(files: FreeswitchFiles) -> CallSource | str:
    """Return the source for mirrored SIP traffic; or why it is unusable, which is empty if it is not set up."""
    mirror = _CAPTURE.match((files.params("sofia") or {}).get("capture-server", ""))
    if not mirror:
        return ""
    address = f"{mirror[1]}:{mirror[2]}"
    if (captures := files.all_values("sip-capture")) and not any(map(is_true, captures)):
        return f"No SIP traffic is sent to {address}, because no SIP profile sets sip-capture to yes"
    return CallSource(f"FreeSWITCH sends its SIP traffic to {address}", {"hep": {"hep": address}})


def _csv_source(files: FreeswitchFiles, timezone: str) -> CallSource | str:
    """Return the source for mod_cdr_csv; or why it is unusable, which is empty if it is not set up."""
    params = files.params("cdr_csv")
    if not files.is_loaded("cdr_csv", default=params is not None):
        return "" if params is None else "mod_cdr_csv is not loaded in modules.conf.xml"
    params = params or {}
    name = params.get("default-template", "default")
    template = files.csv_template(name)
    columns = CSV_COLUMNS if template is None and name == "default" else tuple(_VARIABLE.findall(template or ""))
    if columns[: len(CSV_COLUMNS)] != CSV_COLUMNS or not (template or "$").lstrip('"').startswith("$"):
        return f"mod_cdr_csv uses the template {name}, which needs a mapping: see docs/connect/mapping.md"
    file = Path(params.get("log-base") or files.log_folder) / "cdr-csv" / "Master.csv"
    notes = [_CSV_NOTE]
    if {*"ab"} <= {*params.get("legs", "a")}:
        notes.append("legs: each leg of a call is recorded as a separate call. Set legs to a in cdr_csv.conf.xml")
    watch = {CSV_PRESET: {"source": CSV_PRESET, "follow": str(file)}}
    sources = {"mapped": {CSV_PRESET: {"preset": CSV_PRESET, "timezone": timezone}}}
    return CallSource(f"FreeSWITCH writes its CDRs to {file}", watch, sources, notes=tuple(notes))
