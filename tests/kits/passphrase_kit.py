"""Passphrases for tests, and a search for keys and secrets that does not use the code under test."""

import base64
import json
import re
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import load_pem_private_key
from typer.testing import CliRunner

from ledgerd.base.runtime.keys import envelope, passphrases
from ledgerd.cli import ledgerctl

KEYS = "LEDGERD_PASSPHRASE_FILE"
GOVERNANCE = "LEDGERD_GOVERNANCE_PASSPHRASE_FILE"


class Passphrases:
    """Writes passphrases to files, and runs commands as separate processes would see them."""

    def __init__(self, folder, monkeypatch):
        self._folder = folder
        self._monkeypatch = monkeypatch

    def file(self, text):
        path = self._folder / f"{text}.txt"
        path.write_text(text + "\n")
        return path

    def give(self, keys=None, governance=None):
        """Forget what this process knows, and configure these passphrases."""
        passphrases._process.known.clear()
        for variable, text in ((KEYS, keys), (GOVERNANCE, governance)):
            # Also if it is then deleted, so that whatever a command sets is undone.
            self._monkeypatch.setenv(variable, str(self.file(text)) if text else "")
            if not text:
                self._monkeypatch.delenv(variable)

    def run(self, *words):
        return CliRunner().invoke(ledgerctl.app, list(map(str, words)))

    def output(self, *words):
        result = self.run(*words)
        assert result.exit_code == 0, (result.output, result.exception)
        return result.output

    def refusal(self, *words):
        result = self.run(*words)
        assert result.exit_code != 0, result.output
        return f"{result.output}{result.exception}"


@pytest.fixture
def phrases(tmp_path_factory, monkeypatch):
    # The fewest rounds that have the same encoding.
    monkeypatch.setattr(envelope, "ROUNDS", 32_768)
    helper = Passphrases(tmp_path_factory.mktemp("passphrases"), monkeypatch)
    helper.give()
    yield helper
    helper.give()


def contents_of(folder):
    return {path: path.read_bytes() for path in sorted(Path(folder).rglob("*")) if path.is_file()}


def raw_secrets(folder):
    """Return the 32 bytes of each private key and secret in plain files, invitations included, by where they are."""
    secrets = {}
    for path, data in contents_of(folder).items():
        texts = [data]
        if path.parent.name == "invitations":
            keys = json.loads(data)["keys"]
            secrets[f"{path}:secret"] = base64.b64decode(keys["secret"])
            texts = [base64.b64decode(keys[name]) for name in ("node", "submit")]
        elif path.name == "secret":
            secrets[str(path)] = bytes.fromhex(data.decode())
        for index, text in enumerate(texts):
            if pem := re.search(rb"-----BEGIN PRIVATE KEY-----[^-]+-----END PRIVATE KEY-----", text):
                key = load_pem_private_key(pem[0], None)
                is_ec = isinstance(key, ec.EllipticCurvePrivateKey)
                secrets[f"{path}:{index}"] = (
                    key.private_numbers().private_value.to_bytes(32) if is_ec else key.private_bytes_raw()
                )
    return secrets


def _forms_of(data):
    """Yield the bytes, their hex, and their base64 at each alignment, without the characters that neighbours affect."""
    yield from (data, data.hex().encode(), data.hex().upper().encode())
    for shift in range(3):
        for encode in (base64.b64encode, base64.urlsafe_b64encode):
            yield encode(bytes(shift) + data)[4:-4]


def find_secrets(secrets, contents):
    """Return the names of the secrets that occur in some bytes, also as PEM within base64, as JSON stores bytes."""
    texts = []
    for data in contents:
        nested = [base64.b64decode(run[: len(run) // 4 * 4]) for run in re.findall(rb'"([A-Za-z0-9+/]{100,})=*"', data)]
        texts += [data, *(text.replace(b"\n", b"") for text in (data, *nested))]
    return {name for name, raw in secrets.items() if any(form in text for form in _forms_of(raw) for text in texts)}
