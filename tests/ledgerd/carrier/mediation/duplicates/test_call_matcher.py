"""However calls are spread over live CDRs and exports, each side is recorded once, or a person is asked."""

import csv
import io
import json
import random
from datetime import UTC, datetime
from itertools import count, product

import pytest
from msgspec.structs import replace

from ledger.util.time_units import HOUR_MS
from ledgerd.carrier.mediation.duplicates.fingerprints import make_fingerprints
from ledgerd.carrier.mediation.duplicates.same_call import IDENTICAL_ROWS
from ledgerd.carrier.mediation.routed_calls.fingerprint import NUMBER_SLOT_BITS
from ledgerd.cdr.files.document_reader import read_documents
from ledgerd.cdr.platforms.base import DocumentKind
from ledgerd.cdr.platforms.mapping.adapter import preset_adapter
from tests.ledgerd.carrier.mediation.router.sources_kit import ADDRESSES, NOON_MS, Call, Carrier, sides_of

pytestmark = pytest.mark.usefixtures("fixed_date")
CALL = Call()
NO_ID, NO_SETUP, NO_ANSWER = ["Call-ID"], ["Setup Time"], ["Answer Time"]


def draw_bursts(draw):
    """Return groups of calls with the same numbers: single calls, redials, twins and second passes."""
    bursts = []
    for number in range(40):
        call = Call(
            call_id=f"{draw.getrandbits(64):016x}@example.com",
            setup_ms=NOON_MS + 20_000 * number + draw.randrange(20_000),
            ring_ms=draw.randrange(500, 25_000),
            talk_ms=draw.choice([0, draw.randrange(1_000, 300_000)]),
            called=f"+44207946{number:04}",
            customer=draw.choice(["ash", "alpha"]),
        )
        # Twins of three different durations would show two servers.
        twin = call._replace(talk_ms=call.talk_ms and 47_000)
        twins = [
            twin._replace(call_id=f"{later}-{call.call_id}", setup_ms=call.setup_ms + later * draw.choice([7, 900]))
            for later in (1, 2)
        ]
        second_pass = call._replace(customer="birch", supplier=draw.choice(["dune", "elm"]))
        further = draw.choice([[], [], twins[:1], twins, [second_pass] * (call.customer == "ash")])
        bursts.append([twin if twins[0] in further else call, *further])
    return bursts


def count_repeated_rows(path):
    """Return how many answered rows of a file repeat every cell of an earlier one, with nothing to tell them apart."""
    rows = csv.DictReader(path.read_text().splitlines())
    plain = [row for row in rows if "Call-ID" not in row and "." not in row["Setup Time"] and row["Billsec"] != "0"]
    return len(plain) - len({tuple(row.values()) for row in plain})


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(6))
async def test_any_mix_of_sources_gives_the_true_calls(tmp_path, seed):
    draw = random.Random(seed)
    bursts = draw_bursts(draw)
    async with Carrier(tmp_path) as alpha:
        live = [call for burst in bursts for call in burst if draw.random() < 0.6]
        pieces, covered = [(alpha.post, [call.cdr() for call in live[first::3]]) for first in range(3)], set(live)
        repeated_rows = 0
        for _ in range(3):
            first = draw.randrange(20)
            calls = [call for burst in bursts[first : first + 25] for call in burst]
            covered.update(calls)
            rows = alpha.read_export(
                draw.sample(calls, len(calls)),
                without=draw.choice([[], NO_ID, NO_ANSWER, NO_ID + NO_ANSWER, [*NO_ID, "Calling Number"]]),
                has_milliseconds=draw.random() < 0.3,
                rounding_ms=draw.choice([0, 500]),
            )
            repeated_rows += count_repeated_rows(tmp_path / "calls.csv")
            pieces.append((lambda *own: alpha.store_rows(own), rows))
        for store, documents in draw.sample(pieces + pieces[::2], 9):
            await store(*documents)
            if draw.random() < 0.7:
                await alpha.settle()
        await alpha.settle()
        assert not alpha.sides() - sides_of(covered)
        assert (sides_of(covered) - alpha.sides()).total() <= 2 * len(alpha.doubts())
        # Two calls of a burst may have the same cells in a file without Call-IDs.
        identical = alpha.doubts().count(IDENTICAL_ROWS)
        assert identical <= repeated_rows
        assert len(alpha.doubts()) - identical <= 2


