"""Builds the single HTML file that verifies statements offline, from the explorer's modules."""

import json
import posixpath
import re
from base64 import b64encode
from hashlib import sha256
from importlib.resources import files
from string import Template
from typing import Final

_ENTRY: Final = "statement/page.js"
_IMPORT: Final = re.compile(r'(?<= from ")\.[\w./]+\.js(?=";)')


def render_verifier_page() -> bytes:
    """Return the page. Browsers load no modules from local files, so an import map has them as data URLs."""
    modules: dict[str, str] = {}
    _add_module(_ENTRY, modules)
    import_map = json.dumps({"imports": modules}, indent=1)
    map_hash = b64encode(sha256(import_map.encode()).digest()).decode()
    template = Template(files(__package__).joinpath("page.html").read_text("utf-8"))
    return template.substitute(import_map=import_map, map_hash=map_hash, entry=modules[_ENTRY]).encode()


def _add_module(name: str, modules: dict[str, str]) -> None:
    def add_imported(match: re.Match[str]) -> str:
        imported = posixpath.normpath(posixpath.join(posixpath.dirname(name), match[0]))
        if imported not in modules:
            _add_module(imported, modules)
        return imported

    source = _IMPORT.sub(add_imported, files("ledgerd").joinpath(f"explorer/{name}").read_text("utf-8"))
    modules[name] = f"data:text/javascript;base64,{b64encode(source.encode()).decode()}"
