"""Reads docs/reference/api-roles.md as a model of who gets an answer from which route."""

import re
from pathlib import Path

ROUTES_MD = (Path(__file__).parents[2] / "docs" / "reference" / "api-roles.md").read_text()
INCLUDED = {
    "cdr": set(),
    "transactions": set(),
    "calls": set(),
    "registrations": set(),
    "read": set(),
    "private": {"read"},
    "settle-read": {"read"},
    "settle": {"settle-read", "read"},
    "submit": {"cdr", "transactions", "calls", "registrations"},
}
"""Each role, and the others that it includes."""
_VALUES = {
    "block": "1", "chain": "beta", "directory": "lib", "file": "dom.js", "id": "ab" * 16, "index": "0", "level": "0",
    "member": "alpha", "member_id": "alpha", "name": "kamailio-1", "number": "0", "partner": "beta",
    "month": "2026-11", "period": "2026-12", "source": "freeswitch", "task_id": "1", "tile": "000", "upload": "1",
}  # fmt: skip


def _read_table(heading):
    section = ROUTES_MD.partition(f"\n## {heading}\n")[2].partition("\n## ")[0]
    rows = re.findall(r"^\| ([^|]+) \| (`[A-Z]+ /.+) \|$", section, flags=re.MULTILINE)
    found = [(route, needs) for needs, routes in rows for route in re.findall(r"`([A-Z]+) (/\S*)`", routes)]
    assert len(found) == len(dict(found)), "a route has two rows"
    return dict(found)


CHAIN_TABLE = _read_table("A node or chain")
SERVICE_TABLE = _read_table("The service")


def fill(path):
    """Return a path with a value for each parameter."""
    path = path.replace("/explorer/{file}", "/explorer/app.js")
    return re.sub(r"{(\w+)}", lambda name: _VALUES.get(name[1], "ab" * 32), path)


def roles_in(needs):
    return [name for name in re.findall(r"`([\w-]+)`", needs) if name in INCLUDED]


def expected_status(needs, role):
    """Return 401 or 403 for a refusal, or 200. role: the token's only one; None without a token."""
    if needs.startswith("nothing"):
        return 200
    if role is None:
        return 401
    has = [name in {role, *INCLUDED[role]} for name in roles_in(needs)]
    return 200 if (any(has) if " or " in needs else all(has)) else 403