@pytest.mark.parametrize("first", [None, [], NO_ID, NO_SETUP, NO_ID + NO_SETUP])
@pytest.mark.parametrize("second", [None, [], NO_ID, NO_ANSWER])
async def test_a_call_in_two_sources_is_recorded_once_or_asked_about(tmp_path, first, second):
    async with Carrier(tmp_path) as alpha:
        for without, rounding_ms in ((first, 0), (second, 900)):
            await (alpha.send(CALL) if without is None else alpha.load(CALL, without=without, rounding_ms=rounding_ms))
        # One file has only the setup time, and the other only the answer time.
        has_nothing_in_common = (first, second) == (NO_ID + NO_SETUP, NO_ANSWER)
        assert (alpha.sides(), alpha.doubts()) == (sides_of([CALL]), ["another start time"] * has_nothing_in_common)


@pytest.mark.parametrize("supplier", ["dune", "elm"])
@pytest.mark.parametrize("without", [[], NO_ID])
async def test_a_second_pass_is_recorded_for_its_own_partners(tmp_path, supplier, without):
    calls = CALL._replace(customer="birch", supplier=supplier), CALL
    async with Carrier(tmp_path) as alpha:
        await alpha.send(CALL)
        await alpha.load(*calls, without=without)
        await alpha.send(*calls)
        assert (alpha.sides(), alpha.doubts()) == (sides_of(calls), [])


@pytest.mark.parametrize(
    ("row", "without", "doubt"),
    [
        (CALL._replace(talk_ms=120_000), [], "another duration"),
        (CALL._replace(talk_ms=120_000), NO_ID, "another duration"),
        (CALL._replace(setup_ms=CALL.setup_ms + 40_000), NO_ID, "another start time"),
        (CALL._replace(setup_ms=CALL.setup_ms + 20_000, talk_ms=120_000), NO_ID, "another start time"),
        (CALL._replace(called="+4930901820"), [], "another number"),
        (CALL._replace(called="+4930901820"), NO_ID, "another number"),
        (CALL._replace(caller="+4930901820"), NO_ID, "another number"),
        (CALL._replace(customer="birch"), [], "another partner"),
        (CALL._replace(supplier="elm"), NO_ID, "another partner"),
        (CALL._replace(call_id="0123456789abcdef@example.com"), [], "another Call-ID"),
    ],
)
async def test_a_doubtful_row_is_recorded_only_after_a_decision(tmp_path, row, without, doubt):
    async with Carrier(tmp_path) as alpha:
        await alpha.send(CALL)
        for _ in range(2):
            await alpha.load(row, without=without)
            assert (alpha.sides(), alpha.doubts()) == (sides_of([CALL]), [doubt])
        documents = alpha.read_export([row], without=without)
        alpha.router.store.earlier.delivered.mark_separate([documents[0].document], NOON_MS)
        for _ in range(2):
            await alpha.load(row, without=without)
            assert alpha.sides() == sides_of([CALL, row])


@pytest.mark.parametrize("order", ["together", "copy first", "redial first"])
@pytest.mark.parametrize("talk_ms", [CALL.talk_ms, 120_000])
async def test_discarding_keeps_a_redial_that_resembles_the_same_call_as_its_copy(tmp_path, order, talk_ms):
    redial = CALL._replace(setup_ms=CALL.setup_ms + 130_000, talk_ms=60_000)
    async with Carrier(tmp_path) as alpha:
        await alpha.send(CALL)
        copy, other = alpha.read_export([CALL._replace(talk_ms=talk_ms), redial], without=NO_ID)
        steps = {"together": [[other, copy]], "copy first": [[copy], [other]], "redial first": [[other], [copy]]}
        for rows in steps[order]:
            await alpha.store_rows(rows)
            await alpha.settle()
        await alpha.decide("discard")
        assert (alpha.sides(), alpha.doubts()) == (sides_of([CALL, redial]), [])


