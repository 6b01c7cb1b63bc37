"""The doctor's advice for each damaged file, followed as written, ends at the right amounts.

Without ``LEDGERD_REPAIRS=all``, only the repairs that could bill a call twice or lose a block are tried.
"""

import os
import re
import shutil

import pytest
from typer.testing import CliRunner

from ledgerd.carrier.installation.reconciliation import Size
from ledgerd.cli.verify import verify
from tests.integration.legs.kit import DAY
from tests.integration.legs.repair_kit import CALLS, ERASED, EVE, OAK_ADDRESS, OAK_CALL, OWN, prepare_operator
from tests.integration.service.whole_way_kit import RefusedError, until
from tests.ledgerd.carrier.billing.legs.test_damaged_database import in_later_format

BETA = f"{OWN}/settlement/accounts/beta"
SIGNING_WAIT_S = 130
wider = pytest.mark.skipif(not os.environ.get("LEDGERD_REPAIRS"), reason="LEDGERD_REPAIRS is not set")


@pytest.fixture(scope="module")
def operator(tmp_path_factory):
    return prepare_operator(tmp_path_factory.mktemp("repairs"))


@pytest.fixture
def alpha(operator):
    with operator.stopped_copy():
        yield operator


@wider
@pytest.mark.parametrize("has_backup", [True, False])
def test_books_are_completed_with_the_later_payments(alpha, has_backup):
    log = alpha.carrier.path / "books.log"
    alpha.truncate("books.log")
    assert "books.log: the books are missing or damaged" in alpha.advice()
    if has_backup:
        alpha.copy_from_backup("books.log", "books.head")
    else:
        log.with_suffix(".head").unlink()
        log.write_text(log.read_text().rpartition("\n")[0] + "\n")
    alpha.restart()
    alpha.record_payment()
    alpha.fill_gap()
    assert "The books are confirmed" in alpha.run("books", "confirm", "--yes")
    alpha.check_amounts()


@wider
@pytest.mark.parametrize("file", ["rates.sqlite", "00000001"])
def test_an_account_from_the_backup_gets_its_lost_steps_again(alpha, file):
    alpha.truncate(f"{BETA}/own-records/{file}")
    assert "Restore the directory from a backup" in alpha.advice()
    alpha.copy_from_backup(BETA)
    alpha.restart()
    assert "run ledgerctl books confirm --account beta" in alpha.advice()
    with pytest.raises(RefusedError, match="missing or differs from the books"):
        alpha.close(DAY, "beta")

    lost = alpha.command("books", "confirm", "--account", "beta", "--yes")
    assert "closing" in lost
    assert "rates" in lost
    alpha.restart()
    until(lambda: alpha.close(EVE, "beta"))
    alpha.upload_deck()
    alpha.fill_gap()
    alpha.check_amounts()


@wider
def test_calls_on_a_trunk_that_the_backup_lacks_stop_the_closing(alpha):
    (alpha.carrier.path / "trunks.toml").write_text("[")
    assert "Restore this file from your latest backup, and repeat any later changes" in alpha.advice()
    alpha.copy_from_backup("trunks.toml")
    alpha.restart()
    alpha.fill_gap()
    with pytest.raises(RefusedError, match="the trunks lack changes"):
        alpha.close(DAY, "beta")
    alpha.command("books", "confirm", "--yes")
    with pytest.raises(RefusedError, match="no known customer"):
        alpha.close(DAY, "beta")
    alpha.command("trunks", "add", "oak", OAK_ADDRESS)
    alpha.wait_until_idle()
    alpha.check_amounts()


@wider
@pytest.mark.parametrize(
    "part", [f"{OWN}/settlement/calls.duckdb", f"{OWN}/agent", f"{OWN}/data/FORMAT", "agent/FORMAT"]
)
def test_a_part_from_the_backup_catches_up(alpha, part):
    alpha.copy_from_backup(part)
    alpha.restart()
    alpha.fill_gap()
    alpha.check_amounts()


@wider
@pytest.mark.parametrize(
    "file",
    [f"{OWN}/settlement/calls.duckdb", "traffic-sums.duckdb", "agent/cursor"],
)
def test_a_damaged_file_that_can_be_derived_is_rebuilt(alpha, file):
    alpha.truncate(file)
    alpha.restart()
    alpha.fill_gap()
    alpha.check_amounts()


