"""What ``ledgerctl adopt`` makes of each option, and what it leaves behind if it fails."""

import errno
import os
from contextlib import closing
from pathlib import Path

import pytest
from harness.cluster_agents import add_agent

from ledger.errors import ConfigError, LedgerError, StoreLocked, StoreVersion
from ledger.storage.leveldb import LevelStore
from ledgerd.agent.dead_letters.queue import DeadLetterQueue, QueueEvent, dead_letter_event
from ledgerd.agent.spool.spool import Spool
from ledgerd.backup.files_to_copy import save_spool_path
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.runtime.keyfile import read_secret
from ledgerd.carrier.mediation.trunks.trunks_file import read_trunks
from ledgerd.carrier.service.chain_settings import node_config, read_platform, settlement_options
from ledgerd.carrier.upgrades.adoption import adopt as adoption
from ledgerd.carrier.upgrades.adoption.old_installation import read_installation
from ledgerd.cdr.trunks.assigned import Trunk
from ledgerd.records.vault.vault import Vault
from ledgerd.setup.cluster import make_cluster
from tests.kits.passphrase_kit import contents_of, find_secrets, phrases, raw_secrets  # noqa: F401
from tests.kits.tls_kit import write_certificate
from tests.ledgerd.records.vault.vault_kit import entry, private_part


class Separate:
    """The files of a node and an agent that have run and stopped."""

    def __init__(self, folder):
        cluster = make_cluster(folder / "old", ["alpha", "beta", "gamma"], genesis_time_ms=now_ms(), base_port=20_000)
        self.node, self.agent, self.home = cluster.nodes[0], add_agent(cluster, cluster.nodes[0]), folder / "new"
        self.open_data()
        Vault(self.agent.spool / "vault", read_secret(self.node.home / "secret")).close()

    def open_data(self):
        LevelStore(self.node.data).close()
        Spool(self.agent.spool).close()

    def adopt(self, home=None, **environment):
        old = read_installation(
            self.node.config, self.agent.config, folder=None, settle_env=None, environment=environment
        )
        return adoption.adopt(old, home or self.home)

    def files(self):
        paths = self.node.home.parent.rglob("*")
        return {path: path.read_bytes() for path in paths if path.is_file() and path.name != "LOCK"}


@pytest.fixture
def old(tmp_path):
    return Separate(tmp_path)


def prepend(file, text):
    file.write_text(f"{text}\n{file.read_text()}")


