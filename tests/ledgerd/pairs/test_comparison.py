"""The outcome of single calls between two members."""

import pytest
from harness.interconnect_calls import NETWORKS, address_of, media_fields

from ledger.cdr import read_record
from ledger.partner_references import ReferenceSecret
from ledger.util.time_units import DAY_MS, HOUR_MS, MINUTE_MS
from ledgerd.pairs.advice import advise_on_calls
from ledgerd.pairs.call_records import find_marked_calls
from ledgerd.pairs.counts import CallCounts, describe_call
from ledgerd.records.partners.pair_linker import PairTrunk
from ledgerd.records.partners.partner_references import PartnerReferences, parse_partners
from ledgerd.records.vault.pair_settings import Period
from tests.ledgerd.pairs.pair_kit import NOW_MS, START_MS, Member

AT_ALPHA = {"src_ip": address_of(""), "dst_ip": address_of("beta")}
AT_BETA = {"src_ip": address_of("alpha"), "dst_ip": address_of("")}
NO_HOLD = {"last_rtp_a": "1", "last_rtp_b": "1", "on_hold_a": "0", "on_hold_b": "0"}


def cdr(number, place, *, talk_s=60, ringing_s=1, late_s=0, **fields):
    setup_s = START_MS / 1000 + 0.123 + 20 * number + late_s
    return {
        "call_id": f"call-{number}",
        "from_tag": "1",
        "from": "sip:+442079460101@a.example",
        "to": f"sip:+49309018{number:02}@b.example",
        "sip_code": "200",
        "setup_time": f"{setup_s:.3f}",
        "start_time": f"{setup_s + ringing_s:.3f}",
        "end_time": f"{setup_s + ringing_s + talk_s:.3f}",
        **place,
        **fields,
    }


def texts(alpha, beta, **options):
    return [describe_call(call, "alpha", "beta").outcome_text for call in alpha.compare(beta, **options)]


def one_call(at_alpha, at_beta, **both):
    alpha = Member("alpha").record([cdr(0, AT_ALPHA, **both | at_alpha)])
    (call,) = alpha.compare(Member("beta").record([cdr(0, AT_BETA, **both | at_beta)]))
    return describe_call(call, "alpha", "beta")


@pytest.mark.parametrize(
    ("at_alpha", "at_beta", "differences"),
    [
        ({"mos_avg": "2.5"}, {"mos_avg": "4.4"}, ["mos"]),
        ({"mos_avg": "3.9"}, {"mos_avg": "4.4"}, []),
        ({"mos_avg": "2.5"}, {}, []),
        ({"mos_avg": "2.5", "codec_a": "G722/8000"}, {"mos_avg": "4.4", "codec_a": "PCMA/8000"}, ["mos"]),
        ({}, {"talk_s": 62}, []),
        ({}, {"talk_s": 62.1}, ["talk"]),
        ({}, {"sip_code": "487", "talk_s": 0}, ["outcome"]),
        ({"sip_code": "503", "talk_s": 0}, {"sip_code": "500", "talk_s": 0}, []),
        ({}, {"late_s": 30}, []),
        ({"sensitive": "1"}, {"talk_s": 66}, []),
    ],
)
def test_pairs_differ_in_outcome_talk_time_or_mos(at_alpha, at_beta, differences):
    call = one_call(at_alpha, at_beta)
    assert (call.outcome, call.differences) == ("differing" if differences else "paired", differences)
    assert (call.direction, call.method) == ("outgoing", "call_id")


def lossy(*, is_lost_before, loss_percent=10, **fields):
    return media_fields(60_000, loss_percent=loss_percent, is_lost_before=is_lost_before) | fields


def reverse(fields):
    other_end = {"_a": "_b", "_b": "_a"}
    return {name[:-2] + other_end.get(name[-2:], name[-2:]): value for name, value in fields.items()}


@pytest.mark.parametrize("leg", ["originating", "terminating", "transit"])
@pytest.mark.parametrize(
    ("lacks_at_first", "lacks_at_second", "to_callee", "to_caller"),
    [
        (True, True, "our_side", "their_side"),
        (False, True, "between", "between"),
        (False, False, "their_side", "our_side"),
        (True, False, "unknown_side", "unknown_side"),
    ],
)
def test_loss_is_located_by_the_two_counters(lacks_at_first, lacks_at_second, to_callee, to_caller, leg):
    first = lossy(is_lost_before=lacks_at_first)
    second = lossy(is_lost_before=lacks_at_second)
    assert one_call(first, second | {"leg": leg}).side == to_callee
    assert one_call(reverse(second), reverse(first) | {"leg": leg}).side == to_caller


