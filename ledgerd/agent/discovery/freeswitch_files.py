"""Reads the settings of FreeSWITCH's modules from its configuration files.

The files are searched as text, because FreeSWITCH accepts much that is not well-formed XML.
"""

import html
import re
from pathlib import Path
from typing import Final

from ledgerd.agent.discovery.source import read_config

PACKAGE_LOG_FOLDER: Final = Path("/var/log/freeswitch")

_FILES: Final = ("freeswitch.xml", "vars.xml", "autoload_configs/*.xml", "sip_profiles/*.xml", "*.conf.xml")
_COMMENT: Final = re.compile(r"<!--.*?-->", re.DOTALL)
_ATTRIBUTE: Final = re.compile(r"""([\w-]+)\s*=\s*(?:"([^"]*)"|'([^']*)')""")
_GLOBAL_VARIABLE: Final = re.compile(r"\$\$\{(\w+)\}")
_TRUE: Final = frozenset({"yes", "on", "true", "t", "enabled", "active", "allow", "1"})


def is_true(value: str) -> bool:
    """Return whether FreeSWITCH reads a setting as true."""
    return value.lower() in _TRUE


class FreeswitchFiles:
    """The configuration of one FreeSWITCH server.

    Attributes:
        log_folder: the folder that relative paths of CDRs refer to.
    """

    def __init__(self, folder: Path) -> None:
        """Read the files in FreeSWITCH's configuration folder, or in its ``autoload_configs``. Raises ConfigError."""
        folder = folder.parent if folder.name == "autoload_configs" else folder
        paths = [path for pattern in _FILES for path in sorted(folder.glob(pattern)) if path.is_file()]
        self._text = "\n".join(_COMMENT.sub("", read_config(path)) for path in paths)
        self.log_folder = _find_log_folder(folder)
        self._variables = {"log_dir": str(self.log_folder), "conf_dir": str(folder), "temp_dir": "/tmp"}  # noqa: S108 - FreeSWITCH's default
        for tag in _tags("X-PRE-PROCESS", self._text):
            if tag.get("cmd") == "set":
                name, _, value = tag.get("data", "").partition("=")
                self._variables[name] = self._expand(value)

    def params(self, module: str) -> dict[str, str] | None:
        """Return the settings of a module, such as ``json_cdr``; None if it has no configuration."""
        section = self._section(module)
        if section is None:
            return None
        return {tag.get("name", "").lower(): self._expand(tag.get("value", "")) for tag in _tags("param", section)}

    def all_values(self, name: str) -> list[str]:
        """Return the values of a setting in all modules and SIP profiles."""
        return [self._expand(tag.get("value", "")) for tag in _tags("param", self._text) if tag.get("name") == name]

    def is_loaded(self, module: str, *, default: bool = True) -> bool:
        """Return whether FreeSWITCH loads a module when it starts; ``default`` if there is no list of modules."""
        if self._section("modules") is None:
            return default
        loaded = {Path(tag.get("module", "")).stem for tag in _tags("load", self._text)}
        return f"mod_{module}" in loaded

    def csv_template(self, name: str) -> str | None:
        """Return a template of mod_cdr_csv; None if its configuration does not define it."""
        return _content("template", name, self._section("cdr_csv") or "")

    def _section(self, module: str) -> str | None:
        return _content("configuration", f"{module}.conf", self._text)

    def _expand(self, value: str) -> str:
        return _GLOBAL_VARIABLE.sub(lambda match: self._variables.get(match[1], match[0]), value)


def _tags(element: str, text: str) -> list[dict[str, str]]:
    """Return the attributes of each element with this name."""
    return [
        {name: html.unescape(double or single) for name, double, single in _ATTRIBUTE.findall(attributes)}
        for attributes in re.findall(rf"""<{element}\s((?:"[^"]*"|'[^']*'|[^>"'])*)>""", text)
    ]


def _content(element: str, name: str, text: str) -> str | None:
    """Return the content of the first element whose attribute ``name`` has this value; None if there is none."""
    pattern = rf"""<{element}\s[^>]*?\bname=["']{re.escape(name)}["'][^>]*>(.*?)</{element}>"""
    match = re.search(pattern, text, re.DOTALL)
    return match[1].strip() if match else None


def _find_log_folder(config_folder: Path) -> Path:
    """Return the log folder of the installation that a configuration folder belongs to.

    A build from source has ``PREFIX/conf`` and ``PREFIX/log``, or ``PREFIX/etc/freeswitch`` and
    ``PREFIX/var/log/freeswitch``.
    """
    if config_folder.name == "conf":
        candidate = config_folder.parent / "log"
    else:
        candidate = config_folder.parent.parent / "var" / "log" / "freeswitch"
    return candidate if candidate.is_dir() else PACKAGE_LOG_FOLDER