@pytest.mark.parametrize("is_copy_first", [False, True])
async def test_discarding_drops_the_row_with_the_duration_of_the_call_even_if_another_began_closer(
    tmp_path, is_copy_first
):
    copy = CALL._replace(setup_ms=CALL.setup_ms + 70_000, talk_ms=120_000)
    other = CALL._replace(setup_ms=CALL.setup_ms - 20_000, talk_ms=60_000)
    async with Carrier(tmp_path) as alpha:
        await alpha.send(CALL)
        rows = alpha.read_export([other, copy], without=NO_ID)
        for row in rows[::-1] if is_copy_first else rows:
            await alpha.store_rows([row])
            await alpha.settle()
        await alpha.decide("discard")
        assert (alpha.sides(), alpha.doubts()) == (sides_of([CALL, other]), [])


async def test_discarding_a_row_keeps_the_side_that_its_call_lacks(tmp_path):
    live, row = CALL._replace(customer="alpha"), CALL._replace(talk_ms=120_000)
    async with Carrier(tmp_path) as alpha:
        await alpha.send(live)
        await alpha.load(row, without=NO_ID)
        assert (alpha.sides(), alpha.doubts()) == (sides_of([live]), ["another duration"])
        await alpha.decide("discard")
        await alpha.load(row, without=NO_ID)
        assert (alpha.sides(), alpha.doubts()) == (sides_of([live, row._replace(supplier="alpha")]), [])


@pytest.mark.parametrize("is_part_first", [False, True])
@pytest.mark.parametrize("part_ms", [1_000_000, HOUR_MS])
async def test_the_last_part_of_a_long_call_is_not_recorded_beside_the_whole_call(tmp_path, is_part_first, part_ms):
    whole, part = (
        CALL._replace(talk_ms=part_ms + 400_000),
        CALL._replace(setup_ms=CALL.setup_ms + part_ms, talk_ms=400_000),
    )
    async with Carrier(tmp_path) as alpha:
        steps = [lambda: alpha.send(whole), lambda: alpha.load(part)]
        for step in steps[::-1] if is_part_first else steps:
            await step()
        assert (alpha.sides(), alpha.doubts()) == (sides_of([part if is_part_first else whole]), ["another duration"])


@pytest.mark.parametrize(
    ("row", "doubts"),
    [
        (CALL._replace(talk_ms=30_000), ["another duration"]),
        (CALL._replace(setup_ms=CALL.setup_ms + 20_000), ["another start time"]),
        (CALL._replace(setup_ms=CALL.setup_ms + 110_000), []),
    ],
    ids=["corrected", "other clock", "redialled"],
)
async def test_exports_with_the_same_columns_are_asked_about_unless_a_redial_explains_them(tmp_path, row, doubts):
    async with Carrier(tmp_path) as alpha:
        for call in (CALL, row):
            await alpha.load(call, without=NO_ID)
        assert (alpha.sides(), alpha.doubts()) == (sides_of([CALL] if doubts else [CALL, row]), doubts)


async def test_a_file_in_a_built_in_format_is_matched_with_live_cdrs_by_its_numbers(tmp_path):
    call, adapter = CALL._replace(customer="alpha"), preset_adapter("avaya-ip-office@UTC")
    begun = f"{datetime.fromtimestamp(call.setup_ms // 1000, UTC):%Y/%m/%d %T}"
    rows = [
        f"{begun},00:01:40,6,{call.caller},O,{call.called},{call.called},,0,100010{n},0,E201,Desk,T9001,out,0,0\n"
        for n in (1, 2)
    ]
    async with Carrier(tmp_path) as alpha:
        alpha.tables["dune"] |= {"outgoing": {"Party2Name": "out"}}
        alpha.apply()
        await alpha.send(call)
        (chunk,) = read_documents(adapter, io.BytesIO("".join(rows).encode()).read)
        await alpha.router.intake.keep(adapter, chunk.found)
        await alpha.settle()
        assert (alpha.sides(), alpha.counts()) == (sides_of([call, call]), {"delivered": 2, "repeated": 1})


