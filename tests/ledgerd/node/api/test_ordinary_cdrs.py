"""A posted CDR gets the same record, private fields and warnings, whether C or Python builds it."""

import json
from dataclasses import replace
from random import Random

import pytest
from benchmarks.way_documents import make_documents

from ledger.codec import encode
from ledger.genesis import VERSION_NEWEST
from ledgerd.intake.cdr.builder import build_record, fresh_salts
from ledgerd.intake.cdr.kamailio_records import IS_NATIVE
from ledgerd.intake.cdr.platforms.kamailio.adapter import parse_cdr
from ledgerd.intake.cdr.platforms.outgoing_attempts import ATTEMPT_FIELD
from ledgerd.intake.cdr.sensitive_calls import parse_sensitive
from ledgerd.node.api.ordinary_cdrs import OrdinaryCdrBuilder
from tests.ledgerd.intake.agent.building.builder_kit import PROFILES
from tests.ledgerd.intake.agent.building.test_kamailio_record_builder import ODD

pytestmark = pytest.mark.skipif(not IS_NATIVE, reason="no C compiler")

SALTS = fresh_salts()


@pytest.fixture(scope="module")
def cdrs():
    return [json.loads(document) for document in make_documents("kamailio", 100)]


def count_built_in_c(profile, cdrs, version=VERSION_NEWEST):
    """Return how many CDRs C builds, after comparing each of these with the result of Python."""
    builder = OrdinaryCdrBuilder(profile)
    count = 0
    for cdr in cdrs:
        built = builder.build(cdr, SALTS, version)
        if built is not None:
            call = parse_cdr(cdr)
            expected = build_record(call, profile, SALTS, version=version)
            assert (built, encode(built.record), call.is_attempt) == (expected, encode(expected.record), False), cdr
            count += 1
    return count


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
