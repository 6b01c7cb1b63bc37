"""Finds out where a FreeSWITCH server stores its call records, or sends its SIP traffic.

It reads json_cdr.conf.xml, xml_cdr.conf.xml and sofia.conf.xml.

Source: the sample configurations and the source of mod_json_cdr, mod_xml_cdr and mod_sofia.
"""

from __future__ import annotations

import re
from pathlib import Path
from typing import Final

from ledger.errors import ConfigError
from ledgerd.agent.discovery.source import CallSource, read_config

CDR_MODULES: Final = {
    "json_cdr.conf.xml": ("freeswitch", "*.cdr.json"),
    "xml_cdr.conf.xml": ("freeswitch-xml", "*.cdr.xml"),
}
"""The configuration files of the modules that write call records.

With each: the agent's name of the record format, and the pattern of the record files' names.
"""
LOG_FOLDERS: Final = (Path("/var/log/freeswitch"), Path("/usr/local/freeswitch/log"))
_PARAM: Final = re.compile(r'<param\s+name="([^"]+)"\s+value="([^"]*)"')
_COMMENT: Final = re.compile(r"<!--.*?-->", re.DOTALL)
_CAPTURE: Final = re.compile(r"(?:udp|tcp):([^;:]+|\[[^\]]+\]):([0-9]{1,5})")


def read_freeswitch_config(path: Path) -> CallSource:
    """Return where FreeSWITCH stores its calls, from a module's configuration file or the folder with these files.

    Raises ConfigError if it neither stores them in files nor mirrors its SIP traffic to an agent.
    """
    folder = path if path.is_dir() else path.parent
    folder = folder / "autoload_configs" if (folder / "autoload_configs").is_dir() else folder
    files = [path] if path.is_file() else [folder / name for name in (*CDR_MODULES, "sofia.conf.xml")]
    for file in files:
        params = dict(_PARAM.findall(_COMMENT.sub("", read_config(file)))) if file.is_file() else {}
        mirror = _CAPTURE.match(params.get("capture-server", ""))
        if mirror:
            watch = {"hep": {"hep": f"{mirror[1]}:{mirror[2]}"}}
            return CallSource(f"FreeSWITCH sends its SIP traffic to {mirror[1]}:{mirror[2]}", watch)
        if file.name in CDR_MODULES and (directory := _find_call_folder(params, file.name)) is not None:
            source, pattern = CDR_MODULES[file.name]
            watch = {source: {"source": source, "directory": str(directory), "pattern": pattern}}
            return CallSource(f"FreeSWITCH writes its CDRs to {directory}", watch)
    hint = "Set log-dir for mod_json_cdr, or point it at the agent as described in docs/connect/freeswitch.md"
    raise ConfigError("FreeSWITCH does not write CDRs to a directory", where=str(path), hint=hint)


def _find_call_folder(params: dict[str, str], file: str) -> Path | None:
    """Return the folder to which a module writes call records, None if it only posts them to a URL.

    A relative path is below the folder of the logs.
    """
    named = params.get("log-dir", params.get("err-log-dir"))
    if named is None:
        return None
    logs = next((path for path in LOG_FOLDERS if path.is_dir()), LOG_FOLDERS[0])
    named = re.sub(r"\$\$?\{log_dir\}", str(logs), named)
    return logs / (named or file.partition(".")[0])
