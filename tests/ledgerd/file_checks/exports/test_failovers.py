"""The rows of a failover are one call of the customer, and one attempt for each time that a supplier was tried."""

import random
from collections import Counter

import pytest

from ledgerd.cdr.platforms.parsed_calls import OutgoingSide
from ledgerd.cdr.trunks.call_sides import CallSides
from tests.ledgerd.file_checks.exports.kit import at, calls_of, row, write

SUPPLIERS = ("198.51.100.2", "198.51.100.3")


def attempt(serial, supplier, code, begun, **cells):
    start = 700 * serial + begun
    times = {"Setup": at(start), "Connect Time": at(start + 5) if code == 200 else ""}
    end = {"Disconnect": at(start + (65 if code == 200 else 1)), "Duration (sec)": None}
    return row(serial, **times, **end, **{"Term IP": supplier, "SIP code": code} | cells)


@pytest.mark.parametrize(
    "missing", [(), ("last_cdr",), ("last_cdr", "Sequence"), ("Call ID",), ("last_cdr", "Call ID", "Sequence")]
)
def test_customer_has_one_call_and_each_supplier_its_attempts(tmp_path, missing):
    dice, rows, customer, suppliers = random.Random(1), [], Counter(), Counter()
    for serial in range(30):
        tried = [*[(SUPPLIERS[0], 503)] * (serial % 3), (SUPPLIERS[1], dice.choice((200, 486, 503)))]
        customer[tried[-1][1]] += 1
        suppliers.update(tried)
        for n, (supplier, code) in enumerate(tried, 1):
            cells = {"last_cdr": int(n == len(tried)), "Sequence": n} | dict.fromkeys(missing)
            rows.append(attempt(serial, supplier, code, n, **cells))
    dice.shuffle(rows)
    calls = calls_of(write(tmp_path / "calls.csv", rows))
    assert Counter(call.sip_code for call in calls if not call.is_attempt) == customer
    assert Counter((CallSides.of_call(call).address("outgoing"), call.sip_code) for call in calls) == suppliers
    assert len({call.from_tag for call in calls}) == len(rows)
    assert not any(call.group for call in calls)


@pytest.mark.parametrize("flag", [0, None])
def test_equal_attempts_count_twice_unless_the_file_repeats_its_calls(tmp_path, flag):
    failed = attempt(0, SUPPLIERS[0], 503, 0, last_cdr=flag)
    answered = attempt(0, SUPPLIERS[1], 200, 0, last_cdr=None if flag is None else 1)
    for rows, distinct in (([failed, failed, answered], 3), ([failed, answered] * 2, 2)):
        assert len({call.from_tag for call in calls_of(write(tmp_path / "calls.csv", rows))}) == distinct


def test_last_failure_at_the_same_supplier_is_not_a_repeat(tmp_path):
    rows = [attempt(0, SUPPLIERS[0], 503, 0, last_cdr=flag) for flag in (0, 1)]
    calls = calls_of(write(tmp_path / "calls.csv", rows))
    assert [(call.is_attempt, call.is_repeat) for call in calls] == [(True, False), (False, False)]


def test_failover_between_two_tech_prefixes_of_one_supplier_is_one_call(tmp_path):
    rows = [attempt(0, SUPPLIERS[0], 503, 0, **{"Called number out": f"{prefix}442079460123"}) for prefix in (91, 92)]
    assert [call.is_attempt for call in calls_of(write(tmp_path / "calls.csv", rows))] == [True, False]


def test_attempt_without_an_end_time_lasts_for_the_duration_that_includes_the_ringing(tmp_path):
    lines = ["calldate,src,dst,duration,billsec,disposition,src_ip,dst_ip"]
    for serial, (failed_s, pause_s) in enumerate([(0, 0), (2, 0), (32, 1), (2, 5), (32, 10)]):
        numbers, start_s = f"+14155550100,+44207946{serial:04}", 700 * serial
        lines.append(f"{at(start_s)},{numbers},{failed_s},0,FAILED,192.0.2.1,{SUPPLIERS[0]}")
        durations = f"{68 + serial},{60 + serial}"
        lines.append(f"{at(start_s + failed_s + pause_s)},{numbers},{durations},ANSWERED,192.0.2.1,{SUPPLIERS[1]}")
    (path := tmp_path / "calls.csv").write_text("\n".join(lines))
    assert [call.is_attempt for call in calls_of(path)][::2] == [True, True, True, False, False]


def test_second_pass_and_redial_are_calls_of_their_own(tmp_path):
    passes = [attempt(0, SUPPLIERS[0], 503, 0), attempt(0, SUPPLIERS[1], 503, 0, **{"Orig IP": "192.0.2.9"})]
    redials = [attempt(1, SUPPLIERS[0], 486, 0), attempt(1, SUPPLIERS[1], 503, 1), attempt(1, SUPPLIERS[0], 200, 30)]
    rows = passes + [each | {"Call ID": ""} for each in redials]
    assert [call.is_attempt for call in calls_of(write(tmp_path / "calls.csv", rows))] == [False] * 5


def test_row_keeps_its_causes_delay_quality_and_lrn(tmp_path):
    cells = {"Q.850 cause": "16", "PDD (s)": "2,1", "MOS": "4.12", "LRN": "2125550000"}
    failure = {"Q.850 cause": "USER_BUSY", "LRN": "NULL", "PDD (s)": "", "SIP code": None}
    rows = [
        attempt(0, SUPPLIERS[0], 200, 0, **cells, **{"SIP code": None}),
        attempt(1, SUPPLIERS[0], 0, 0, **cells | failure),
    ]
    answered, busy = calls_of(write(tmp_path / "calls.csv", rows))
    assert (answered.sip_code, answered.q850_cause, answered.post_dial_ms, answered.lrn) == (
        200,
        16,
        2100,
        "2125550000",
    )
    assert [quality.average.mos_milli for quality in answered.qualities] == [4120]
    assert (busy.sip_code, busy.q850_cause, busy.post_dial_ms, busy.lrn, busy.qualities) == (486, 17, None, "", ())


@pytest.mark.parametrize(
    ("name", "cell", "expected"),
    [("pdd_ms", "21", 21), ("PDD", "2100", 2100), ("PDD", "2.1", 2100), ("PDD", "21", None), ("PDD", "210", None)],
)
def test_delay_of_unknown_unit_is_left_out_with_a_note(tmp_path, name, cell, expected):
    (call,) = calls_of(write(tmp_path / "calls.csv", [row(**{name: cell})]))
    assert (call.post_dial_ms, bool(call.notes)) == (expected, expected is None)


@pytest.mark.parametrize("order", [1, -1])
def test_each_side_keeps_its_own_number_call_id_and_response(tmp_path, order):
    cells = {
        "in_call_id": "received-0001@example.com", "in_ani": "+33199001234", "in_dnis": "+448001234567",
        "in_sip_code": "480", "out_call_id": "sent-0000001@example.com", "out_ani": "+33199009999",
        "out_dnis": "7701442079460123", "out_sip_code": "503",
    }  # fmt: skip
    without = dict.fromkeys(("Call ID", "CLI", "CLD", "SIP code"))
    (call,) = calls_of(
        write(tmp_path / "calls.csv", [attempt(0, SUPPLIERS[0], 0, 0, **without, **dict([*cells.items()][::order]))])
    )
    assert (call.call_id, call.caller, call.callee, str(call.sip_code)) == tuple(cells.values())[:4]
    assert call.outgoing == OutgoingSide(
        call_id=cells["out_call_id"], caller=cells["out_ani"], callee=cells["out_dnis"], sip_code=503
    )
