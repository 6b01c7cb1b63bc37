"""A posted CDR gets the same record, private fields and warnings, whether C or Python builds it."""

import json
from dataclasses import replace
from random import Random
from unittest.mock import patch

import msgspec
import pytest
from benchmarks.way_documents import make_documents

from ledger.genesis import VERSION_NEWEST
from ledgerd.base.runtime.clock import now_ms
from ledgerd.intake.cdr.kamailio_records import IS_NATIVE
from ledgerd.intake.cdr.platforms.kamailio.adapter import KamailioAdapter
from ledgerd.intake.cdr.platforms.outgoing_attempts import ATTEMPT_FIELD
from ledgerd.intake.cdr.sensitive_calls import parse_sensitive
from ledgerd.intake.vault.entries import EncodedEntry, encode_entry
from ledgerd.node.api.ingest.kamailio_cdrs import KamailioCdrParser
from ledgerd.node.api.record_intake import IncomingRecord
from tests.integration.api_node import ApiNode
from tests.ledgerd.intake.agent.building.builder_kit import PROFILES
from tests.ledgerd.intake.agent.building.test_kamailio_record_builder import ODD

pytestmark = pytest.mark.skipif(not IS_NATIVE, reason="no C compiler")

NOW_MS = now_ms()


@pytest.fixture(scope="module")
def cdrs():
    return [json.loads(document) for document in make_documents("kamailio", 100)]


def count_built_in_c(profile, cdrs, version=VERSION_NEWEST):
    """Return how many CDRs C builds, after comparing each of these with the result of Python."""
    parser = KamailioCdrParser(ApiNode(version), profile, KamailioAdapter())
    count = 0
    for cdr in cdrs:
        with patch.object(parser, "_build_ordinary", return_value=[None]):
            (expected,) = parser.parse_all([cdr], now_ms=NOW_MS)
        (built,) = parser.parse_all([cdr], now_ms=NOW_MS)
        if isinstance(built, IncomingRecord) and isinstance(built.entry, EncodedEntry):
            assert comparable(built) == comparable(expected), cdr
            count += 1
        else:
            assert type(built) is type(expected)
    return count


def comparable(incoming):
    """Return all of a record but its salts, which are random."""
    entry = incoming.entry if isinstance(incoming.entry, EncodedEntry) else encode_entry(incoming.entry)
    record = msgspec.structs.replace(incoming.record, party_commitment=bytes(32))
    vault_row = entry.record_key, entry.setup_ms, entry.content, entry.fields.values
    return record, vault_row, incoming.record_key, incoming.warnings, list(incoming.flags), incoming.cdr


@pytest.mark.parametrize("profile", PROFILES[:4])
@pytest.mark.parametrize("version", [1, VERSION_NEWEST])
def test_nearly_all_ordinary_cdrs_are_built_in_c(cdrs, profile, version):
    assert count_built_in_c(profile, cdrs, version) >= 97


def test_cdrs_with_odd_values_get_the_same_record_or_are_left_to_python(cdrs):
    chance = Random(1)
    values = [*ODD, None, 7, 4.5, True, ["a"], "\ud800", "a\nb", "a\0b", "x" * 20_000]
    changed = []
    for cdr in chance.choices(cdrs, k=1_500):
        name = chance.choice([*cdr, "trunk", "leg", "callid", ATTEMPT_FIELD])
        changed.append(cdr | {name: chance.choice(values)})
    assert 200 < count_built_in_c(PROFILES[1], changed) < 1_300


def test_missing_and_misspelt_fields_give_the_same_record_or_are_left_to_python(cdrs):
    complete = max(cdrs, key=len)
    changed = []
    for name in complete:
        others = {other: value for other, value in complete.items() if other != name}
        changed += [others, others | {f"{name}m": complete[name]}]
    assert 0 < count_built_in_c(PROFILES[0], changed) < len(changed)


def test_calls_that_may_be_sensitive_are_left_to_python(cdrs):
    with_list = replace(PROFILES[0], sensitive=parse_sensitive({"numbers": ["+44800*"]}, "GB"))
    assert count_built_in_c(with_list, cdrs) == 0
    assert count_built_in_c(PROFILES[0], [cdr | {"sensitive": "1"} for cdr in cdrs]) == 0


def test_documents_that_are_no_objects_are_left_to_python():
    assert count_built_in_c(PROFILES[0], [None, "text", 7, [], {}]) == 0
