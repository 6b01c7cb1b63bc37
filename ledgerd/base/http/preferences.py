"""Reads the ``Prefer`` header of RFC 7240. A server that does not know a preference ignores it."""

from aiohttp import web


def read_preferences(request: web.Request) -> dict[str, str]:
    """Return the value of each preference by its lower-case name; it is empty for one without a value."""
    preferences: dict[str, str] = {}
    for preference in ",".join(request.headers.getall("Prefer", ())).lower().split(","):
        name, _, value = preference.partition(";")[0].partition("=")
        preferences.setdefault(name.strip(), value.strip(' "'))
    return preferences
