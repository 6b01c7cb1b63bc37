"""Helpers for tests of trunks."""

from ledgerd.intake.cdr.call_routes import decide_routes
from ledgerd.intake.cdr.trunks.call_sides import CallSides


def route_with(references, partner, address, raw):
    (route,) = decide_routes(references, CallSides(address, raw), [partner])
    return route