@wider
@pytest.mark.parametrize("file", ["carrier.toml", "secret", f"{OWN}/secret", f"{OWN}/genesis.json"])
def test_a_damaged_file_that_the_doctor_names_is_copied_from_the_backup(alpha, file):
    (alpha.carrier.path / file).write_text("[")
    assert file in alpha.advice()
    alpha.copy_from_backup(file)
    alpha.restart()
    alpha.fill_gap()
    alpha.check_amounts()


@wider
def test_link_keys_are_copied_from_a_backup_that_has_all_partners(alpha):
    alpha.truncate(links := f"{OWN}/settlement/links")
    assert links in alpha.advice()
    shutil.copy(alpha.folder / "latest" / links, alpha.carrier.path / links)
    alpha.restart()
    alpha.fill_gap()
    alpha.check_amounts()


@pytest.mark.parametrize("vault", ["agent/vault", f"{OWN}/data/vault"])
def test_a_damaged_vault_is_named_while_the_service_is_stopped(alpha, vault):
    alpha.truncate(f"{vault}/vault.sqlite")
    assert f"{vault}/vault.sqlite: the database is truncated or damaged -> Restore the whole" in alpha.advice()


@wider
def test_the_chains_vault_from_the_backup_gets_its_calls_and_erasures_again(alpha):
    alpha.truncate(f"{OWN}/data/vault/vault.sqlite")
    alpha.restart()
    until(alpha.advice, lambda text: "vault.sqlite" in text)
    alpha.copy_from_backup(f"{OWN}/data/vault")
    alpha.restart()
    alpha.fill_gap()
    alpha.run("erase", ERASED.called, "--reason", "letter")
    assert alpha.request("POST", "/chains/beta-own/v1/records/find", {"number": ERASED.called})["records"] == []
    alpha.check_amounts()


def test_link_keys_from_before_a_partner_was_added_are_reported(alpha):
    assert "link key" not in alpha.advice()
    alpha.copy_from_backup(f"{OWN}/settlement/links")
    assert "links: the link key of the account with oak is missing" in alpha.advice()


@wider
def test_a_key_file_that_is_still_too_short_is_given_up(alpha):
    keys = f"{OWN}/data/vault/keys-*"
    alpha.truncate(keys)
    assert "restore this file from the latest backup" in alpha.advice()
    alpha.copy_from_backup(keys)
    for note in alpha.carrier.path.glob(f"{OWN}/data/vault/length-*"):
        if f"delete {note}" in alpha.advice():
            note.unlink()
    alpha.restart()
    alpha.fill_gap()

    def close_at_stored_prices(day, partner):
        if partner == "oak":
            return alpha.close(day, partner)
        if (day, partner) == (DAY, "gamma"):
            # The audit gives no verdict while such calls are unbilled.
            close_at_stored_prices(EVE, partner)
        with pytest.raises(RefusedError, match="bill them at their stored prices") as refusal:
            alpha.close(day, partner)
        count = re.search(r"lost the numbers of (\d+) calls", str(refusal.value))[1]
        return alpha.close(day, partner, missing=int(count))

    alpha.check_amounts(close_at_stored_prices)


def test_a_backup_without_chains_has_the_blocks_that_no_peer_has(operator):
    chain = operator.folder / "restored" / OWN
    result = CliRunner().invoke(verify.app, f"chain {chain}/data --genesis {chain}/genesis.json")
    assert result.exit_code == 0, result.output
    assert "26 records" in result.output


@wider
def test_the_whole_directory_is_restored_and_its_changes_are_repeated(alpha):
    shutil.rmtree(alpha.carrier.path)
    alpha.run("restore", alpha.folder / "carrier.backup")
    alpha.restart()
    alpha.advance(SIGNING_WAIT_S)
    alpha.add_oak()
    alpha.upload_deck()
    alpha.fill_gap()
    alpha.erase()
    with pytest.raises(RefusedError, match="the books may be incomplete"):
        alpha.close(DAY, "beta")
    alpha.command("books", "confirm", "--yes")
    alpha.close(EVE, "beta")
    alpha.record_payment()
    alpha.check_amounts()


