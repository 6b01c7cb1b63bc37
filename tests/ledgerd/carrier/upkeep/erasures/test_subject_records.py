"""Verification reports exactly the records that an erasure would take, however the platform wrote the number."""

from contextlib import closing

import pytest

from ledger.commitment import make_private_part
from ledgerd.agent.dead_letters.erasure import PartyTarget
from ledgerd.carrier.upkeep.erasures.stored_cdrs import StoredCdrs
from ledgerd.carrier.upkeep.erasures.subject_records import SubjectRecords
from ledgerd.carrier.upkeep.erasures.verification import verify_erasures
from ledgerd.records.vault.vault import Vault, VaultEntry
from ledgerd.setup.config.options import load_agent_config

NOW_MS = 1_795_231_128_494
ANNA, BEN = "+442079460777", "+12025550123"
CALLS = {
    "caller": (ANNA, ""),
    "routing prefix": ("sip:9991442079460777@host.test", ""),
    "misread": ("sip:trunk@host.test", f"Remote-Party-ID: <sip:{ANNA}@host.test>"),
    "national": ("sip:trunk@host.test", "ani=02079460777"),
    "extension": (f"{ANNA};ext=12", f"tel:{ANNA};ext=12"),
    "another country": ("+12079460777", "+12079460777"),
}
KEYS = {name: bytes([number]) * 16 for number, name in enumerate(CALLS)}


@pytest.fixture
def vault(tmp_path):
    with closing(Vault(tmp_path, bytes(32))) as opened:
        for name, (caller, raw) in CALLS.items():
            part = make_private_part({"caller": caller, "callee": BEN, "raw": raw}, [bytes([n]) * 32 for n in range(7)])
            opened.store([VaultEntry(KEYS[name], NOW_MS, b"c", part)])
        yield opened


def verify(vault, region, party=ANNA):
    cdrs = StoredCdrs.beside(vault, None, load_agent_config({}, {}, None))
    return verify_erasures(vault, cdrs, SubjectRecords.find(vault, party, region), PartyTarget(party))


def erased(vault):
    return {name for name, key in KEYS.items() if vault.private_view(key).erased}


@pytest.mark.parametrize(("region", "national"), [("GB", {"national"}), ("", set())])
def test_erasure_takes_what_verification_reports(vault, region, national):
    expected = {"caller", "routing prefix", "misread"} | national
    assert f"found {len(expected)} records" in verify(vault, region).wrong[0]
    found = SubjectRecords.find(vault, ANNA, region)
    assert found.preview() == (len(expected), 0)
    assert found.erase("letter", NOW_MS).records == len(expected)
    assert erased(vault) == expected
    after = verify(vault, region)
    assert ("vault: no trace of this subject" in after.good) == bool(region)
    assert ["1 record with this number in national form" in line for line in after.wrong] == ([] if region else [True])


def test_hold_on_a_person_protects_records_that_only_mention_the_person(vault):
    vault.erasure.holds.place(reason="dispute", who="legal", now_ms=NOW_MS, subjects=[ANNA])
    done = SubjectRecords.find(vault, ANNA, "GB").erase("letter", NOW_MS)
    assert (done.records, done.held, erased(vault)) == (0, 1, set())
    assert "vault: further records are on hold; erase again after its release" in verify(vault, "GB").open


def test_short_number_is_not_certified(vault):
    result = verify(vault, "GB", "1001")
    assert "vault: no trace of this subject" not in result.good
    assert "Other fields were not searched" in result.open[0]
