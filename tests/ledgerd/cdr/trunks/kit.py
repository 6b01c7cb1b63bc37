"""Helpers for tests of trunks."""

from ledgerd.cdr.trunks.call_sides import CallSides
from ledgerd.records.partners.call_routes import decide_routes


def route_with(references, partner, address, raw):
    (route,) = decide_routes(references, CallSides(address, raw), [partner])
    return route
