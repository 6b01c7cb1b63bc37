"""A carrier with two partners, and requests about its sources."""

from contextlib import contextmanager

from tests.integration.legs.kit import Carrier
from tests.integration.service.virtual_kit import virtual_carrier
from tests.integration.service.whole_way_kit import until

HEADER = "Setup Time,Answer Time,Calling Number,Called Number,Billsec,Orig IP,Term IP\n"


@contextmanager
def carrier(folder, agent_config="", without_trunk=""):
    with virtual_carrier(folder, agent_config=agent_config, kind=Carrier) as alpha:
        alpha.add_partners(without_trunk=without_trunk)
        yield alpha


def export(calls):
    return HEADER + "".join(call.row() for call in calls)


def list_sources(alpha):
    return alpha.request("GET", "/v1/sources")


def undo(alpha, file_id):
    """Undo an import, and return its file."""
    alpha.request("POST", f"/v1/sources/files/{file_id}/undo", {"reason": "Wrong time zone"})
    files = until(lambda: list_sources(alpha)["files"], lambda files: "undoing" not in [f["state"] for f in files])
    alpha.wait_until_idle()
    (file,) = [each for each in files if each["id"] == file_id]
    assert (file["state"], file["problem"]) == ("undone", "")
    return file
