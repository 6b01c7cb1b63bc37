"""Programs written against the documented imports of earlier releases go on, and are told the new names."""

from __future__ import annotations

import subprocess
import sys
from importlib import import_module

import pytest

import ledgerd.audit.light
import ledgerd.own_number
import ledgerd.remote


@pytest.mark.parametrize(
    ("module", "names", "now"),
    [
        ("node.client", ["ApiFault", "Handed"], ledgerd.remote),
        ("audit.light", ledgerd.audit.light.__all__, ledgerd.audit.light),
    ],
)
def test_deprecated_modules_warn_and_export_their_documented_names(
    module: str, names: list[str], now: object, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delitem(sys.modules, module, raising=False)
    with pytest.warns(DeprecationWarning, match=f"{module} is now ledgerd"):
        earlier = import_module(module)
    assert [getattr(earlier, name) for name in names] == [getattr(now, name) for name in names]


@pytest.mark.filterwarnings("ignore:node.client is now")
def test_the_earlier_client_keeps_its_names(monkeypatch):
    monkeypatch.setattr(ledgerd.remote.Client, "submit", lambda _self, records, **options: [*records, options["path"]])
    monkeypatch.setattr(ledgerd.remote.Client, "stream_body", lambda _self, path: f"body of {path}")
    client = import_module("node.client").Client("http://127.0.0.1:1")
    assert client.submit([1]) == client.submit(documents=[1]) == client.submit(records=[1]) == [1, "/v1/records"]
    assert client.submit(documents=[], path="/v1/ingest/kamailio") == ["/v1/ingest/kamailio"]
    assert client.pieces("/v1/export") == "body of /v1/export"
    with pytest.raises(TypeError, match="either documents or records"):
        client.submit()


def test_the_independent_audit_runs_under_its_earlier_name() -> None:
    done = subprocess.run(
        [sys.executable, "-m", "audit.reference", "--help"], capture_output=True, text=True, timeout=60, check=False
    )
    assert done.stderr.splitlines()[0] == "audit.reference is now ledgerd.audit.reference"
    assert done.stdout.startswith("usage: python -m ledgerd.audit.reference")


def test_own_number_exports_its_documented_names() -> None:
    assert {"Call", "OwnNumber", "Screen"} <= set(ledgerd.own_number.__all__)
