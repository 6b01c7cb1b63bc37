"""The maker of the vectors of who serves which numbers; ``make-vectors`` runs it."""

from typing import Any

from ledger.number_entries import CallCapacity, InterconnectionPoint, WarningReason
from ledger.state.decision import Decision
from ledger.state.governance_payloads import Approval
from ledger.state.numbering import NUMBER_VOTE_MS, AnnouncingChange, Grant, InterconnectionChange, WarningChange
from ledger.state_entries import ProposalAction
from tests.vector_makers.governance_vectors import AnyPayload, Steps, amendment, proposal, refused_cases
from tests.vector_makers.ledger_vectors import GENESIS_MS, SUBMIT_KEY

LONDON = InterconnectionPoint("lon-1", "sip:gw1.alba.example:5060;transport=tcp", "GB", CallCapacity.HUNDREDS)
PARIS = InterconnectionPoint("par-1", "sips:[2001:db8::1]:5061", "", CallCapacity.TEN_THOUSANDS)


def _steps() -> Steps:
    made = Steps()
    made.apply("alba", amendment(Decision(1, 2, None, None, 0, 9), "alba", "bora", "cima"))

    def grant(by: str, to: str | None, *prefixes: str) -> None:
        made.apply(by, Grant(list(prefixes), to))

    grant("alba", "nobody", "44")
    grant("alba", None, "44")  # so already
    grant("alba", "cima", "")
    grant("bora", "cima", "")
    grant("dora", "dora", "", "44")
    grant("cima", "cima", "")  # three of four
    grant("cima", "alba", "44", "4420")  # both at once
    grant("cima", "alba", "44")  # so already
    grant("alba", "bora", "442071", "49")  # the one at once, the other is a wish
    grant("cima", None, "442071")  # which is for alba to take back: a wish
    grant("cima", "bora", "442071")  # as it is: no wish any more
    grant("alba", "bora", "44")  # its own, which others have to agree on
    grant("bora", None, "442071")
    grant("alba", "bora", "442071")
    grant("cima", "bora", "49")  # what alba wished
    made.apply("alba", AnnouncingChange(["4420"], 1))
    made.apply("alba", AnnouncingChange(["4420"], 1))  # said already
    made.apply("alba", AnnouncingChange(["44", "442071"], 1))  # the second is not its own
    made.apply("bora", AnnouncingChange(["442071", "49"], 1))
    grant("cima", "dora", "49")
    made.apply("alba", InterconnectionChange([]))
    made.apply("alba", InterconnectionChange([LONDON, PARIS]))
    made.apply("alba", InterconnectionChange([LONDON, PARIS]))  # said already
    made.apply("alba", WarningChange("88", WarningReason.PUMPED, None), SUBMIT_KEY)
    made.apply("alba", WarningChange("88", WarningReason.PUMPED, GENESIS_MS + NUMBER_VOTE_MS), SUBMIT_KEY)
    made.apply(
        "alba", WarningChange("88", WarningReason.FORGED, GENESIS_MS + 2 * NUMBER_VOTE_MS), SUBMIT_KEY
    )  # too long
    made.apply("alba", WarningChange("88", WarningReason.FORGED, GENESIS_MS + 60_000), SUBMIT_KEY)
    made.apply("alba", WarningChange("88", WarningReason.PUMPED, None), SUBMIT_KEY)
    grant("bora", "alba", "33")
    removal = proposal(ProposalAction.REMOVE, member="alba")
    made.apply("cima", removal)
    remove = made.ids[-1]
    made.apply("bora", Approval(remove))
    made.apply("dora", Approval(remove))  # all of its own goes
    made.waited_ms = NUMBER_VOTE_MS
    grant("bora", "bora", "33")  # the older wishes are over
    return made


def _refused() -> list[dict[str, Any]]:
    def at(address: str) -> InterconnectionChange:
        return InterconnectionChange([InterconnectionPoint("lon-1", address, "", CallCapacity.TENS)])

    wrong: list[tuple[str, AnyPayload]] = [
        ("no prefix", Grant([], "alba")),
        ("a prefix with a plus", Grant(["+44"], "alba")),
        ("a national number", Grant(["020"], "alba")),
        ("a whole number", Grant(["442071838750"], "alba")),
        ("prefixes descend", Grant(["49", "44"], "alba")),
        ("a prefix twice", AnnouncingChange(["44", "44"], 1)),
        ("neither all nor not", AnnouncingChange(["44"], 2)),
        ("a point twice", InterconnectionChange([LONDON, LONDON])),
        ("an address of a user", at("sip:anna@alba.example")),
        ("an address with a header", at("sip:alba.example?Subject=1")),
        ("an address with a line of its own", at("sip:alba.example\n")),
        ("a transport that there is not", at("sip:alba.example;transport=pigeon")),
    ]
    return refused_cases(wrong)


def make_numbers() -> dict[str, Any]:
    """Return ranges, wishes, points and warnings one after another, and what is wrong by itself."""
    return {
        "about": "Who serves which numbers, on the state of genesis.json, as in governance.json, once its members have "
        "decided on version 2.",
        "steps": _steps().steps,
        "refused": _refused(),
    }


MAKERS = {"numbers.json": make_numbers}
