"""A carrier with a passphrase works as before, and its directory, backup and standby contain no key or secret."""

import json

import pytest
from typer.testing import CliRunner

from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.runtime.keyfile import read_private_file
from ledgerd.carrier.installation.directory import Carrier
from ledgerd.carrier.installation.invitations.inviter import Inviter
from ledgerd.carrier.upkeep.standby.follower import try_update
from ledgerd.cli.verify import verify
from tests.kits.carrier_kit import FAST, free_addresses
from tests.kits.passphrase_kit import contents_of, find_secrets, raw_secrets
from tests.kits.service_kit import kamailio_cdr, serving

DECK = "prefix,rate\n33,0.01\n"


def init(phrases, home, *options):
    listen, api, agent = free_addresses(3)
    phrases.output(
        "init",
        "alpha",
        "--home",
        home,
        "--endpoint",
        listen,
        "--listen",
        listen,
        "--api",
        api,
        "--agent-listen",
        agent,
        *options,
    )
    return Carrier.open(home)


def plain_copy(home, target):
    """Decrypt the keys and secrets, so that the search knows what to look for."""
    for path, data in contents_of(home).items():
        if b"PRIVATE KEY" in data or path.name == "secret" or path.parent.name == "invitations":
            copy = target / path.relative_to(home)
            copy.parent.mkdir(parents=True, exist_ok=True)
            copy.write_bytes(read_private_file(path, "key"))
    return target


@pytest.mark.parametrize("protection", ["none", "from the start", "later"])
def test_directory_backup_and_standby_have_keys_only_without_a_passphrase(phrases, tmp_path, protection):
    home, standby, backup = tmp_path / "alpha", tmp_path / "standby", tmp_path / "alpha.backup"
    phrases.give("first", "governance")
    carrier = init(phrases, home, *(["--encrypt"] if protection == "from the start" else []))
    (tmp_path / "deck.csv").write_text(DECK)
    with serving(carrier) as service:
        phrases.output(
            "partner",
            "add",
            "beta",
            "--home",
            home,
            "--trunk",
            "192.0.2.1",
            "--prices",
            tmp_path / "deck.csv",
            "--currency",
            "EUR",
        )
        Inviter(carrier).invite_to_new_chain(["gamma"], expires_ms=now_ms() + 600_000, parameters=FAST)
        service.until(lambda: service.chain("alpha-own").get("state") == "running")
        service.post_cdrs([kamailio_cdr("one", "192.0.2.1", "192.0.2.2")])
        service.until(lambda: service.get("/chains/alpha-own/v1/status")["final"]["height"] > 1)
        code = phrases.output("standby", "invite", "--home", home).split()[-1]
        if protection == "later":
            assert "Stop the program" in phrases.refusal("passphrase", "--home", home)
    if protection == "later":
        phrases.output("passphrase", "--home", home)
    secrets = raw_secrets(plain_copy(home, tmp_path / "plain"))
    # The carrier's three keys and its secret, and two keys and a secret each for its chain and its invitation.
    assert len(secrets) == 10

    phrases.give("first")
    with serving(carrier) as service:
        service.until(lambda: service.chain("alpha-own").get("state") == "running")
        assert phrases.output("backup", backup, "--home", home).endswith(", verified\n")
        phrases.give()
        service.until(lambda: phrases.run("standby", "join", code, "--home", standby).exit_code == 0)
        assert try_update(standby) == ""
        findings = json.loads(phrases.run("doctor", "--home", home, "--json").stdout)["findings"]
    of_files = [finding for finding in findings if finding["check"] in {"keys", "files"}]
    assert {finding["level"] for finding in of_files} == {"ok"}
    assert ("chains/alpha-own/node.pem" in of_files[0]["what"]) == (protection == "none")
    expected = set(secrets) if protection == "none" else set()
    for contents in (contents_of(home).values(), [backup.read_bytes()], contents_of(standby).values()):
        assert find_secrets(secrets, contents) == expected
    if protection == "from the start":
        check_commands_without_the_passphrase(phrases, home, standby, tmp_path)


def check_commands_without_the_passphrase(phrases, home, standby, tmp_path):
    for source in (home, standby):
        output = phrases.output("backup", tmp_path / f"{source.name}.locked", "--home", source)
        assert "no passphrase was given" in output
    before = contents_of(home)
    for given, message in ((None, "a passphrase is required"), ("other", "wrong passphrase")):
        phrases.give(given)
        for words in (
            ["trunks", "add", "beta", "203.0.113.0/24"],
            ["trunks", "remove", "beta", "192.0.2.1"],
            ["partner", "add", "delta", "--trunk", "192.0.2.9", "--prices", tmp_path / "deck.csv", "--currency", "EUR"],
            ["rates", "change", "beta", "--prices", tmp_path / "deck.csv", "--from", "2099-01-01"],
            ["erase", "+442071838750", "--reason", "request"],
            ["audit-export", tmp_path / "export"],
            ["invite", "epsilon"],
        ):
            assert message in phrases.refusal(*words, "--home", home), words
            assert contents_of(home) == before, words
    assert "wrong passphrase" in phrases.refusal("backup", tmp_path / "never", "--home", home)
    phrases.give()
    phrases.output("standby", "promote", "--primary-is-off", "--home", standby)
    phrases.output("restore", tmp_path / "alpha.locked", tmp_path / "restored")
    phrases.give("first")
    phrases.output("audit-export", tmp_path / "for-auditor", "--home", tmp_path / "restored")
    for target in ("restored", "alpha.locked", "for-auditor"):
        audit = CliRunner().invoke(verify.app, ["carrier", str(tmp_path / target)])
        assert audit.exit_code == 0, audit.output
    with serving(Carrier.open(standby)) as service:
        service.until(lambda: service.chain("alpha-own").get("state") == "running")
