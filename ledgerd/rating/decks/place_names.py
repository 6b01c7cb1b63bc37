"""Reads parts of the place names in the library ``phonenumbers``. An ordinary import loads all, which takes 100 MB."""

from collections.abc import Iterator
from importlib.util import module_from_spec, spec_from_file_location
from itertools import count
from pathlib import Path
from types import ModuleType


def load_geodata(name: str) -> ModuleType:
    """Return one module of ``phonenumbers.geodata``, without importing that package."""
    import phonenumbers

    path = Path(phonenumbers.__path__[0], "geodata", f"{name}.py")
    spec = spec_from_file_location(f"phonenumbers.geodata.{name}", path)
    assert spec is not None
    assert spec.loader is not None
    module = module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


def north_american_places() -> Iterator[tuple[str, str]]:
    """Yield each prefix of country code 1 with its English name. The library's modules are sorted by prefix."""
    for number in count():
        for prefix, names in load_geodata(f"data{number}").data.items():
            if not prefix.startswith("1"):
                return
            if "en" in names:
                yield prefix, names["en"]
