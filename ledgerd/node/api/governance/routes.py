"""Routes for members, keys, producers, decisions and evidence."""

from typing import Final

from ledgerd.audit.chain.month_blocks import MONTH_PATTERN
from ledgerd.base.http.routes import Binary, Content, Parameter, Route, between, text
from ledgerd.base.schemas.types import Hex, MemberName, choices, matching
from ledgerd.node.api.governance import double_signing, endpoints, forecast, rule_shares, rules_and_votes
from ledgerd.node.api.levels.endpoints import MONTH
from ledgerd.node.api.parameters import MEMBER_FILTER, Number
from ledgerd.remote.state_proofs import state_key_pattern

ROUTES: Final = (
    Route(
        "GET",
        "/v1/producers",
        endpoints.get_producers,
        "getProducers",
        "List the producers and the voting set",
    ),
    Route(
        "GET",
        "/v1/producers/forecast",
        forecast.get_forecast,
        "getElectionForecast",
        "Predict the next election, optionally after a change",
        "Give a change as `kind`, `item` and `member_id` together. "
        "A proposal, or the approval of one, counts as adopted. Nothing is stored.",
        parameters=[
            Parameter("kind", text(choices(*forecast.KINDS)), "The kind of transaction that makes the change."),
            Parameter("item", Hex, "Its encoded payload, as `--dry-run --json` prints it."),
            Parameter("member_id", MemberName, "The member that would sign it."),
            Parameter("seats", between(1, forecast.SEATS_MAX), "A new number of seats."),
        ],
        errors=[422],
    ),
    Route(
        "GET",
        "/v1/members",
        endpoints.get_members,
        "getMembers",
        "List the members",
    ),
    Route(
        "GET",
        "/v1/members/{member_id}",
        endpoints.get_member,
        "getMember",
        "Get a member with its keys and delegations",
        parameters=[Parameter("member_id", MemberName, "The member's name.")],
        errors=[404],
    ),
    Route(
        "GET",
        "/v1/keys",
        endpoints.get_keys,
        "getKeys",
        "List keys, including revoked ones",
        parameters=[MEMBER_FILTER],
        is_public=True,
    ),
    Route(
        "GET",
        "/v1/candidates",
        endpoints.get_candidates,
        "getCandidates",
        "List the candidates and their delegations",
    ),
    Route(
        "GET",
        "/v1/proposals",
        endpoints.get_proposals,
        "getProposals",
        "List the open proposals and decisions",
    ),
    Route(
        "GET",
        "/v1/governance",
        rules_and_votes.get_governance,
        "getGovernance",
        "Get the rules in force and the open votes, in words",
    ),
    Route(
        "GET",
        "/v1/governance/shares",
        rule_shares.get_rule_shares,
        "getRuleShares",
        "Count the answered calls that match a rule, by member and month",
        parameters=[
            Parameter("rule", str, "A condition, as in a written rule.", is_required=True, example="mos < 3.6"),
            Parameter("from", Number, "Height of the first block to count."),
            Parameter(
                "month",
                text(matching(f"^{MONTH_PATTERN}$", "2026-11")),
                "Count only calls set up in this month (UTC), and read only the blocks that can contain them.",
            ),
        ],
        errors=[404, 503],
    ),
    Route(
        "GET",
        "/v1/governance/matches",
        rule_shares.get_rule_matches,
        "getRuleMatches",
        "List a member's answered calls that match a rule",
        parameters=[
            Parameter("rule", str, "A condition, as in a written rule.", is_required=True, example="mos < 3.6"),
            Parameter("member", str, "The member that recorded the calls.", is_required=True, example="alpha"),
            Parameter("from", Number, "Height of the first block to read."),
            Parameter("skip", Number, "How many matching calls of that block to leave out."),
            Parameter(
                "month", text(matching(f"^{MONTH_PATTERN}$", "2026-11")), "Only calls set up in this month (UTC)."
            ),
        ],
        errors=[404, 503],
    ),
    Route(
        "GET",
        "/v1/levels/calls",
        rule_shares.get_level_calls,
        "getLevelCalls",
        "List the calls behind a count of a service level",
        parameters=[
            Parameter("level", str, "The level's name.", is_required=True, example="good-calls"),
            Parameter("member", str, "The member that recorded the calls.", is_required=True, example="alpha"),
            Parameter(
                "month", MONTH, "The month in which they were set up (UTC).", is_required=True, example="2026-11"
            ),
            Parameter("day", between(1, 31), "Only this day of the month."),
            Parameter("count", text(choices(*rule_shares.LISTED_COUNTS)), "Which calls to list.", default="bad"),
            Parameter("from", Number, "Height of the first block to read."),
            Parameter("skip", Number, "How many such calls of that block to leave out."),
        ],
        errors=[404, 503],
    ),
    Route(
        "GET",
        "/v1/decisions",
        endpoints.get_decisions,
        "getDecisions",
        "Get the rules in force and the open decisions",
    ),
    Route(
        "POST",
        "/v1/decisions",
        endpoints.post_decisions,
        "postDecisions",
        "Approve a decision, or withdraw an approval",
        body=Content(
            Binary, "A `Decisions` peer message; see docs/spec/protocol.md.", media_types=["application/msgpack"]
        ),
        roles=["transactions"],
        errors=[422, 503, 507],
    ),
    Route(
        "GET",
        "/v1/state",
        endpoints.get_state_entry,
        "getState",
        "Get a proof of an entry in the finalised chain state",
        parameters=[
            Parameter(
                "key",
                text(matching(state_key_pattern(), "member/alpha")),
                "The parts of the entry's key, joined by `/`, with ids in hex.",
                is_required=True,
            )
        ],
        errors=[404],
    ),
    Route(
        "GET",
        "/v1/evidence",
        double_signing.get_double_signing_evidence,
        "getEvidence",
        "List evidence of double signing",
        parameters=[Parameter("member", str, "Only evidence against this member.")],
    ),
)