@pytest.mark.parametrize(
    ("at_alpha", "at_beta", "reason"),
    [
        (NO_HOLD | {"media_negotiated_at": "30"}, {}, "a hold"),
        ({}, NO_HOLD | {"on_hold_b": "1"}, "a hold"),
        ({}, NO_HOLD | {"media_forked": "1"}, "a fork"),
        ({"sensitive": "1"}, {}, "rounded times"),
        ({}, {"codec_a": "PCMU/8000"}, "different codecs"),
        ({}, {"mos_avg_a": "", "mos_avg_b": "", "loss_avg_a": "", "loss_avg_b": ""}, "rtpengine's figures"),
        ({}, media_fields(60_000), "does not show the loss"),
    ],
)
def test_no_member_is_named_in_doubt(at_alpha, at_beta, reason):
    fields = lossy(is_lost_before=False)
    assert one_call(fields, fields).side == "their_side"
    call = one_call(fields | at_alpha, fields | at_beta)
    assert call.side == "unknown_side"
    assert reason in call.side_text


def test_loss_in_both_directions_is_located_if_both_agree():
    to_callee = lossy(is_lost_before=False, packets_b="2700")
    assert one_call(to_callee, reverse(to_callee)).side == "between"
    alike = to_callee | dict.fromkeys(("mos_avg_a", "mos_avg_b", "loss_avg_a", "loss_avg_b"), "")
    alike |= {"mos_avg": "2.6", "loss_avg": "10"}
    assert one_call(alike, reverse(alike)).side == "between"
    assert one_call(alike, alike).side == "unknown_side"
    # Each member's own end hears badly.
    assert one_call(reverse(lossy(is_lost_before=False)), lossy(is_lost_before=False)).side == "unknown_side"


@pytest.mark.parametrize("loss_percent", [3, 5, 10, 20])
def test_early_media_that_makes_up_for_the_senders_loss_does_not_blame_the_receiver(loss_percent):
    """Alpha's caller sends from the first ringing on, and loses packets in its access."""
    for ringing_s in range(1, 21):
        packets = 50 * (60 + ringing_s) * (100 - loss_percent) // 100
        fields = lossy(is_lost_before=True, loss_percent=loss_percent, packets_a=str(packets), pdd_ms="500")
        assert one_call(fields, fields, ringing_s=ringing_s + 0.5).side in {"our_side", "unknown_side"}, ringing_s


@pytest.mark.parametrize(
    ("talk_s", "loss_percent", "unsent_s", "noise_packets"),
    [(15, 5, 1, 0), (25, 5, 1, 0), (20, 10, 2, 0), (500, 8, 25, 0), (500, 8, 55, 0), (500, 8, 40, 7)],
)
def test_sender_that_starts_late_or_pauses_is_not_blamed_for_later_loss(talk_s, loss_percent, unsent_s, noise_packets):
    packets = 50 * (talk_s - unsent_s)
    octets = (12 + 160) * (packets - noise_packets) + (12 + 1) * noise_packets
    fields = media_fields(1000 * talk_s, loss_percent=loss_percent)
    fields |= {"talk_s": talk_s, "packets_a": str(packets), "octets_a": str(octets), "pdd_ms": "900"}
    assert one_call(fields, fields).side == "unknown_side"


def test_calls_from_before_the_option_for_changed_call_ids_hide_no_missing_call():
    alpha = Member("alpha").record([cdr(number, AT_ALPHA) for number in range(8)])
    beta = Member("beta").record([cdr(number, AT_BETA, call_id=f"new-{number}") for number in range(8)])
    alpha.records += Member("alpha", changes_call_ids=True).record([cdr(n, AT_ALPHA) for n in range(8, 12)]).records
    changed = [cdr(number, AT_BETA, call_id=f"new-{number}") for number in (8, 10, 11)]
    beta.records += Member("beta", changes_call_ids=True).record(changed).records
    calls = alpha.compare(beta)
    assert [call.outcome for call in calls[-4:]] == ["paired", "lone", "paired", "paired"]
    counts = CallCounts()
    for call in calls:
        counts.add_call(call, "alpha")
    assert counts.reasons["call_ids"]
    assert list(advise_on_calls("beta", counts, NOW_MS)) == []


def with_lone_call(beta_cdrs=(), **options):
    alpha = Member("alpha").record([cdr(0, AT_ALPHA), cdr(1, AT_ALPHA)], **options)
    return alpha, Member("beta").record([cdr(1, AT_BETA), *beta_cdrs])


def test_call_at_one_member_is_listed_after_a_wait():
    end_ms = START_MS + 61_123
    alpha, beta = with_lone_call(signed_ms=end_ms)
    assert texts(alpha, beta, now_ms=end_ms + 5 * MINUTE_MS - 1)[0].startswith("so far only at alpha")
    assert texts(alpha, beta, now_ms=end_ms + 5 * MINUTE_MS) == ["only at alpha", "paired by Call-ID"]
    # A member without a later record may be working off a backlog.
    beta.records.clear()
    assert [call.outcome for call in alpha.compare(beta, end_ms + HOUR_MS - 1)] == ["waiting", "waiting"]
    assert [call.outcome for call in alpha.compare(beta, end_ms + HOUR_MS)] == ["lone", "lone"]


