"""``ledgerctl vault`` on a stopped agent: search, disclosure, erasure and legal holds."""

import json
import re
import shutil
from contextlib import closing
from pathlib import Path

import pytest
from typer.main import get_command
from typer.testing import CliRunner

from ledger.cdr import record_key_of
from ledger.commitment import PrivateField, check_field, make_private_part, party_commitment
from ledger.errors import ConfigError, FieldError, InvalidProof, StoreLocked
from ledgerd.agent.building.pending_documents import DocumentRole, NewDocument, PendingDocuments
from ledgerd.agent.dead_letters.erasure import AS_PARTY, AS_TEXT, BY_ARRIVAL, BY_CALL, UNCERTAIN_NOT_TEXT
from ledgerd.agent.dead_letters.queue import DeadLetterQueue, QueueEvent, dead_letter_event
from ledgerd.agent.spool.spool import Spool
from ledgerd.audit.receipts.receipt import verify_receipt
from ledgerd.base.runtime.clock import format_time, now_ms
from ledgerd.cdr.platforms.base import DocumentKind
from ledgerd.cli.agent.vault import parse_months
from ledgerd.cli.ledgerctl import app
from ledgerd.node.service.vault_maintenance import delete_expired_months
from ledgerd.records.vault.vault import Vault, VaultEntry
from tests.ledgerd.audit.receipts.made_chain import PRIVATE, World, private_part
from tests.ledgerd.cli.agent.vault_commands import ANNA, BEN, NOVEMBER_MS, PARTS, SECRET, Commands, bytes_in, key

AUDIT = (Path(__file__).parents[4] / "docs" / "audit" / "audit.md").read_text()
DOCUMENT = (Path(__file__).parents[4] / "docs" / "operate" / "privacy.md").read_text()


@pytest.fixture
def commands(tmp_path: Path) -> Commands:
    """Return commands on a vault with three records."""
    return Commands(tmp_path)


def test_show_includes_the_ledger_position_if_known(commands: Commands) -> None:
    assert json.loads(commands.said("show", key(1).hex(), "--json"))["record"] == f"{'74' * 32}/1"
    assert json.loads(commands.said("show", key(2).hex(), "--json"))["record"] is None


def test_disclosed_field_is_verifiable_and_reveals_no_other_field(commands: Commands, tmp_path: Path) -> None:
    said = commands.said("disclose", key(1).hex(), "--field", "caller")
    assert BEN not in said
    assert "call-1" not in said
    shown = json.loads(said)
    assert (shown["value"], shown["leaf_index"], shown["leaves"]) == (ANNA, 0, 7)
    assert shown["record"] == f"{'74' * 32}/1"
    commitment = party_commitment(PARTS[1])
    path = [bytes.fromhex(step) for step in shown["path"]]
    check_field(PrivateField("caller", bytes.fromhex(shown["salt"]), ANNA.encode()), path, commitment)
    (tmp_path / "shown.json").write_text(said)
    check = ["vault", "check", str(tmp_path / "shown.json"), "--commitment"]
    good = CliRunner().invoke(app, [*check, commitment.hex()])
    assert (good.exception, good.stdout) == (None, f"caller matches the record: {ANNA}\n")
    assert isinstance(CliRunner().invoke(app, [*check, party_commitment(PARTS[2]).hex()]).exception, InvalidProof)
    assert isinstance(CliRunner().invoke(app, [*check, "nonsense"]).exception, ConfigError)
    changed = {**shown, "value": "+1", "value_hex": b"+1".hex()}
    wrongs = ("{}", "[]", "nonsense", '{"field": 1, "salt": 2}', said.replace(ANNA, "+1"), json.dumps(changed))
    for wrong in wrongs:
        (tmp_path / "shown.json").write_text(wrong)
        result = CliRunner().invoke(app, [*check, commitment.hex()])
        assert isinstance(result.exception, (ConfigError, InvalidProof))
    assert isinstance(commands.refused("disclose", key(1).hex(), "--field", "name"), FieldError)