async def test_call_ids_tell_redials_apart_once_two_sources_are_known_to_share_them(tmp_path):
    failed = CALL._replace(talk_ms=0, called="+442079460999", call_id="1" * 16 + "@a")
    redial, twin = failed._replace(call_id="2" * 16 + "@a"), CALL._replace(call_id="3" * 16 + "@a")
    other = CALL._replace(call_id="4" * 16 + "@a", called="+442079460888", talk_ms=5_000)
    async with Carrier(tmp_path) as alpha:
        await alpha.send(CALL, failed, other)
        await alpha.load(other)
        await alpha.load(redial, twin)
        assert (alpha.sides(), alpha.doubts()) == (sides_of([CALL, failed, other, redial]), ["another Call-ID"])


@pytest.mark.parametrize("has_hash_changed", [False, True])
@pytest.mark.parametrize(
    ("recorded_lrn", "doubts"),
    [("", ["no LRN"]), ("17127759999", []), ("712-775-9999", []), ("12125550000", ["another LRN"])],
)
async def test_a_copy_with_another_lrn_is_asked_about(tmp_path, recorded_lrn, doubts, has_hash_changed):
    change_ms = CALL.setup_ms >> NUMBER_SLOT_BITS << NUMBER_SLOT_BITS
    ported = CALL._replace(called="+17122550100", lrn="17127759999", setup_ms=change_ms + 1_000)
    recorded = ported._replace(lrn=recorded_lrn, setup_ms=change_ms - 1 if has_hash_changed else change_ms)
    async with Carrier(tmp_path) as alpha:
        await alpha.send(recorded)
        await alpha.load(ported)
        assert (alpha.sides(), alpha.doubts()) == (sides_of([ported]), doubts)


async def test_a_call_without_a_partner_keeps_its_record_key_in_an_overlapping_export(tmp_path):
    own = CALL._replace(customer="alpha", supplier="alpha")
    async with Carrier(tmp_path) as alpha:
        alpha.keeps_other_calls = True
        alpha.connect("alpha")
        await alpha.load(own)
        await alpha.load(own, CALL._replace(call_id="1" * 16 + "@a"))
        assert alpha.sides() == sides_of([CALL]) | {("alpha", 100): 1}


async def test_a_copy_is_not_recorded_if_the_short_hashes_of_two_record_keys_collide(tmp_path, monkeypatch):
    monkeypatch.setattr("ledgerd.carrier.mediation.duplicates.fingerprints._IDENTITIES", 1)
    async with Carrier(tmp_path) as alpha:
        failed = CALL._replace(call_id="1" * 16 + "@a", called="+442079460999", talk_ms=0)
        await alpha.send(CALL, failed)
        await alpha.load(CALL, failed)
        await alpha.post(CALL.cdr() | {"from_tag": "second proxy"})
        await alpha.settle()
        assert (alpha.sides(), alpha.doubts()) == (sides_of([CALL, failed]), [])


async def test_a_copy_is_not_recorded_if_three_bytes_of_the_hashes_of_two_from_tags_collide(tmp_path):
    async with Carrier(tmp_path) as alpha:
        keys, by_hash = alpha.router.store.earlier.delivered.keys, {}
        call = alpha.router.sorter.parse(DocumentKind.KAMAILIO, json.dumps(CALL.cdr()).encode())
        for tag in map(str, count()):
            (cdr,) = make_fingerprints(keys, [replace(call, from_tag=tag)], [[]])
            if (first := by_hash.setdefault((cdr.identity, cdr.more_identity), tag)) != tag:
                break
        earlier = CALL._replace(call_id="1" * 16 + "@a", called="+442079460999", talk_ms=5_000)
        for own, from_tag in product((earlier, CALL), (first, tag)):
            await alpha.post(own.cdr() | {"from_tag": from_tag})
            await alpha.settle()
        assert (alpha.sides(), alpha.doubts()) == (sides_of([earlier, CALL]), [])


