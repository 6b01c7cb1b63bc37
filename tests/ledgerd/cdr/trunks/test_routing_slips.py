"""The numbers in a routing slip do not undo an operator's correction of a dead letter."""

from ledgerd.records.partners.call_routes import CallRoute, RoutingSlip, decode_slip, encode_slip, slip_for_corrected


def test_slip_loses_only_the_numbers_that_were_edited():
    slip = encode_slip(RoutingSlip((CallRoute("beta"),), called=("+33612345678",), caller="+442079460101"))
    document = b"02079460101,770233612345678,never"
    assert slip_for_corrected(slip, document, document.replace(b"never", b"60")) == slip
    edited = decode_slip(slip_for_corrected(slip, document, document.replace(b"678", b"999")))
    assert (edited.called, edited.caller) == (("",), "+442079460101")