def test_non_utf8_value_is_disclosed_unchanged(commands: Commands, tmp_path: Path) -> None:
    part = make_private_part({"caller": "J\udcf6rg"}, [bytes([i]) * 32 for i in range(7)])
    vault = Vault(commands.folder, SECRET)
    vault.store([VaultEntry(key(4), NOVEMBER_MS, b"c" * 32, part)])
    vault.close()
    (tmp_path / "shown.json").write_text(commands.said("disclose", key(4).hex(), "--field", "caller"))
    check = ["vault", "check", str(tmp_path / "shown.json"), "--commitment", party_commitment(part).hex()]
    assert CliRunner().invoke(app, check).stdout == "caller matches the record: J\\xf6rg\n"


def test_fields_are_added_to_a_receipt_and_verified_with_it(commands: Commands, tmp_path: Path) -> None:
    world, file = World(entries=4, blocks=9), tmp_path / "receipt.json"
    record_key = record_key_of("alfa", world.record)
    vault = Vault(commands.folder, SECRET)
    vault.store([VaultEntry(record_key, world.record.setup_ms, b"c" * 32, private_part())])
    vault.close()
    file.write_bytes(world.receipt())

    def disclose(fields: str, of: bytes = record_key) -> list[str]:
        return ["disclose", of.hex(), "--field", fields, "--receipt", str(file)]

    for fields, shown in (("call_id", ["call_id"]), ("caller,call_id", ["caller", "call_id"])):
        assert commands.said(*disclose(fields)).endswith(f"shows {', '.join(fields.split(','))}\n")
        verdict = verify_receipt(file.read_bytes(), world.genesis)
        assert [field.name for field in verdict.revealed] == shown
        assert verdict.revealed[-1].value.decode() == PRIVATE["call_id"]
    assert PRIVATE["callee"] not in file.read_text()
    [written] = re.findall(r"^\$ ledgerctl (vault disclose .* --receipt .*)$", AUDIT, re.MULTILINE)
    done = CliRunner().invoke(
        app,
        [
            {"RECORD_KEY": record_key.hex(), "receipt.json": str(file)}.get(word, word)
            for word in written.replace("spool/vault", str(commands.folder))
            .replace("member.secret", str(tmp_path / "secret"))
            .split()
        ],
    )
    assert (done.exception, done.stdout) == (None, f"{file} shows caller\n")
    commands.said("shred", "--subject", PRIVATE["callee"], "--reason", "letter 9")
    before = file.read_bytes()
    assert isinstance(commands.refused(*disclose("callee")), FieldError)
    assert isinstance(commands.refused(*disclose("number")), FieldError)
    assert "for a different record" in str(commands.refused(*disclose("caller", key(1))))
    assert file.read_bytes() == before
    file.write_bytes(world.receipt())
    assert commands.said(*disclose("all")).endswith("shows caller\n")
    assert [field.name for field in verify_receipt(file.read_bytes(), world.genesis).revealed] == ["caller"]
    file.write_text("{}")
    assert isinstance(commands.refused(*disclose("caller")), InvalidProof)


def test_a_subject_is_found_and_forgotten_however_it_is_written(commands: Commands) -> None:
    for spelling in (ANNA, "tel:+44-20-7183-8750", "sip:+442071838750@any.test"):
        assert key(1).hex() in commands.said("find", "--subject", spelling)
    assert "their country with --region" in commands.said("find", "--subject", "020 7183 8750")
    assert "their country with --region" in str(
        commands.refused("shred", "--subject", "020 7183 8750", "--reason", "letter 9")
    )
    assert commands.said("log") == "nothing has been shredded\n"
    found = json.loads(commands.said("show", key(1).hex(), "--json"))
    assert (found["caller"], found["call_id"], found["held"]) == (ANNA, "call-1", False)
    said = commands.said("shred", "--subject", "-", "--region", "GB", "--reason", "letter 9", stdin="020 7183 8750\n")
    assert said.startswith("2 records of this subject erased\n")
    found = json.loads(commands.said("show", key(1).hex(), "--json"))
    # Neither letter nor day: whoever knows of the letter would learn whose call this was.
    assert found["caller"] == "(shredded: requested by the caller or callee)"
    assert found["callee"] == BEN
    assert ANNA not in commands.said("log")
    (done,) = json.loads(commands.said("log", "--json"))
    assert (done["kind"], done["records"], done["reason"], done["is_done"]) == ("subject", 2, "letter 9", True)
    assert json.loads(commands.said("disclose", key(1).hex(), "--field", "callee"))["value"] == BEN
    assert isinstance(commands.refused("disclose", key(1).hex(), "--field", "caller"), FieldError)
    assert commands.said("find", "--subject", ANNA).startswith("no records found for this subject")
    again = commands.refused("shred", "--subject", ANNA, "--reason", "letter 9")
    assert "data may have been deleted already" in str(again.hint)