def test_the_advice_for_a_damaged_store_of_the_carriers_chain_needs_no_peers(alpha):
    alpha.truncate(f"{OWN}/data/segments/*.seg")
    alpha.restart()
    advice = until(alpha.advice, lambda text: "No other node has this chain" in text)
    assert "peers" not in advice


def two_hours_later(call):
    return call._replace(setup_s=call.setup_s + 7_200)


def in_minutes(call):
    return call._replace(talk_s=call.talk_s + -call.talk_s % 60)


@pytest.mark.parametrize(
    ("parts", "change"),
    [
        pytest.param(["agent"], lambda call: call, marks=wider, id="same"),
        pytest.param(["agent/vault"], two_hours_later, id="another clock"),
        pytest.param(["agent"], in_minutes, marks=wider, id="minutes"),
        pytest.param(["agent/vault", "agent-copies"], lambda call: call, id="only its times are known"),
        pytest.param(["agent/vault", "agent-copies"], in_minutes, marks=wider, id="only its times, and minutes"),
    ],
)
def test_the_copy_of_a_call_that_was_erased_after_the_backup_is_not_billed(alpha, parts, change):
    alpha.copy_from_backup(parts[0])
    for part in parts[1:]:
        shutil.rmtree(alpha.carrier.path / part)
    alpha.restart()
    alpha.post_cdrs([*(call.cdr() for call in CALLS[20:]), OAK_CALL.cdr() | {"src_ip": OAK_ADDRESS}])
    alpha.deliver(map(change, CALLS), "export")
    alpha.command("resent")
    for group in alpha.request("GET", "/v1/rejected-calls")["groups"]:
        assert group["may_be_duplicates"]
        with pytest.raises(RefusedError, match="could not be recorded"):
            alpha.close(DAY, "beta")
        decision = {"action": "discard", "cause": group["cause"], "last_ms": group["last_ms"]}
        alpha.request("POST", "/v1/rejected-calls", decision)
    alpha.wait_until_idle()
    alpha.check_amounts()


@pytest.mark.parametrize("has_copies", [False, True])
def test_the_confirmation_names_the_erased_calls_that_can_no_longer_be_recognised(alpha, has_copies):
    alpha.copy_from_backup("agent/vault")
    if not has_copies:
        shutil.rmtree(alpha.carrier.path / "agent-copies")
    assert "Erased calls have not been checked yet" in " ".join(alpha.run("resent").split())
    alpha.restart()
    alpha.wait_until_idle()
    output = " ".join(alpha.command("resent").split())
    if has_copies:
        assert "erased" not in output
    else:
        assert "may be billed again" in output
        for partner in ("beta", "gamma"):
            assert f"{partner}: {Size(1, ERASED.talk_s)} on {DAY}" in output


@pytest.mark.parametrize("is_from_backup", [True, pytest.param(False, marks=wider)])
def test_the_carriers_chain_does_not_continue_from_fewer_blocks(alpha, is_from_backup):
    if is_from_backup:
        alpha.copy_from_backup(f"{OWN}/data")
    else:
        for path in set(alpha.carrier.own_chain.data.iterdir()) - {alpha.carrier.own_chain.data / "vault"}:
            path.rename(alpha.folder / f"moved-{path.name}")
    alpha.restart()
    alpha.advance(300)
    assert "the store lacks blocks that the accounts have read" in (advice := alpha.advice())
    assert "-> No other node has this chain" in advice
    with pytest.raises(RefusedError, match="not running"):
        alpha.close(DAY, "beta")


def test_database_of_a_later_duckdb_is_kept_and_no_call_is_lost(alpha):
    path = alpha.carrier.path / OWN / "settlement/calls.duckdb"
    intact = path.read_bytes()
    path.write_bytes(later := in_later_format(intact))
    alpha.restart()
    until(lambda: "written by DuckDB 9.1.2" in str(alpha.request("GET", "/v1/chains")))
    alpha.post_cdrs([call.cdr() for call in CALLS[20:25]])
    alpha.stop()
    assert (path.read_bytes(), list(path.parent.glob("*.damaged"))) == (later, [])
    path.write_bytes(intact)
    alpha.restart()
    alpha.fill_gap()
    alpha.check_amounts()