def test_options_keep_their_meaning(old, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    prepend(
        old.node.config, 'retention = "400d"\narchive = "blocks"\nallowed_hosts = ["ledger.example"]\nregion = "GB"'
    )
    prepend(old.agent.config, 'from = "kafka://127.0.0.1:9092/cdrs"\nsource = "kamailio"\nleg = "terminating"')
    tables = '[watch.pbx]\nsource = "asterisk"\ndirectory = "in"\n[partners.beta.incoming]\nchannel = "beta-*"\n'
    old.agent.config.write_text(old.agent.config.read_text() + tables)

    chain = old.adopt(LEDGER_SETTLE_BALANCES="day", LEDGER_SETTLE_LET_GO="1.50").chain

    platform, node = read_platform(chain.carrier), node_config(chain)
    assert (chain.name, platform.region, platform.leg) == ("local", "GB", "terminating")
    assert platform.watch["from"]["group"] == "ledger-agent.local.alpha"
    assert platform.watch["pbx"]["directory"] == str(tmp_path / "in")
    assert (node.retention, node.archive) == (400 * 86_400_000, str(tmp_path / "blocks"))
    assert node.allowed_hosts == ("ledger.example",)
    assert read_trunks(chain.carrier) == {"beta": [Trunk("channel", "beta-*", "incoming")]}
    options = settlement_options(chain.carrier)
    assert (options.balances, options.tolerance) == ("day", "1.50")


def test_a_routed_dead_letter_goes_to_the_chain_with_its_correction(old):
    routed, other = (
        dead_letter_event(data, stage="delivery", reason="rule", time_ms=1, kind=1, slip=slip)
        for data, slip in ((b"routed", b"slip"), (b"other", b""))
    )
    with closing(DeadLetterQueue(old.agent.spool)) as letters:
        letters.add([routed, other])
        letters.add([QueueEvent("retry", routed.id, 2, document="corrected")])
    chain = old.adopt().chain
    with closing(DeadLetterQueue(chain.carrier.spool)) as intake, closing(DeadLetterQueue(chain.spool)) as own:
        assert (list(intake), list(own)) == ([other], [routed])
        assert [retry.document for retry in own.retries()] == [b"corrected"]


@pytest.mark.parametrize(
    ("environment", "cause"),
    [
        ({"LEDGERD_REGION": "GB", "LEDGER_AGENT_REGION": "FR"}, "different values"),
        ({"LEDGERD_AGENT_SPOOL": "embedded"}, "only one agent"),
        ({"LEDGER_SETTLE_AGENT": "http://127.0.0.1:1 http://127.0.0.1:2"}, "only one agent"),
        ({"LEDGER_SETTLE_COLOUR": "red"}, "no such setting"),
        ({"LEDGER_SETTLE_BALANCES": "week"}, "balances"),
        ({"LEDGER_AGENT_LINKS": "links"}, "--folder"),
        ({"LEDGER_AGENT_SPOOL": "elsewhere"}, "no agent data"),
    ],
)
def test_what_cannot_be_moved_is_refused_and_nothing_changes(old, environment, cause):
    before = old.files()
    with pytest.raises(LedgerError) as refusal:
        old.adopt(**environment)
    assert cause in refusal.value.sentence()
    assert (old.files(), list(old.home.glob("*"))) == (before, [])


def test_an_embedded_agent_is_moved_with_the_node(old):
    def read(**environment):
        return read_installation(old.node.config, None, folder=None, settle_env=None, environment=environment)

    (old.agent.spool / "vault").rename(old.node.data / "vault")
    save_spool_path(old.node.data, old.agent.spool)
    with closing(Spool(old.agent.spool)) as spool:
        spool.append([(1, b"{}")], time_ms=1)
    with closing(Vault(old.node.data / "vault", read_secret(old.node.home / "secret"))) as vault:
        vault.store([entry(vault, 1)])
    with pytest.raises(ConfigError, match="another spool"):
        read()

    chain = adoption.adopt(read(LEDGERD_AGENT_SPOOL=str(old.agent.spool)), old.home).chain

    with closing(Spool(chain.carrier.spool)) as spool:
        assert spool.backlog == 1
    with closing(Vault(chain.data / "vault", read_secret(chain.member_secret))) as vault:
        assert vault.private_part((1).to_bytes(16)) == private_part()


def test_a_running_agent_is_refused(old):
    with closing(Spool(old.agent.spool)), pytest.raises(StoreLocked, match=f"process {os.getpid()}"):
        old.adopt()


def test_a_failure_at_the_last_step_leaves_the_old_services_usable(old, monkeypatch):
    before, rename = old.files(), Path.rename

    def fail_for_settings(path, target):
        if target == old.home / "carrier.toml":
            raise OSError(errno.ENOSPC, "No space left on device")
        return rename(path, target)

    monkeypatch.setattr(Path, "rename", fail_for_settings)
    with pytest.raises(LedgerError, match="the disk is full"):
        old.adopt()
    assert (old.files(), list(old.home.glob("*"))) == (before, [])

    # A process that is killed there cannot clean up, so the next attempt does.
    undo = adoption._undo
    monkeypatch.setattr(adoption, "_undo", lambda *_: None)
    with pytest.raises(LedgerError):
        old.adopt()
    monkeypatch.setattr(adoption, "_undo", undo)
    monkeypatch.setattr(Path, "rename", rename)
    assert old.adopt().chain.carrier.name == "alpha"


def test_the_old_files_cannot_be_run_or_adopted_again(old, tmp_path):
    key = old.node.home / "node.pem"
    old.adopt()
    assert not key.exists()
    for open_data in (lambda: LevelStore(old.node.data), lambda: Spool(old.agent.spool)):
        with pytest.raises(StoreVersion):
            open_data()
    with pytest.raises(ConfigError, match="already moved"):
        old.adopt(tmp_path / "second")
    key.with_name("node.pem.adopted").rename(key)
    with pytest.raises(ConfigError, match="already moved"):
        old.adopt(tmp_path / "second")


def test_encrypted_keys_and_tls_are_kept(old, phrases, tmp_path):  # noqa: F811
    secrets = raw_secrets(old.node.home)
    pair = write_certificate(tmp_path, file="api")
    prepend(old.node.config, f'api_tls_certificate = "{pair.certificate}"\napi_tls_key = "{pair.key}"')
    phrases.give("first", "governance")
    phrases.output("passphrase", old.node.home)

    chain = old.adopt().chain

    assert find_secrets(secrets, contents_of(old.home).values()) == set()
    assert (old.home / "passphrase-check").exists()
    assert read_secret(chain.carrier.secret) == secrets[str(old.node.home / "secret")]
    assert chain.carrier.api_tls_files == (pair.certificate, pair.key)
