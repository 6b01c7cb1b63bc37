"""SoftHSM2 tokens in a temporary directory, and a module around them that adds faults."""

import shutil
import subprocess
from contextlib import contextmanager
from importlib.util import find_spec
from pathlib import Path
from urllib.parse import quote

import pytest

MODULE = Path("/usr/lib/softhsm/libsofthsm2.so")
FIRST = "ledger one"
needs_softhsm = pytest.mark.skipif(
    not (MODULE.exists() and shutil.which("softhsm2-util") and find_spec("pkcs11")),
    reason="Debian package missing: softhsm2",
)


class SoftToken:
    def __init__(self, folder, module):
        self.folder = folder
        self.module = module
        self._tokens = folder / "tokens"
        self._tokens.mkdir()
        self._folders = {}
        self.config = folder / "softhsm2.conf"
        self.config.write_text(f"directories.tokendir = {self._tokens}\nlog.level = ERROR\n")
        self.pin = folder / "pin"
        self.pin.write_text("246810\n")

    def add(self, name):
        command = ["softhsm2-util", "--init-token", "--free", "--label", name, "--pin", "246810", "--so-pin", "1357"]
        subprocess.run(command, check=True, capture_output=True)
        (self._folders[name],) = set(self._tokens.iterdir()) - set(self._folders.values())

    def uri(self, label, name=FIRST):
        return f"pkcs11:token={quote(name)};object={label}?module-path={self.module}&pin-source=file://{self.pin}"

    @contextmanager
    def removed(self, name=FIRST):
        away = self._folders[name].rename(self._tokens.with_name("away"))
        try:
            yield
        finally:
            away.rename(self._folders[name])

    @contextmanager
    def fault(self, name):
        """Switch on one of the faults of faulty_token.c."""
        (self.folder / name).touch()
        try:
            yield
        finally:
            (self.folder / name).unlink()

    def calls(self, name):
        """Return how many calls of a function of faulty_token.c have begun."""
        log = self.folder / "calls"
        return log.read_text().split().count(name) if log.exists() else 0


@contextmanager
def _token_of(module_path, tmp_path_factory, monkeypatch):
    from ledgerd.base.runtime.keys.token_key import keys_in_use
    from ledgerd.base.runtime.keys.token_module import module_at
    from ledgerd.base.runtime.keys.token_uri import parse_token_uri

    token = SoftToken(tmp_path_factory.mktemp("softhsm"), module_path)
    monkeypatch.setenv("SOFTHSM2_CONF", str(token.config))
    monkeypatch.setenv("FAULTY_TOKEN", str(token.folder))
    token.add(FIRST)
    yield token
    for key in list(keys_in_use):
        key.problem = ""
    # The module reads its configuration when it is initialised.
    module = module_at(str(module_path.resolve()))
    module.submit(parse_token_uri(token.uri("any")), module._reset).result()


@pytest.fixture
def token(tmp_path_factory, monkeypatch):
    with _token_of(MODULE, tmp_path_factory, monkeypatch) as token:
        yield token


@pytest.fixture(scope="session")
def faulty_module(tmp_path_factory):
    if not shutil.which("cc"):
        pytest.skip("Debian package missing: gcc")
    path = tmp_path_factory.mktemp("module") / "faulty_token.so"
    source = Path(__file__).with_name("faulty_token.c")
    subprocess.run(["cc", "-shared", "-fPIC", f'-DSOFTHSM="{MODULE}"', "-o", path, source, "-ldl"], check=True)
    return path


@pytest.fixture
def faulty_token(faulty_module, tmp_path_factory, monkeypatch):
    with _token_of(faulty_module, tmp_path_factory, monkeypatch) as token:
        yield token