def test_a_number_stored_in_national_form_is_found_and_forgotten(commands: Commands) -> None:
    """As it is where the agent had no region: the host is the proxy's, which nobody thinks of."""
    national = {5: "sip:02071838750@192.0.2.7", 6: "sip:02079460101@192.0.2.7", 7: "442071838750"}
    with_records = Vault(commands.folder, SECRET)
    for number, caller in national.items():
        part = make_private_part({"caller": caller, "callee": BEN}, [bytes([number, i]) * 16 for i in range(7)])
        with_records.store([VaultEntry(key(number), NOVEMBER_MS, b"c" * 32, part)])
    with_records.close()
    of_anna = [key(number).hex() for number in (1, 2, 5, 7)]
    found = commands.said("find", "--subject", ANNA, "--region", "GB")
    assert sorted(re.findall("[0-9a-f]{32}", found)) == of_anna
    assert key(5).hex() in commands.said("find", "--subject", "020 7183 8750")
    # In Germany that is somebody else's.
    assert key(5).hex() not in commands.said("find", "--subject", ANNA, "--region", "DE")
    said = commands.said("shred", "--subject", ANNA, "--region", "GB", "--reason", "letter 9")
    assert said.startswith("4 records of this subject erased\n")
    assert json.loads(commands.said("show", key(6).hex(), "--json"))["caller"] == national[6]
    assert commands.said("find", "--subject", ANNA, "--region", "GB").startswith("no records found for this subject")


def test_hold_defers_shredding_until_it_is_released(commands: Commands) -> None:
    assert commands.said("holds") == "no holds\n"
    commands.said("hold", "--record", key(1).hex(), "--subject", ANNA, "--reason", "dispute 17", "--by", "billing")
    assert json.loads(commands.said("show", key(2).hex(), "--json"))["held"] is True
    assert "in force" in commands.said("holds")
    assert commands.said("retention") == "private fields are kept forever\nnothing is due for deletion\n"
    assert "30 days after their month" in commands.said("retention", "--days", "30")
    said = commands.said("shred", "--period", "2026-11", "--reason", "audit over")
    assert said == (
        "1 record of period 2026-11 erased; 2 records kept until the hold is released\n"
        "dead letters were not checked because there is no spool next to this vault; specify one with --spool\n"
    )
    assert json.loads(commands.said("show", key(1).hex(), "--json"))["caller"] == ANNA
    assert commands.said("release", "1", "--by", "legal") == "hold 1 is released\n"
    assert "by legal" in commands.said("holds")
    assert "audit over" in json.loads(commands.said("show", key(1).hex(), "--json"))["caller"]
    assert "forever" in commands.said("retention", "--days", "0", "--apply")


@pytest.mark.parametrize(
    ("option", "value"), [("--keep", "soon"), ("--keep", "101 years"), ("--days", "-1"), ("--days", "40000")]
)
def test_an_invalid_retention_names_its_option(commands: Commands, option: str, value: str) -> None:
    error = commands.refused("retention", option, value)
    assert isinstance(error, ConfigError)
    assert error.where == option


