"""The routes with which a supervisor such as Kubernetes decides whether to restart a process, and to send it CDRs.

Source: docs/operate/node.md, "Probes".
"""

from typing import Final

from aiohttp import web

from ledgerd.base.http.json_responses import json_response
from ledgerd.base.http.routes import Content, Handler, Route
from ledgerd.base.schemas.chain import Probe

PROBE_PATHS: Final = frozenset({"/livez", "/readyz"})
"""They answer at any host name, because a pod's address is not known in advance. So they must reveal nothing more."""


async def get_liveness(_request: web.Request) -> web.Response:
    """Return 200: the event loop is running."""
    return json_response(Probe("ok"))


def readiness_response(problem: str) -> web.Response:
    """Return the answer to ``/readyz``. problem: why CDRs cannot be stored; empty if they can."""
    return json_response(Probe("unavailable", problem), status=503) if problem else json_response(Probe("ok"))


def probe_routes(get_readiness: Handler) -> tuple[Route, Route]:
    """Return the routes ``/livez`` and ``/readyz``."""
    return (
        Route(
            "GET",
            "/livez",
            get_liveness,
            "getLiveness",
            "Check whether the process responds",
            responses={200: Content(Probe, "The process responds. A restart would not help.")},
        ),
        Route(
            "GET",
            "/readyz",
            get_readiness,
            "getReadiness",
            "Check whether CDRs can be stored",
            responses={
                200: Content(Probe, "CDRs can be stored, even if they cannot become final yet."),
                503: Content(Probe, "CDRs are refused; see `reason`."),
            },
        ),
    )


def unready_routes(problem: str) -> tuple[Route, Route]:
    """Return the routes for a process that is at work, but stores no CDRs for this reason."""

    async def get_readiness(_request: web.Request) -> web.Response:
        return readiness_response(problem)

    return probe_routes(get_readiness)