@pytest.mark.parametrize(
    ("periods", "outcome"),
    [
        ([], "not_compared"),
        ([Period(NOW_MS - HOUR_MS)], "not_compared"),
        ([Period(START_MS - DAY_MS, START_MS)], "not_compared"),
        ([Period(START_MS - DAY_MS, NOW_MS)], "lone"),
        # Both have loaded earlier calls since they added their trunks.
        ([Period(START_MS + 30 * MINUTE_MS)], "lone"),
    ],
)
def test_calls_from_outside_the_partners_trunk_are_not_compared(periods, outcome):
    alpha, beta = with_lone_call()
    beta.periods = periods
    assert [call.outcome for call in alpha.compare(beta)] == [outcome, "paired"]


def test_earlier_calls_that_only_one_member_loads_are_not_compared():
    alpha, beta = with_lone_call()
    beta.records.clear()
    beta.periods = [Period(START_MS + 30 * MINUTE_MS)]
    assert [call.reason for call in alpha.compare(beta)] == ["no_trunk", "no_trunk"]


@pytest.mark.parametrize("is_sensitive", [False, True])
def test_call_that_the_partner_has_without_a_mark_is_not_missing(is_sensitive):
    alpha = Member("alpha").record([cdr(0, AT_ALPHA, sensitive=str(int(is_sensitive)))])
    for trunks in ({}, {"narrow": PairTrunk(partner="alpha", address=["192.0.2.1"])}):
        (call,) = alpha.compare(Member("beta", trunks).record([cdr(0, AT_BETA, late_s=2)]))
        assert (call.reason, call.other.member_id) == ("unmarked", "beta")


def test_transit_call_has_one_record_that_both_neighbours_pair():
    beta = Member("beta").record([cdr(0, AT_BETA | {"dst_ip": address_of("gamma")})])
    alpha = Member("alpha").record([cdr(0, AT_ALPHA)])
    gamma = Member("gamma").record([cdr(0, {"src_ip": address_of("beta")})])
    assert len(beta.records) == 1
    assert [(call.outcome, call.sender) for call in alpha.compare(beta)] == [("paired", "alpha")]
    assert [(call.outcome, call.sender) for call in gamma.compare(beta)] == [("paired", "beta")]
    assert alpha.compare(gamma) == []


def under_agreement(name, partner):
    secret = ReferenceSecret(partner, 1, START_MS // DAY_MS, None, bytes(32))
    linking = PartnerReferences(parse_partners({partner: {"address": [NETWORKS[partner]]}}), (secret,))
    member = Member(name, linking=linking)
    member.agreements = (secret,)
    return member


def test_links_of_an_agreement_take_precedence_and_are_paired_too():
    alpha = under_agreement("alpha", "beta").record([cdr(0, AT_ALPHA), cdr(1, AT_ALPHA), cdr(2, AT_ALPHA)])
    beta = under_agreement("beta", "alpha").record([cdr(2, AT_BETA)])
    # Beta recorded the first call before its agent had the agreement's keys.
    beta.records += Member("beta").record([cdr(0, AT_BETA)]).records
    assert texts(alpha, beta) == ["paired by the times alone", "only at alpha", "paired by Call-ID"]


@pytest.mark.parametrize("fields", [{}, {"sensitive": "1"}, {"leg": "terminating"}, {"dst_ip": address_of("gamma")}])
def test_trunk_changes_only_the_link(fields):
    """A CDR that is sent again after a change of trunks must be a duplicate."""
    document = cdr(0, AT_BETA | fields)
    (without,) = Member("beta", {}).build([document])
    (linked,) = Member("beta").build([document])
    assert linked.onward is None
    assert (linked.entry.record_key, linked.entry.content) == (without.entry.record_key, without.entry.content)
    assert read_record(linked.data).leg == read_record(without.data).leg
    assert len(linked.data) == len(without.data) + 42


def test_failed_attempt_gets_no_record_because_of_a_trunk():
    assert Member("alpha").build([cdr(0, AT_ALPHA, sip_code="503", failed_attempt="1")]) == []


def test_chain_without_links_records_calls_as_before():
    (built,) = Member("alpha", version=1).build([cdr(0, AT_ALPHA)])
    assert read_record(built.data).version == 1


def test_every_record_has_a_link_that_only_its_partner_can_read():
    alpha = Member("alpha").record([cdr(0, AT_ALPHA), cdr(1, AT_ALPHA), cdr(2, {})])
    halves = [record.link[start : start + 20] for record in alpha.records for start in (0, 20)]
    assert len({half[start : start + 4] for half in halves for start in range(0, 20, 4)}) == 30
    assert len(find_marked_calls(alpha.records, Member("beta").keys_with(alpha))) == 2
    assert find_marked_calls(alpha.records, Member("gamma").keys_with(alpha)) == []


@pytest.mark.parametrize(
    ("has_option", "fields", "depends_on_number"),
    [(False, {}, False), (True, {}, True), (True, {"sensitive": "1"}, False)],
)
def test_link_says_nothing_about_the_number_unless_the_trunk_opts_in(has_option, fields, depends_on_number):
    alpha = Member("alpha", changes_call_ids=has_option)
    numbers = [f"sip:+4930901{number:03}@b.example" for number in range(5)]
    links = {read_record(alpha.build([cdr(0, AT_ALPHA, to=to, **fields)])[0].data).link for to in numbers}
    assert (len(links) > 1) == depends_on_number
