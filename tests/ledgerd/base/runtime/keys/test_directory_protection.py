"""``ledgerctl passphrase`` loses no key, leaves none plain, and changes nothing without the right passphrase."""

import ast
import itertools
import os
import shutil
from contextlib import closing

import pytest

from ledger.storage.leveldb import LevelStore
from ledgerd.base.runtime.keyfile import read_key, read_private_file, read_secret, write_secret
from ledgerd.base.runtime.keys import directory_protection, passphrases
from ledgerd.base.runtime.keys.passphrases import PassphraseError, PassphraseRequired
from ledgerd.setup.cluster import make_cluster
from tests.kits.passphrase_kit import contents_of, find_secrets, raw_secrets
from tests.kits.project_files import ROOT

KEY_NAMES = ("node.pem", "submit.pem", "secret")


@pytest.fixture
def home(tmp_path):
    return make_cluster(tmp_path / "net", ["alpha"], genesis_time_ms=0, base_port=7000).nodes[0].home


def plain_keys(home):
    return [read_private_file(home / name, "key") for name in KEY_NAMES]


def protect(phrases, home):
    phrases.give("first", "governance")
    phrases.output("passphrase", home)


def test_protecting_changing_and_removing_restores_every_file(phrases, home):
    before = contents_of(home)
    secrets = raw_secrets(home)
    assert find_secrets(secrets, before.values()) == secrets.keys()
    assert len(secrets) == 4
    protect(phrases, home)
    assert find_secrets(secrets, contents_of(home).values()) == set()
    phrases.output("passphrase", home, "--new-passphrase-file", phrases.file("second"))
    phrases.give("first")
    with pytest.raises(PassphraseError, match="wrong passphrase"):
        read_secret(home / "secret")
    phrases.give("second")
    with pytest.raises(PassphraseRequired, match="GOVERNANCE"):
        read_key(home / "govern.pem", is_dev=False)
    phrases.output("passphrase", home, "--remove")
    phrases.output("passphrase", home / "govern.pem", "--remove", "--passphrase-file", phrases.file("governance"))
    assert contents_of(home) == before


class Killed(BaseException):
    pass


@pytest.mark.parametrize(("old", "new"), [(None, "second"), ("first", "second"), ("first", None)])
def test_kill_at_any_write_loses_no_key(phrases, home, tmp_path, monkeypatch, old, new):
    keys = plain_keys(home)
    if old:
        protect(phrases, home)
    options = ["--new-passphrase-file", phrases.file(new)] if new else ["--remove"]
    replace_file = directory_protection.replace_file
    for kill_at in itertools.count():
        copy = shutil.copytree(home, tmp_path / f"copy-{kill_at}")
        writes = itertools.count()

        def replace_or_die(path, data, kill_at=kill_at, writes=writes):
            if next(writes) == kill_at:
                path.with_name(f"{path.name}.new").write_bytes(data)
                raise Killed
            replace_file(path, data)

        phrases.give(old, "governance")
        with monkeypatch.context() as patch:
            patch.setattr(directory_protection, "replace_file", replace_or_die)
            try:
                phrases.output("passphrase", copy, *options)
                break
            except Killed:
                pass
        # The marker is written first.
        phrases.give(new if new and kill_at else old)
        assert plain_keys(copy) == keys
        phrases.give(old, "governance")
        phrases.output("passphrase", copy, *options)
        phrases.give(new)
        assert plain_keys(copy) == keys
        assert list(copy.glob("*.new")) == []
        assert (b"ENCRYPTED" in (copy / "secret").read_bytes()) == bool(new)
    assert kill_at >= len(KEY_NAMES)


@pytest.mark.parametrize(("given", "message"), [(None, "a passphrase is required"), ("other", "wrong passphrase")])
def test_wrong_or_missing_passphrase_changes_nothing(phrases, home, given, message):
    protect(phrases, home)
    before = contents_of(home)
    phrases.give(given)
    for words in (
        ["passphrase", home, "--remove"],
        ["passphrase", home, "--new-passphrase-file", phrases.file("second")],
        ["keygen", home / "next.pem"],
    ):
        assert f"{home}: {message}" in phrases.refusal(*words)
    assert contents_of(home) == before


