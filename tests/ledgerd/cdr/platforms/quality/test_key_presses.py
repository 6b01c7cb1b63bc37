"""Key presses make a call neither lossy nor of an unknown codec, and do not hide real loss."""

import pytest

from ledger.cdr import CallRecord, QualityMethod
from ledger.models.tables import CODECS
from ledgerd.cdr.platforms.kamailio.adapter import parse_cdr
from ledgerd.records.builder import CarrierProfile, build_record
from tests.ledgerd.cdr.platforms.quality.relay_states import FINE, NEW, OLD, Side, kamailio_cdr
from tests.ledgerd.records.builder_kit import KEY, SALTS
from tests.ledgerd.records.validity_kit import holds

KEYS = 210
"""The packets of 30 key presses."""
PAYLOAD_OCTETS = {"PCMA": 160, "G729": 20, "opus": 70}
EACH_CODEC = pytest.mark.parametrize("codec", PAYLOAD_OCTETS)
EACH_METHOD = pytest.mark.parametrize("method", [OLD, NEW])


def record_of(caller: Side, callee: Side, codec: str, method: QualityMethod = OLD, **changes: str) -> CallRecord:
    """Return the valid record of a minute in which KEYS of the caller's packets were key presses."""
    cdr = kamailio_cdr((caller, callee), method, 60, is_forked=False)
    size = 12 + PAYLOAD_OCTETS[codec]
    cdr |= {"octets_a": str(size * (caller.packets - KEYS) + 16 * KEYS), "octets_b": str(size * callee.packets)}
    return holds(build_record(parse_cdr(cdr | {"codec_a": codec} | changes, method), CarrierProfile(KEY), SALTS))


@EACH_CODEC
@pytest.mark.parametrize("callee_packets", [3_000, 2_960, 2_880, 1_500, 400], ids="{} from the callee".format)
def test_key_presses_are_not_loss(codec: str, callee_packets: int) -> None:
    quality = record_of(Side(lost=KEYS), Side(packets=callee_packets), codec).quality
    assert (quality.mean.mos_milli, quality.mean.loss_ppm) == (4_300, 0)


@EACH_CODEC
def test_key_presses_do_not_add_to_slight_loss(codec: str) -> None:
    assert record_of(Side(loss_percent=1, lost=30 + KEYS), FINE, codec).quality.mean.loss_ppm == 10_000


@pytest.mark.parametrize(("codec", "counted_keys"), [("PCMA", KEYS), ("PCMA", 0), ("G729", KEYS), ("opus", 0)])
def test_outage_that_no_report_shows_is_found_despite_key_presses(codec: str, counted_keys: int) -> None:
    quality = record_of(Side(lost=1_000 + counted_keys), Side(packets=2_000), codec).quality
    assert 280_000 <= quality.mean.loss_ppm <= 330_000
    assert quality.mean.mos_milli < 2_000


@EACH_CODEC
def test_outage_beyond_the_relay_is_found_by_its_report(codec: str) -> None:
    record = record_of(Side(loss_percent=2, lost=900), FINE, codec, loss_min_a="90", mos_min_a="1.0")
    assert record.quality.mean.loss_ppm >= 180_000


@EACH_METHOD
def test_gaps_before_the_relay_do_not_blame_the_other_direction(method: QualityMethod) -> None:
    """From mr26.1 on, the caller's count has the packets that the callee missed."""
    record = record_of(Side(packets=2_700, lost=900 + KEYS), Side(loss_percent=10), "PCMA", method)
    assert (record.quality.observer.name, record.quality.mean.loss_ppm) == ("CALLEE", 100_000)


@pytest.mark.parametrize(("codec", "packets"), [("PCMA", 3_000), ("G729", 3_000), ("opus", 3_102)])
def test_key_presses_beside_the_audio_are_left_out(codec: str, packets: int) -> None:
    """Among packets of varying size, only those beyond the limit for 62 s are known to be key presses."""
    record = record_of(Side(packets=3_000 + KEYS), FINE, codec)
    assert (CODECS[record.codec].name, record.packets_sent, record.packets_received) == (codec, packets, 3_000)
    assert record.octets_sent == 3_000 * PAYLOAD_OCTETS[codec] + 4 * (packets - 3_000)


@EACH_CODEC
def test_twice_the_possible_packets_are_not_taken_for_key_presses(codec: str) -> None:
    record = record_of(Side(packets=6_000), FINE, codec)
    assert (record.codec, record.packets_sent) == (0, 6_000)
