"""``node init`` and ``node join`` leave a directory that a node accepts, and never lose a key or an edit."""

import json
import os
import shutil
from pathlib import Path

import pytest

from ledger.genesis import chain_id_of, genesis_from_json
from ledgerd.base.http.certificates import read_certificate
from ledgerd.base.runtime.keyfile import read_key, read_secret, read_tokens
from ledgerd.setup import carrier_location, node_creation
from ledgerd.setup.config.options import load_config
from ledgerd.setup.member_file import read_member_file
from tests.kits.passphrase_kit import contents_of, phrases, raw_secrets  # noqa: F401
from tests.kits.token_kit import needs_softhsm, token  # noqa: F401

PACKAGE_CONFIG = Path(__file__).parents[4] / "scripts/packaging/node.toml"


@pytest.fixture
def ctl(phrases, tmp_path, monkeypatch):  # noqa: F811
    (tmp_path / "desk").mkdir()
    monkeypatch.chdir(tmp_path / "desk")
    return phrases


@pytest.fixture
def home(tmp_path):
    return tmp_path / "alpha"


def init(ctl, home, *options):
    return ctl.output("node", "init", home.name, "--home", home, "--endpoint", f"{home.name}.example", *options)


def config_of(home):
    return load_config({}, {}, home / "node.toml")


def found(ctl, *names, out="genesis.json"):
    members = [word for name in names for word in ("--member", f"{name}.member.json:100")]
    ctl.output("genesis", "new", "--name", Path(out).stem, "--out", out, *members)
    return chain_id_of(genesis_from_json(Path(out).read_bytes())).hex()


def test_init_replaces_the_packages_config_with_one_whose_files_exist(ctl, home):
    home.mkdir()
    shutil.copy(PACKAGE_CONFIG, home)
    printed = init(ctl, home, "--country", "gb")
    config, member = config_of(home), read_member_file("alpha.member.json")
    assert sorted(path.name for path in Path().iterdir()) == ["alpha.member.json", "govern-alpha.pem"]
    keys = (config.key, config.submit_key, Path("govern-alpha.pem"))
    assert tuple(read_key(path, is_dev=False).public_key for path in keys) == member.keys
    assert (
        (member.endpoint, member.zone) == (config.endpoint, config.site_country) == ("wss://alpha.example:9090", "GB")
    )
    assert (str(config.listen), len(read_secret(config.member_secret))) == ("*:9090", 32)
    assert [entry.name for entry in read_tokens(config.tokens)] == ["operator"]
    assert read_certificate(config.tls_certificate, config.tls_key)
    assert {path.stat().st_mode & 0o077 for path in (*home.iterdir(), keys[2])} == {0}
    assert member.fingerprint in printed
    assert member.fingerprint in ctl.output("key", "show", "alpha.member.json")


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give files away")
def test_files_belong_to_the_directorys_owner(ctl, home):
    home.mkdir()
    os.chown(home, 4321, 4321)
    init(ctl, home)
    ctl.output("node", "join", "genesis.json", "--home", home, "--chain-id", found(ctl, "alpha"))
    assert {path.stat().st_uid for path in home.iterdir()} == {4321}
    assert Path("govern-alpha.pem").stat().st_uid == 0


def test_refusals_change_nothing(ctl, home, tmp_path, monkeypatch):
    home.mkdir()
    (home / "node.toml").write_text(PACKAGE_CONFIG.read_text() + "# mine\n")
    init(ctl, tmp_path / "beta")
    before = contents_of(tmp_path)
    assert "already configured" in ctl.refusal("node", "init", "alpha", "--home", home)
    assert "already configured" in ctl.refusal("node", "init", "beta", "--home", tmp_path / "beta")
    assert "other keys" in ctl.refusal("node", "init", "beta", "--home", tmp_path / "other")
    assert "must not be in the node's directory" in ctl.refusal("node", "init", "gamma", "--home", ".")
    assert contents_of(tmp_path) == before


@pytest.mark.parametrize("writes", range(12))
def test_interrupted_init_can_be_repeated_and_keeps_its_keys(ctl, home, tmp_path, monkeypatch, writes):
    write = node_creation.replace_file
    turns = iter(range(writes))

    def write_until_interrupted(*arguments, **options):
        if next(turns, None) is None:
            raise OSError(28, "No space left on device")
        write(*arguments, **options)

    with monkeypatch.context() as patch:
        patch.setattr(node_creation, "replace_file", write_until_interrupted)
        ctl.refusal("node", "init", "alpha", "--home", home)
    before = raw_secrets(tmp_path)
    init(ctl, home)
    assert before.items() <= raw_secrets(tmp_path).items()
    assert read_member_file("alpha.member.json").keys[0] == read_key(home / "node.pem", is_dev=False).public_key
    ctl.output("node", "join", "genesis.json", "--home", home, "--chain-id", found(ctl, "alpha"))


def test_passphrases_leave_no_plain_key(ctl, home, tmp_path):
    init(ctl, home, "--passphrase-file", ctl.file("one"), "--governance-passphrase-file", ctl.file("two"))
    assert not [path for path, data in contents_of(tmp_path).items() if b"BEGIN PRIVATE KEY" in data]
    assert config_of(home).passphrase_file == ctl.file("one")
    ctl.give()
    assert "passphrase is required" in ctl.refusal("key", "show", home / "node.pem")
    ctl.output("node", "join", "genesis.json", "--home", home, "--chain-id", found(ctl, "alpha"))
    assert len(read_secret(home / "secret")) == 32


