"""A SoftHSM2 token in a temporary directory."""

import shutil
import subprocess
from contextlib import contextmanager
from importlib.util import find_spec
from pathlib import Path

import pytest

MODULE = Path("/usr/lib/softhsm/libsofthsm2.so")
needs_softhsm = pytest.mark.skipif(
    not (MODULE.exists() and shutil.which("softhsm2-util") and find_spec("pkcs11")),
    reason="Debian package missing: softhsm2",
)


class SoftToken:
    def __init__(self, folder):
        self._tokens = folder / "tokens"
        self._tokens.mkdir()
        self.config = folder / "softhsm2.conf"
        self.config.write_text(f"directories.tokendir = {self._tokens}\nlog.level = ERROR\n")
        self.pin = folder / "pin"
        self.pin.write_text("246810\n")

    def uri(self, label):
        return f"pkcs11:token=ledger%20one;object={label}?module-path={MODULE}&pin-source=file://{self.pin}"

    @contextmanager
    def removed(self):
        (folder,) = self._tokens.iterdir()
        away = folder.rename(self._tokens.with_name("away"))
        try:
            yield
        finally:
            away.rename(folder)


@pytest.fixture
def token(tmp_path_factory, monkeypatch):
    from ledgerd.base.runtime.keys.token_module import module_at
    from ledgerd.base.runtime.keys.token_uri import parse_token_uri

    token = SoftToken(tmp_path_factory.mktemp("softhsm"))
    monkeypatch.setenv("SOFTHSM2_CONF", str(token.config))
    command = [
        "softhsm2-util",
        "--init-token",
        "--free",
        "--label",
        "ledger one",
        "--pin",
        "246810",
        "--so-pin",
        "1357",
    ]
    subprocess.run(command, check=True, capture_output=True)
    yield token
    # The module reads its configuration when it is initialised.
    module = module_at(str(MODULE.resolve()))
    module.submit(parse_token_uri(token.uri("any")), module._reset).result()
