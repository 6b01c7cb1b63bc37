"""A vault that release 1.3 wrote opens whole, and then behaves like one that has the same calls in segments."""

import shutil
import subprocess
from contextlib import closing
from pathlib import Path
from random import Random

import msgspec
import pytest
from harness.earlier_releases import python_of

from ledger.commitment import check_field, party_commitment
from ledger.errors import StoreDamaged
from ledgerd.cdr.mentions import MentionFinder
from ledgerd.records.vault.old_rows import erasure
from ledgerd.records.vault.segments import writer
from ledgerd.records.vault.vault import RecordPosition, Vault, VaultEntry
from ledgerd.records.vault.vault_check import check_vault
from tests.kits.unpacking import install_release
from tests.ledgerd.records.vault.vault_kit import DECEMBER_MS, NOVEMBER_MS, SECRET, forget, key

RELEASE = "68334170"
PARTIES = [f"+44207183875{number}" for number in range(5)]
CALLS = [0, 0, 1, 1, 1, 2, 3, 3, 4, 4]
"""The call of each record. Two records of a call share their encrypted fields."""
KEYS = [key(number) for number in range(len(CALLS))]
SETUPS_MS = [DECEMBER_MS if call % 2 else NOVEMBER_MS for call in CALLS]
CONTENTS = [bytes([call]) * 32 for call in CALLS]
POSITIONS = [RecordPosition(record_key, bytes([at // 4]) * 32, at % 4) for at, record_key in enumerate(KEYS)]
ROUTES = [f'[["beta","",null,"main","",null,{call},false]]' for call in CALLS]
WRITE = """
import sys, msgspec
from pathlib import Path
from ledgerd.vault.keyed_hashes import KeyedHashes
from ledgerd.vault.record_rows import encode_new_entries
from ledgerd.vault.vault import RecordPosition, Vault

secret, arguments, positions = msgspec.msgpack.decode(sys.stdin.buffer.read())
entries, commitments = encode_new_entries(KeyedHashes(secret), **arguments)
vault = Vault(Path(sys.argv[1]), secret)
vault.store(entries, [RecordPosition(**position) for position in positions])
vault.close()
sys.stdout.buffer.write(msgspec.msgpack.encode(commitments))
"""


def values_of(call: int) -> list[bytes]:
    return [PARTIES[call].encode(), PARTIES[call - 1].encode(), b"call-%d" % call, b"a", b"", b"192.0.2.1", b"{\xff}"]


@pytest.fixture(scope="module")
def written(tmp_path_factory) -> tuple[Path, list[bytes]]:
    """Return the vault, and the commitment of each record."""
    folder = tmp_path_factory.mktemp("release")
    release = install_release(RELEASE, folder / "release")
    arguments = {"record_keys": KEYS, "setups_ms": SETUPS_MS, "contents": CONTENTS, "routes": ROUTES}
    given = msgspec.msgpack.encode([SECRET, arguments | {"values": list(map(values_of, CALLS))}, POSITIONS])
    command = [python_of(release), "-c", WRITE, folder / "vault"]
    output = subprocess.run(command, input=given, cwd=release, stdout=subprocess.PIPE, check=True).stdout
    return folder / "vault", msgspec.msgpack.decode(output)


def test_the_rows_are_read_without_being_converted(written, tmp_path):
    notices: list[str] = []
    with closing(Vault(shutil.copytree(written[0], tmp_path / "vault"), SECRET, notices.append)) as vault:
        parts = list(map(vault.private_part, KEYS))
        stored = vault._db.execute("SELECT rest_body <> x'' FROM record ORDER BY number").fetchall()
        assert list(vault.routes_of(KEYS).values()) == ROUTES
    assert notices == ["vault converted from format 9 to 11: earlier releases cannot open it any more"]
    assert [is_stored for (is_stored,) in stored] == [1, 0, 1, 0, 1, 1, 1, 0, 1, 0]
    assert [[field.value for field in part.fields] for part in parts] == list(map(values_of, CALLS))
    assert list(map(party_commitment, parts)) == written[1]


def test_damage_to_shared_fields_is_reported_for_both_records(written, tmp_path):
    with closing(Vault(shutil.copytree(written[0], tmp_path / "vault"), SECRET)) as vault:
        # A failing disk runs no trigger.
        vault._db.execute("DROP TRIGGER record_changed")
        vault._db.execute("UPDATE record SET callee_body = zeroblob(60) WHERE number = 1")
        for damaged in KEYS[:2]:
            with pytest.raises(StoreDamaged, match=damaged.hex()):
                vault.private_view(damaged)


def change(vault: Vault, chance: Random, entries: list[VaultEntry], actions: list[int]) -> None:
    """Erase, hold, release, replace or discard something."""
    holds, record = vault.erasure.holds, chance.choice(vault.records_before(None, 100))
    targets = [{"records": [record.record_key]}, {"subjects": [chance.choice(PARTIES)]}, {"periods": [record.period]}]
    match chance.choice(actions):
        case 0 | 1:
            forget(vault, chance.choice(PARTIES))
        case 2:
            is_whole = vault.private_part(record.record_key) is not None
            mentions = [record.number] * is_whole
            vault.erasure.erase_party("+4930901820", reason="asked", now_ms=DECEMBER_MS, mentions=mentions)
        case 3:
            vault.erasure.erase_month(record.period, reason="expired", now_ms=DECEMBER_MS)
        case 4:
            for hold in [hold for hold in holds.all_holds() if hold.released_ms is None][:1]:
                holds.release(hold.number, who="legal", now_ms=DECEMBER_MS)
        case 5:
            vault.store([chance.choice(entries)])
        case 6:
            with vault.transaction(discarded=[record.record_key]):
                pass
        case _:
            holds.place(reason="dispute", who="legal", now_ms=DECEMBER_MS, **chance.choice(targets))


def observe(vault: Vault) -> list[object]:
    views = {record_key: view for record_key in KEYS if (view := vault.private_view(record_key))}
    for side, parties in zip(("caller", "callee"), vault.routes_and_parties(POSITIONS)[1:], strict=True):
        assert parties == {name: view.fields[side].value for name, view in views.items() if side in view.fields}
    return [
        {name: (view.fields, view.fields and view.leaves) for name, view in views.items()},
        [[erasure.number for erasure in view.erased.values()] for view in views.values()],
        vault.find(KEYS),
        vault.routes_and_callees(KEYS),
        list(map(vault.calls_of, PARTIES)),
        [vault.records_with_call_id(values_of(call)[2]) for call in CALLS],
        [vault.erasure.preview_erasure(party=party) for party in PARTIES],
        [vault.erasure.preview_erasure(period=period) for period in ("2026-11", "2026-12")],
        [vault.erasure_check.find_mentions(MentionFinder(party)).found for party in PARTIES[:2]],
        vault.erasure.holds.active_targets(),
        [remains for remains in vault.erasure_check.remaining_data() if remains.records],
    ]


@pytest.mark.parametrize("seed", range(30))
def test_any_history_gives_the_same_results_as_with_segments(written, tmp_path, monkeypatch, seed):
    monkeypatch.setattr(erasure, "BATCH_RECORDS", 1 + seed % 4)
    monkeypatch.setattr(writer, "SEGMENT_RECORDS", 2 + seed % 7)
    monkeypatch.setattr("ledgerd.records.vault.erasure_search.SEARCH_PAUSE_S", 0)
    # The log also counts old rows that were deleted during a hold, or had already lost the fields to erase.
    has_same_log = seed % 2
    actions = [0, 1, 3, 4, 7, 8] if has_same_log else list(range(9))
    folder = shutil.copytree(written[0], tmp_path / "old")
    with closing(Vault(folder, SECRET)) as old, closing(Vault(tmp_path / "new", SECRET)) as new:
        entries = list(map(VaultEntry, KEYS, SETUPS_MS, CONTENTS, map(old.private_part, KEYS), ROUTES, strict=False))
        new.store(entries, POSITIONS)
        for step in range(9):
            for vault in (old, new):
                change(vault, Random(100 * seed + step), entries, actions)
            assert observe(old) == observe(new)
            assert not has_same_log or old.erasure.logged_erasures() == new.erasure.logged_erasures()
            assert not any(remains.keys for remains in new.erasure_check.remaining_data())
        for vault in (old, new):
            assert not any(portion.damage for portion in check_vault(vault))
            for view, commitment in zip(map(vault.private_view, KEYS), written[1], strict=True):
                for name in view.fields if view else ():
                    check_field(*view.prove(name), commitment)