@needs_softhsm
def test_keys_are_created_in_a_token_or_found_there(ctl, home, token):  # noqa: F811
    existing = json.loads(ctl.output("keygen", token.uri("submit"), "--json"))["public_key"]
    init(ctl, home, "--node-key", token.uri("node"), "--submit-key", token.uri("submit"))
    member = read_member_file("alpha.member.json")
    assert member.submit_key == existing
    assert read_key(config_of(home).key, is_dev=False).public_key.hex() == member.node_key
    assert not (home / "node.pem").exists()


def test_join_sets_peers_and_keeps_comments(ctl, home, tmp_path):
    for name in ("alpha", "beta", "gamma"):
        init(ctl, tmp_path / name)
    chain_id = found(ctl, "alpha", "beta")
    comments = [line for line in (home / "node.toml").read_text().splitlines() if line.startswith("#")]
    ctl.output("node", "join", "genesis.json", "--home", home, "--chain-id", chain_id, "--peer", "other.example")
    config = config_of(home)
    assert (config.peers, config.await_admission) == (("wss://beta.example:9090", "wss://other.example:9090"), False)
    assert set(comments) <= set((home / "node.toml").read_text().splitlines())
    printed = ctl.output("node", "join", "genesis.json", "--home", tmp_path / "gamma", "--chain-id", chain_id)
    assert "not in this genesis file" in printed
    assert config_of(tmp_path / "gamma").await_admission


def test_join_needs_the_confirmed_id_and_never_leaves_a_chain_with_data(ctl, home, tmp_path):
    init(ctl, home)
    first, second = found(ctl, "alpha"), found(ctl, "alpha", out="second.json")
    before = contents_of(home)
    assert first in ctl.refusal("node", "join", "genesis.json", "--home", home)
    assert "ID differs" in ctl.refusal("node", "join", "genesis.json", "--home", home, "--chain-id", second)
    assert contents_of(home) == before
    ctl.output("node", "join", "second.json", "--home", home, "--chain-id", second)
    ctl.output("node", "join", "genesis.json", "--home", home, "--chain-id", first)
    (home / "data/FORMAT").touch()
    assert "another chain" in ctl.refusal("node", "join", "second.json", "--home", home, "--chain-id", second)


@pytest.mark.parametrize("field", ["member", "node_key", "submit_key", "governance_key", "endpoint", "zone"])
def test_each_field_of_a_member_file_is_validated_and_changes_the_fingerprint(ctl, home, tmp_path, field):
    init(ctl, home, "--country", "GB")
    init(ctl, tmp_path / "beta", "--country", "DE")
    ours, theirs = (json.loads(Path(f"{name}.member.json").read_text()) for name in ("alpha", "beta"))
    Path("changed.member.json").write_text(json.dumps(ours | {field: theirs[field]}))
    assert read_member_file("changed.member.json").fingerprint != read_member_file("alpha.member.json").fingerprint
    Path("changed.member.json").write_text(json.dumps(ours | {field: "?"}))
    assert "invalid member file" in ctl.refusal("genesis", "new", "--name", "a", "--member", "changed.member.json:1")


def test_default_directory_counts_only_after_init_and_behind_a_carrier(ctl, home, tmp_path, monkeypatch):
    monkeypatch.setattr(carrier_location, "DEFAULT_NODE_HOME", home)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.delenv("LEDGERD_HOME")
    home.mkdir()
    shutil.copy(PACKAGE_CONFIG, home)
    assert carrier_location.find_node_home() is None
    ctl.output("node", "init", "alpha")
    ctl.output("token", "new", "proxy", "--role", "cdr")
    assert [entry.name for entry in read_tokens(home / "tokens.json")] == ["operator", "proxy"]
    ctl.output("init", "alpha")
    assert carrier_location.find_node_home() is None


def test_trunks_of_the_node_at_ledgerctl_url_are_meant_if_the_directory_is_ignored(ctl, monkeypatch):
    monkeypatch.setenv("LEDGERD_HOME", "/dev/null")
    monkeypatch.setenv("LEDGERCTL_URL", "http://127.0.0.1:1")
    monkeypatch.setenv("LEDGERCTL_TOKEN", "token")
    assert "http://127.0.0.1:1" in ctl.refusal("trunks", "add", "beta", "203.0.113.0/24")


def test_init_after_a_purge_presents_no_new_governance_key(ctl, home):
    init(ctl, home)
    confirmed = "--home", home, "--chain-id", found(ctl, "alpha")
    ctl.output("node", "join", "genesis.json", *confirmed)
    node_key = (home / "node.pem").read_bytes()
    for path in (home / "node.toml", *Path().iterdir()):
        path.unlink()
    assert "keeps its governance key" in init(ctl, home)
    assert (list(Path().iterdir()), (home / "node.pem").read_bytes()) == ([], node_key)
    ctl.output("node", "join", home / "genesis.json", *confirmed)
    assert config_of(home).genesis == home / "genesis.json"