def test_unsafe_choices_are_refused(phrases, home):
    (home / "phrase").write_text("inside\n")
    before = contents_of(home)
    phrases.give("first")
    assert "govern.pem: a new passphrase is required" in phrases.refusal("passphrase", home)
    phrases.give("first", "first")
    assert "different passphrase" in phrases.refusal("passphrase", home)
    phrases.give(None, "governance")
    assert "inside the directory" in phrases.refusal("passphrase", home, "--new-passphrase-file", home / "phrase")
    assert "invalid new passphrase" in phrases.refusal("passphrase", home, "--new-passphrase-file", os.devnull)
    assert contents_of(home) == before
    phrases.give("first", "governance")
    with closing(LevelStore(home / "data")):
        assert "Stop the program" in phrases.refusal("passphrase", home)
    assert (home / "secret").read_bytes() == before[home / "secret"]


def test_damaged_key_is_not_called_a_wrong_passphrase(phrases, home):
    protect(phrases, home)
    lines = (home / "node.pem").read_bytes().splitlines(keepends=True)
    (home / "node.pem").write_bytes(b"".join([*lines[:3], lines[3].swapcase(), *lines[4:]]))
    before = contents_of(home)
    assert "node.pem: the encrypted file is damaged" in phrases.refusal("passphrase", home, "--remove")
    assert contents_of(home) == before


def test_new_keys_in_a_protected_directory_are_encrypted(phrases, home):
    protect(phrases, home)
    for words in (["next.pem"], ["log.pem", "--log"], ["phone", "--secret"], ["govern-2.pem"]):
        phrases.output("keygen", home / words[0], *words[1:])
        assert b"ENCRYPTED" in (home / words[0]).read_bytes()
    phrases.output("passphrase", home, "--new-passphrase-file", phrases.file("second"))
    phrases.give("second")
    assert len(read_secret(home / "phone")) == 32
    assert "GOVERNANCE" in phrases.refusal("key", "show", home / "govern-2.pem")


def test_passphrase_comes_from_a_credential_or_the_terminal(phrases, home, tmp_path, monkeypatch):
    keys = plain_keys(home)
    protect(phrases, home)
    phrases.give()
    (tmp_path / "ledgerd.passphrase").write_bytes(b"\xef\xbb\xbffirst\r\n")
    with monkeypatch.context() as patch:
        patch.setenv("CREDENTIALS_DIRECTORY", str(tmp_path))
        assert plain_keys(home) == keys
    questions = []
    monkeypatch.setattr(passphrases, "can_prompt", lambda: True)
    monkeypatch.setattr("getpass.getpass", lambda question: questions.append(question) or "first")
    assert plain_keys(home) == keys
    write_secret(home / "other.secret", bytes(32))
    assert questions == [f"Passphrase for {home}: "]


KEY_CALLS = {"to_pem", "from_pem", "load_pem_private_key", "load_der_private_key", "private_bytes", "load_cert_chain"}
KEY_HANDLERS = {
    "base/runtime/keyfile.py": "reads and writes key files",
    "base/runtime/keys/envelope.py": "encrypts them",
    "audit/transparency_log/signed_notes.py": "the log key's class, which has no files",
    "carrier/settlement/messages/key_store.py": "encrypted with the member secret",
    "carrier/audit/shared/letters.py": "encrypted with the member secret",
    "client/own_number_keys.py": "a customer's key",
    "cli/ctl/number_certificates.py": "a customer's key",
}
GATEWAYS = {"read_private_file", "stored_keys", "stored_secret", "tls_password", "plain_contents"}


def test_no_module_handles_a_private_key_without_the_key_module():
    bypassing = set()
    for path in (ROOT / "ledgerd").rglob("*.py"):
        source = path.read_text()
        if any(name in source for name in KEY_CALLS):
            calls = (node.func for node in ast.walk(ast.parse(source)) if isinstance(node, ast.Call))
            names = {getattr(call, "attr", getattr(call, "id", "")) for call in calls}
            if names & KEY_CALLS and not names & GATEWAYS:
                bypassing.add(str(path.relative_to(ROOT / "ledgerd")))
    assert bypassing - KEY_HANDLERS.keys() == set()


def test_a_wrong_passphrase_for_a_governance_key_is_not_called_damage(phrases, home):
    protect(phrases, home)
    phrases.give("first", "other")
    with pytest.raises(PassphraseError, match="wrong passphrase"):
        read_key(home / "govern.pem", is_dev=False)