@pytest.mark.parametrize("change", [{"caller": "+4930901820"}, {"called": "+4930901820"}])
async def test_a_cdr_with_another_number_is_no_repeat_if_the_hashes_of_the_outcomes_collide(
    tmp_path, monkeypatch, change
):
    monkeypatch.setattr("ledgerd.carrier.mediation.duplicates.fingerprints._outcome_of", lambda *_: "")
    async with Carrier(tmp_path) as alpha:
        await alpha.send(CALL)
        await alpha.send(CALL._replace(**change))
        assert alpha.router.store.held.counts()["repeated"] == 0
        await alpha.send(CALL)
        assert alpha.router.store.held.counts()["repeated"] == 1


async def test_a_switchs_own_identifier_is_not_taken_for_a_call_id(tmp_path):
    async with Carrier(tmp_path) as alpha:
        await alpha.send(CALL)
        await alpha.load(CALL._replace(call_id="1798658248.123456"))
        assert (alpha.sides(), alpha.doubts()) == (sides_of([CALL]), [])


@pytest.mark.parametrize("is_export_first", [False, True])
async def test_one_row_matches_a_cdr_for_each_side(tmp_path, is_export_first):
    legs = CALL._replace(supplier="alpha"), CALL._replace(customer="alpha", call_id="b-leg-0123456789@example.com")
    async with Carrier(tmp_path) as alpha:
        steps = [lambda: alpha.send(*legs), lambda: alpha.load(CALL)]
        for step in steps[::-1] if is_export_first else steps:
            await step()
        assert (alpha.sides(), alpha.doubts()) == (sides_of([CALL]), [])


@pytest.mark.parametrize("zone", ["Asia/Kolkata", "America/New_York"])
async def test_an_export_in_the_wrong_time_zone_is_recognised_by_its_call_ids_and_reported(tmp_path, zone):
    later = CALL._replace(call_id="1" * 16 + "@example.com", setup_ms=CALL.setup_ms + 4 * HOUR_MS)
    failed = CALL._replace(call_id="2" * 16 + "@example.com", talk_ms=0)
    async with Carrier(tmp_path) as alpha:
        await alpha.send(CALL, failed)
        await alpha.load(CALL, failed, later, zone=zone)
        await alpha.send(later)
        assert alpha.sides() == sides_of([CALL, failed, later])
        assert alpha.doubts() == ["another clock or time zone"] * 2


async def test_a_copy_stays_with_its_partners_after_their_trunks_have_moved(tmp_path):
    async with Carrier(tmp_path) as alpha:
        await alpha.send(CALL)
        swapped = {"ash": "birch", "birch": "ash", "dune": "elm", "elm": "dune"}
        alpha.tables |= {name: {"address": ADDRESSES[other]} for name, other in swapped.items()}
        alpha.apply()
        await alpha.load(CALL, without=NO_ID)
        assert (alpha.sides(), alpha.doubts()) == (sides_of([CALL]), [])


async def test_a_copy_that_names_a_further_trunk_is_held_until_that_is_assigned(tmp_path):
    async with Carrier(tmp_path) as alpha:
        await alpha.send(CALL._replace(customer="alpha"))
        await alpha.load(CALL._replace(customer="203.0.113.9"), without=NO_ID)
        assert alpha.counts() == {"delivered": 1, "unassigned": 1}
        alpha.tables["ash"] = {"address": "203.0.113.9"}
        alpha.apply()
        await alpha.settle()
        assert (alpha.sides(), list(alpha.router.store.held)) == (sides_of([CALL]), [])