def test_expired_data_is_shredded(commands: Commands, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ledgerd.cli.agent.vault.now_ms", lambda: NOVEMBER_MS + 400 * 86_400_000)
    assert "due for deletion: 2026-11" in commands.said("retention", "--days", "365")
    assert "3 records of period 2026-11 erased" in commands.said("retention", "--apply")
    assert "nothing is due" in commands.said("retention")


@pytest.mark.parametrize(("unused_days", "is_refused"), [(6, False), (8, True), (365, True)])
def test_retention_needs_the_date_if_the_clock_is_far_ahead_of_the_chain(
    commands: Commands, monkeypatch: pytest.MonkeyPatch, unused_days: int, *, is_refused: bool
) -> None:
    clock_ms = NOVEMBER_MS + 400 * 86_400_000
    for module in ("cli.agent.vault", "node.service.vault_maintenance"):
        monkeypatch.setattr(f"ledgerd.{module}.now_ms", lambda: clock_ms)
    vault = Vault(commands.folder, SECRET)
    delete_expired_months(vault, chain_ms=clock_ms - unused_days * 86_400_000)
    vault.close()
    assert "erased" not in commands.said("retention", "--days", "500", "--apply")
    apply = ["retention", "--days", "365", "--apply"]
    if is_refused:
        assert "nothing was deleted" in str(commands.refused(*apply))
        assert "not 2026-12-01" in str(commands.refused(*apply, "--today", "2026-12-01"))
        apply += ["--today", format_time(clock_ms)[:10]]
    assert "3 records of period 2026-11 erased" in commands.said(*apply)


def test_a_month_is_kept_until_its_bill_stands(commands: Commands, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ledgerd.cli.agent.vault.now_ms", lambda: NOVEMBER_MS + 400 * 86_400_000)
    kept = "private fields are kept for 6 months after their month and until the bill of their month is final\n"
    assert commands.said("retention", "--keep", "6 months, bill") == f"{kept}nothing is due for deletion\n"
    assert commands.said("retention", "--billed", "2026-10..2026-11") == f"{kept}due for deletion: 2026-11\n"
    assert commands.said("retention", "--keep", "2 years").endswith(
        "for 2 years after their month\nnothing is due for deletion\n"
    )
    assert isinstance(commands.refused("retention", "--keep", "soon"), ConfigError)
    assert isinstance(commands.refused("retention", "--keep", "2 years", "--days", "3"), ConfigError)
    assert "forever" in commands.said("retention", "--keep", "forever")


def cdr(caller: str, callee: str = BEN) -> bytes:
    """Return a CDR that Kamailio's adapter reads."""
    seconds = {"start_time": "1795231098.000", "end_time": "1795231128.000", "sip_code": "200"}
    return json.dumps({**seconds, "call_id": "a@b.test", "from_tag": "a", "from": caller, "to": callee}).encode()


SPOILT = tuple(
    dead_letter_event(document, stage="intake", reason="because", time_ms=NOVEMBER_MS, kind=DocumentKind.KAMAILIO)
    for document in (cdr("020 7183 8750"), b'{"to": "+44 20 7183 8750', b"\xff\xfe\xfd", cdr("+12025550123"))
)


@pytest.fixture
def agents(tmp_path: Path) -> Commands:
    """Return commands on the vault in the spool of an agent that has stopped, with dead letters."""
    spool = Spool(tmp_path, reserve_bytes=0)
    spool.append([(DocumentKind.KAMAILIO, cdr(ANNA))], time_ms=NOVEMBER_MS)
    spool.advance(spool.end)
    spool.close()
    letters = DeadLetterQueue(tmp_path)
    letters.add(SPOILT)
    letters.close()
    return Commands(tmp_path)


def test_nothing_of_a_forgotten_subject_is_left_in_the_agents_directory(agents: Commands, tmp_path: Path) -> None:
    """Not among the dead letters, nor in the segments that records were made of."""
    read, cut, no_text, other = (one.id for one in SPOILT)
    ask = ("shred", "--subject", ANNA, "--region", "GB", "--reason", "letter 9")
    spool = {path.name: path.read_bytes() for path in tmp_path.iterdir() if path.is_file()}
    planned = json.loads(agents.said(*ask, "--dry-run", "--json"))
    assert {path.name: path.read_bytes() for path in tmp_path.iterdir() if path.is_file()} == spool
    assert (planned["dry_run"], planned["records"], planned["held"]) == (True, 2, 0)
    assert {one.id for one in DeadLetterQueue(tmp_path)} == {read, cut, no_text, other}
    assert json.loads(agents.said("show", key(1).hex(), "--json"))["caller"] == ANNA
    assert "2 dead letters to be deleted" in agents.said(*ask, "--dry-run")
    done = json.loads(agents.said(*ask, "--json"))
    assert {name: planned[name] for name in ("records", "held", "what", "dead_letters", "spool")} == {
        name: done[name] for name in ("records", "held", "what", "dead_letters", "spool")
    }
    assert done["dead_letters"] == {
        "shredded": {read: AS_PARTY, cut: AS_TEXT},
        "held": {},
        "undecided": {no_text: UNCERTAIN_NOT_TEXT},
    }
    assert (done["spool"], done["spooled_documents"]) == (str(tmp_path), 0)
    left = bytes_in(tmp_path)
    assert b"71838750" not in left
    # Keys are random, in hex: one in a hundred times they have these digits too.
    left = bytes_in(tmp_path, but="keys-*.jsonl")
    for written in (b"7183", b"8750"):
        assert written not in left
    assert b"+12025550123" in left
    again = agents.said(*ask)
    assert "0 dead letters deleted\n1 dead letter left for you" in again
    assert f"  {no_text}  {UNCERTAIN_NOT_TEXT}\n" in again


def test_records_waiting_in_the_spool_are_reported(agents: Commands, tmp_path: Path) -> None:
    spool = Spool(tmp_path, reserve_bytes=0)
    spool.append(
        [(DocumentKind.KAMAILIO, cdr(number)) for number in (ANNA, "+12025550123", "020 7183 8750")],
        time_ms=NOVEMBER_MS,
    )
    spool.close()
    said = agents.said("shred", "--subject", ANNA, "--region", "GB", "--reason", "letter 9")
    # With the one before it in its segment, of which a record was made.
    assert said.splitlines()[-1].startswith("3 CDRs in the spool, not yet processed: run the agent")


def test_a_subject_of_dead_letters_alone_can_be_forgotten(agents: Commands, tmp_path: Path) -> None:
    DeadLetterQueue(tmp_path).add([dead_letter_event(b"x +49301234567", stage="intake", reason="x", time_ms=1, kind=1)])
    ask = ("shred", "--reason", "letter 10", "--subject")
    said = agents.said(*ask, "+49301234567").splitlines()
    assert said[0] == "0 records of this subject erased"
    assert said[1] == "1 dead letter deleted"
    DeadLetterQueue(tmp_path).add([QueueEvent("dropped", SPOILT[2].id, 1)])
    assert "Nothing was deleted" in str(agents.refused(*ask, "+49301234568").hint)


def test_holds_and_retention_are_for_dead_letters_too(
    agents: Commands, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    agents.said("hold", "--subject", ANNA, "--region", "GB", "--reason", "dispute 17", "--by", "billing")
    said = agents.said("shred", "--subject", ANNA, "--region", "GB", "--reason", "letter 9")
    assert "2 dead letters kept until the hold is released" in said
    assert len(DeadLetterQueue(tmp_path)) == 4
    released = agents.said("release", "1", "--by", "legal", "--region", "GB").splitlines()
    assert released == ["hold 1 is released", *(f"dead letter {one.id} deleted" for one in SPOILT[:2])]
    monkeypatch.setattr("ledgerd.cli.agent.vault.now_ms", lambda: NOVEMBER_MS + 400 * 86_400_000)
    assert "2 dead letters to be deleted" in agents.said("retention", "--days", "365")
    assert "2 dead letters deleted" in agents.said("retention", "--apply")
    assert len(DeadLetterQueue(tmp_path)) == 0
    assert b"+12025550123" not in bytes_in(tmp_path)


def test_spool_of_a_relocated_vault_comes_from_option_or_config(agents: Commands, tmp_path: Path) -> None:
    elsewhere = tmp_path / "elsewhere"
    elsewhere.mkdir()
    agents.folder = (tmp_path / "vault").rename(elsewhere / "vault")
    config = tmp_path / "agent.toml"
    config.write_text(f'spool = "{tmp_path}"\nregion = "GB"\n')
    ask = ("shred", "--period", "2026-11", "--reason", "audit over", "--json")
    assert json.loads(agents.said(*ask, "--dry-run"))["spool"] is None
    assert json.loads(agents.said(*ask, "--dry-run", "--spool", str(tmp_path)))["spool"] == str(tmp_path)
    assert isinstance(agents.refused(*ask, "--spool", str(elsewhere)), ConfigError)
    done = json.loads(agents.said(*ask, "--config", str(config)))
    assert set(done["dead_letters"]["shredded"]) == {one.id for one in SPOILT}
    assert set(done["dead_letters"]["shredded"].values()) == {BY_CALL, BY_ARRIVAL}


@pytest.mark.parametrize(
    "arguments",
    [
        ("show", "nonsense"),
        ("show", key(9).hex()),
        ("shred", "--reason", "x"),
        ("shred", "--reason", "x", "--subject", ANNA, "--period", "2026-11"),
        ("shred", "--reason", "x", "--period", "November"),
        ("shred", "--reason", "x", "--subject", "anonymous"),
        ("hold", "--reason", "x", "--by", "y"),
        ("hold", "--reason", "x", "--by", "y", "--period", "2026-11..2026-09"),
        ("find", "--subject", ANNA, "--region", "UK"),
        ("find", "--subject", ""),
        ("release", "7", "--by", "y"),
        ("retention", "--days", "-1"),
    ],
)
def test_invalid_arguments_are_reported(commands: Commands, arguments: tuple[str, ...]) -> None:
    assert isinstance(commands.refused(*arguments), ConfigError)


def test_locked_or_missing_vault_is_reported(commands: Commands, tmp_path: Path) -> None:
    running = Vault(commands.folder, SECRET)
    error = commands.refused("log")
    assert isinstance(error, StoreLocked)
    assert "the vault is in use by another process" in str(error)
    assert "Stop the node or agent that uses the vault, run the command, then restart it" in str(error)
    running.close()
    commands.folder = tmp_path / "elsewhere"
    assert isinstance(commands.refused("log"), ConfigError)
    assert not commands.folder.exists()


def test_month_ranges_are_expanded_and_invalid_ones_rejected() -> None:
    assert parse_months("2026-11", "--period") == ["2026-11"]
    assert parse_months("2026-11..2027-02", "--period") == ["2026-11", "2026-12", "2027-01", "2027-02"]
    every = parse_months("1970-01..2099-12", "--period")
    assert (len(set(every)), every[-1]) == (12 * 130, "2099-12")
    for wrong in ("2026-13", "2026", "2026-11..", "2027-01..2026-12"):
        with pytest.raises(ConfigError) as refused:
            parse_months(wrong, "--billed")
        assert (refused.value.where, refused.value.actual) == ("--billed", wrong)


def test_every_command_is_in_the_document() -> None:
    names = set(get_command(app).commands["vault"].commands)  # type: ignore[attr-defined]
    assert names == set(re.findall(r"^\| `vault (\w+)", DOCUMENT, re.MULTILINE))


def test_erasure_is_verified(agents: Commands, tmp_path: Path) -> None:
    assert "ok   vault: nothing has been erased\n" in agents.said("verify")
    backup = tmp_path.parent / f"{tmp_path.name}-backup"
    shutil.copytree(agents.folder, backup)
    agents.said("shred", "--subject", ANNA, "--region", "GB", "--reason", "letter 9")
    config = tmp_path / "agent.toml"
    config.write_text('region = "GB"\n')
    ask = ("verify", "--config", str(config))
    assert agents.said(*ask).splitlines() == [
        "ok   vault: fields and keys of 1 subject and 0 months are gone",
        "ok   incomplete calls: no erased data found",
        "ok   spool: no erased data found",
        "ok   dead letters: no erased data found",
        "?    subjects: not checked because erased numbers are not stored; specify one with --subject",
        "?    backups: not checked; specify each with --backup",
        "?    chain: remaining fields not checked; specify a node with --url",
    ]
    said = agents.said(*ask, "--subject", "-", stdin="020 7183 8750\n").splitlines()
    assert "ok   vault: no trace of this subject" in said
    assert (
        f"?    dead letters: some are unreadable; "
        f"inspect them with ledgerctl dead show ID, then drop them: {SPOILT[2].id}" in said
    )
    result = agents.run(*ask, "--backup", str(backup), "--json")
    assert result.exit_code == 1
    found = json.loads(result.stdout)
    assert (found["is_good"], found["wrong"]) == (
        False,
        [f"{backup}: 1 key with erased data; delete this backup"],
    )
    assert isinstance(agents.refused("verify", "--backup", str(tmp_path / "nowhere")), ConfigError)
    (tmp_path / "agent.backup").touch()
    packed = agents.run("verify", "--backup", str(tmp_path / "agent.backup"))
    assert (packed.exit_code, f"FAIL not checked: {tmp_path}/agent.backup" in packed.stdout) == (1, True), packed.stdout


def test_dropped_dead_letter_is_found_and_deleted(agents: Commands, tmp_path: Path) -> None:
    letter = dead_letter_event(b"x +49301234567", stage="intake", reason="x", time_ms=1, kind=1)
    for events in ([letter], [QueueEvent("dropped", one.id, 2) for one in (letter, *SPOILT)]):
        DeadLetterQueue(tmp_path).add(events)
    agents.run("shred", "--subject", "+49301234567", "--reason", "request 9", "--dry-run")
    assert "LEFT dead letters: " in agents.run("verify", "--subject", "+49301234567").stdout
    agents.run("shred", "--subject", "+49301234567", "--reason", "request 9")
    assert b"301234567" not in bytes_in(tmp_path)
    assert agents.run("verify", "--subject", "+49301234567").exit_code == 0


@pytest.mark.parametrize("what", [("--subject", ANNA), ("--period", "2026-11")], ids=["subject", "month"])
def test_cdrs_in_a_backup_are_found_without_changing_it(
    agents: Commands, tmp_path: Path, what: tuple[str, str]
) -> None:
    """A segment, two dead letters and a part of a call have the number; all of them and more are of that month."""
    with closing(Vault(agents.folder, SECRET)) as vault:
        waiting = PendingDocuments(vault)
        with vault.transaction() as db:
            waiting.add(db, [NewDocument(b"x", DocumentRole.END, DocumentKind.KAMAILIO, NOVEMBER_MS, 0, cdr(ANNA))])
    backup = tmp_path.parent / f"{tmp_path.name}-backup"
    shutil.copytree(tmp_path, backup, ignore=shutil.ignore_patterns("keys-*"))
    before = bytes_in(backup)
    agents.said("shred", *what, "--region", "GB", "--reason", "request 9")
    is_subject = what[0] == "--subject"
    said = agents.run("verify", *(what if is_subject else ()), "--region", "GB", "--backup", str(backup)).stdout
    assert f"LEFT {backup}: {4 if is_subject else 6} CDRs with erased data; delete this backup" in said
    assert f"ok   {backup}" not in said
    assert bytes_in(backup) == before


def test_verify_reports_only_documents_received_before_the_erasure(agents: Commands, tmp_path: Path) -> None:
    """Those that were there before; whoever calls later is new."""
    agents.said("shred", "--subject", ANNA, "--region", "GB", "--reason", "letter 9")
    later_ms = now_ms() + 60_000
    for taken_ms, lines in ((later_ms, 0), (NOVEMBER_MS, 3)):
        spool = Spool(tmp_path, reserve_bytes=0)
        spool.append([(DocumentKind.KAMAILIO, cdr(ANNA))], time_ms=taken_ms)
        spool.advance(spool.end)
        spool.close()
        letters = DeadLetterQueue(tmp_path)
        spoilt = dead_letter_event(
            cdr(ANNA), stage="building", reason="x", time_ms=taken_ms, kind=DocumentKind.KAMAILIO
        )
        letters.add([spoilt])
        letters.close()
        vault = Vault(agents.folder, SECRET)
        waiting = PendingDocuments(vault)
        with vault.transaction() as db:
            waiting.add(
                db,
                [
                    NewDocument(
                        b"x", DocumentRole.END, DocumentKind.KAMAILIO, taken_ms, later_ms, cdr(ANNA) + b" " * lines
                    )
                ],
            )
        vault.close()
        assert agents.run("verify").exit_code == 0
        result = agents.run("verify", "--subject", ANNA)
        assert result.exit_code == bool(lines)
        wrong = [line[5:].split(";")[0] for line in result.stdout.splitlines() if line.startswith("LEFT")]
        assert (
            wrong
            == [
                "incomplete calls: 1 document with erased data",
                "spool: 1 document with erased data",
                "dead letters: 1 letter with erased data",
            ][:lines]
        )
        DeadLetterQueue(tmp_path).add([QueueEvent("dropped", spoilt.id, 1)])
