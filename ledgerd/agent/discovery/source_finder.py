"""Finds out how an agent can read calls from an address, a file or a folder, such as a platform's configuration.

Source: docs/connect/connect.md.
"""

import errno
import os
from pathlib import Path
from typing import Final

from ledger.errors import ConfigError
from ledger.storage.durable_files import is_directory, is_present
from ledgerd.agent.discovery import asterisk_config, freeswitch_config
from ledgerd.agent.discovery.sip_proxy_config import is_sip_proxy_config, read_sip_proxy_config
from ledgerd.agent.discovery.source import CallSource, read_config
from ledgerd.base.kafka.topic_address import is_topic_address
from ledgerd.cdr.databases.address import is_database_address, parse_database_address

PLATFORM_CONFIGS: Final = (
    "/etc/kamailio/kamailio.cfg",
    "/etc/opensips/opensips.cfg",
    "/etc/asterisk",
    "/etc/freeswitch",
    "/usr/local/etc/kamailio/kamailio.cfg",
    "/usr/local/etc/opensips/opensips.cfg",
    "/usr/local/freeswitch/conf",
    "/usr/local/freeswitch/etc/freeswitch",
)
"""The usual paths of the platforms' configurations, as Linux packages and builds from source install them."""
CSV_FOLDERS: Final = frozenset({"cdr-csv", "cdr-custom"})
"""Folders in which Asterisk and FreeSWITCH keep appending to Master.csv, and copy some of its rows to other files."""
LISTENING_SCHEMES: Final = frozenset({"hep", "radius"})
"""Schemes of addresses at which the agent itself listens for calls. The agent's options have the same names."""


def local_timezone() -> str:
    """Return the IANA name of this machine's time zone, ``UTC`` if it has none."""
    name = os.environ.get("TZ", "").lstrip(":") or str(Path("/etc/localtime").resolve()).partition("zoneinfo/")[2]
    return "UTC" if name in {"", "Etc/UTC", "Etc/GMT", "Universal"} else name


def find_call_source(location: str, timezone: str) -> CallSource:
    """Return how an agent can read the calls of ``location``: an address, a file or a folder.

    timezone: of the platform's clock, if its configuration does not tell. Raises ConfigError if no calls are found.
    """
    if is_database_address(location):
        address = str(parse_database_address(location, where="PLACE"))
        return CallSource(f"the database {address}", {"calls": {"database": address}})
    if is_topic_address(location):
        return CallSource(f"the topic {location}", {"calls": {"topic": location}})
    scheme, _, address = location.partition("://")
    if scheme in LISTENING_SCHEMES:
        return CallSource(f"the traffic received on {address}", {scheme: {scheme: address}})
    path = Path(location).expanduser().absolute()
    if not is_present(path):
        raise ConfigError("no such file or directory", where=location, expected="a file, a directory or a URL")
    return _find_in_folder(path, timezone) if is_directory(path) else _find_in_file(path, timezone)


def _find_in_folder(path: Path, timezone: str) -> CallSource:
    """Return how to read the calls of a folder that contains a platform's configuration, or files of CDRs."""
    # Otherwise the error would name the first file that is looked for, which need not exist.
    if not os.access(path, os.X_OK, effective_ids=True):
        raise PermissionError(errno.EACCES, os.strerror(errno.EACCES), str(path))
    for name in ("kamailio.cfg", "opensips.cfg"):
        if (path / name).is_file():
            return read_sip_proxy_config(path / name, timezone)
    if any((path / name).is_file() for name in asterisk_config.CONFIG_FILES):
        return asterisk_config.read_asterisk_config(path, timezone)
    if freeswitch_config.is_freeswitch_folder(path):
        return freeswitch_config.read_freeswitch_config(path, timezone)
    if path.name in CSV_FOLDERS and (path / "Master.csv").is_file():
        return _find_in_file(path / "Master.csv", timezone)
    return CallSource(f"the files in {path}", {"calls": {"directory": str(path)}})


def _find_in_file(path: Path, timezone: str) -> CallSource:
    """Return how to read the calls of a file, which is a platform's configuration or contains CDRs."""
    if path.name in asterisk_config.CONFIG_FILES:
        return asterisk_config.read_asterisk_config(path, timezone)
    if path.name.endswith(".conf.xml") or path.name == "freeswitch.xml":
        return freeswitch_config.read_freeswitch_config(path, timezone)
    if path.suffix in {".cfg", ".conf", ".properties", ".m4"}:
        if is_sip_proxy_config(path):
            return read_sip_proxy_config(path, timezone)
        if "bootstrap.servers" in read_config(path):
            hint = "Run: ledgerctl connect kafka://HOST:PORT/TOPIC --kafka-config " + str(path)
            raise ConfigError("a Kafka topic is required in addition to this file", where=str(path), hint=hint)
        raise ConfigError(
            "unrecognised configuration file", where=str(path), expected="a file listed in docs/connect/connect.md"
        )
    return CallSource(f"the calls in {path}", {"calls": {"follow": str(path)}})


def find_platform_configs() -> list[str]:
    """Return the paths of the platforms' configurations that exist on this machine."""
    return [place for place in PLATFORM_CONFIGS if Path(place).exists()]
