"""``ledgerctl erasures`` where there is nothing to show."""

from typing import Any

import pytest
from typer.testing import CliRunner

from ledgerd.cli.ledgerctl import app
from ledgerd.remote import ApiFault


class Node:
    """Knows one member, who has erased nothing."""

    def __init__(self, _url: str) -> None:
        pass

    def get(self, path: str) -> Any:
        if path == "/v1/members/carrier-b":
            raise ApiFault("no such member", status=404)
        return {"erasures": [], "from_height": 1, "final_height": 3, "is_more": False}


def test_mistyped_name_is_not_reported_as_no_erasures(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ledgerd.remote.Client", Node)
    assert CliRunner().invoke(app, ["erasures", "carrier-a"]).stdout == "no erasures on the chain for carrier-a\n"
    mistyped = CliRunner().invoke(app, ["erasures", "carrier-b"])
    assert (mistyped.stdout, str(mistyped.exception)) == ("", "no such member")
