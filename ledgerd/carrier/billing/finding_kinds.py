"""All that is known about each kind of finding. Pages, commands and the doctor take text, remedy and link from here.

Source: docs/settle/closing.md, "What stops a closing".
"""

from collections.abc import Mapping
from enum import Flag, auto
from typing import Final, NamedTuple

from msgspec.structs import replace

from ledgerd.carrier.billing.findings import ESTIMATED, UP_TO, Advice
from ledgerd.carrier.installation.reconciliation import Fix, ItemKind, OpenItem, Size, Worth
from ledgerd.cdr.platforms.leg_direction import INCOMING, OUTGOING


class Trait(Flag):
    """How the calls of a kind are treated."""

    NONE = 0
    ARRIVES_BY_ITSELF = auto()
    """A closing waits for them, and cannot be overridden."""
    BOUND_FOR_ACCOUNT = auto()
    """They have yet to reach their account, which explains why a comparison with the trunks misses them there."""
    HELD = auto()
    """A shift of times on a shared chain would miss them."""
    EXPIRES = auto()
    """The service's status says for how long the oldest can still be recorded."""
    IN_ACCOUNT = auto()
    """None of them can still arrive."""
    EXPECTED = auto()
    """A closing reports them even if their account has no open period yet."""
    UNDECIDED = auto()
    """Keeping earlier calls as they were recorded ends the finding."""
    SIZE_IS_ESTIMATE = auto()
    """They were never received, so a partner's share and their value come from other calls."""
    ONE_REMEDY = auto()
    """They are one cause, however many partners have them."""
    NOTICE_HAS_FIX = auto()
    """The link to the fix is shown even if they stop no closing and raise no question."""
    SEEN_BY_INVOICE_CHECK = auto()
    """The check of an invoice finds them itself, or does not lack them."""
    SEEN_BY_AGENT = auto()
    """The doctor has them among its findings about the agent."""
    FAULT = auto()
    """They point to a fault of the service."""


class Kind(NamedTuple):
    """One kind of finding."""

    label: str
    wordings: Mapping[str, Advice]
    """By ``Finding.wording``. Empty if the check always words its findings itself, in order to name their cause."""
    fix: Fix | None = None
    """None if it takes the operator, or time."""
    traits: Trait = Trait.NONE
    otherwise: str = ""
    """What an override does, if an account may have these calls wrongly; empty if it lacks them."""
    override_label: str = ""
    """What a person accepts with an override, if that is more specific than wrong or missing calls."""
    worth_label: str = ""
    """Introduces an exact value of the calls, if that is not simply what they are worth."""
    confirmation: str = "no calls are missing"
    """What a person states by confirming a question."""


_IF_UNNAMED: Final = (
    "If their CDRs name none or arrived over 35 days ago, also send CDRs with that side, or confirm that such calls "
    "are your subscribers'"
)
_IF_SHIFTED: Final = "If their times were shifted and {partner} runs ledgerd, shift them in that account too"
_OR_KEEP: Final = ". If the change is only for new calls, keep earlier calls on the Trunks page"
_IF_DROPPED: Final = ". To have dropped calls compared instead, raise keep_days in carrier.toml"
_THEN_KEEP: Final = ". Then keep earlier calls on the Trunks page"
_IF_CLOSED: Final = ". Settle any on a closed chain with a credit or debit note"
_OR_OWN: Final = ". If they are your own subscribers' calls, keep earlier calls on the Trunks page"
_IF_ZONE: Final = ". If a file was read in the wrong time zone, undo its import instead"
_OR_CONFIRM: Final = ", or confirm on the Import page that no calls are missing"
_UNCOUNTED: Final = Advice(
    "an unknown number of calls on a changed trunk that may be {partner}'s (the daily counts were lost)",
    "If any of {partner}'s calls counted as your own, send or import their CDRs again" + _IF_CLOSED + _THEN_KEEP,
    "ledgerctl trunks keep",
)
_UNKNOWN_SIDE: Final = Advice(
    "{size} recorded for {others} with no known trunk at the other side",
    "Assign that trunk, and send or import the CDRs since {day} again with both sides" + _OR_OWN,
    "ledgerctl feed PLATFORM < FILE",
)
_REVIEW_SOURCES: Final = Fix("import", "Review")
_IMPORT: Final = Fix("import", "Import")
_DECIDE: Final = Fix("trunks?show=earlier", "Decide")
_CORRECT: Final = Fix("settlement/corrections", "Correct", is_on_chain=True)
_UPLOAD_RATES: Final = Fix("rates?partner={partner}", "Upload")

KINDS: Final[Mapping[ItemKind, Kind]] = {
    "unassigned": Kind(
        "Trunks",
        {
            "": Advice(
                "{size} on unassigned trunks",
                "Assign each trunk to its partner, and your subscribers' trunks to {carrier} (“Not a partner”)",
                "ledgerctl trunks list",
            )
        },
        fix=Fix("trunks", "Assign", unknown_sides=(INCOMING, OUTGOING)),
        traits=Trait.HELD | Trait.EXPIRES | Trait.EXPECTED,
    ),
    "waiting": Kind(
        "Waiting",
        {
            "": Advice("{size}{with_partner} not yet in the account", "Retry in a few minutes", "ledgerctl doctor"),
            "unknown_partner": Advice(
                "{size}{with_partner}, which is not a partner yet",
                "Add the partner, or assign its trunks to another",
                "ledgerctl partner add {partner} --prices FILE",
            ),
            "waiting_or_duplicate": Advice(
                "{size}{with_partner} not yet in the account",
                "Retry in a few minutes",
                "ledgerctl doctor",
                qualifier=UP_TO,
            ),
            "comparing_trunks": Advice(
                "earlier calls that are still being compared with the changed trunks ({percent_done}% done)",
                "Retry when the comparison has finished",
            ),
        },
        traits=Trait.ARRIVES_BY_ITSELF | Trait.BOUND_FOR_ACCOUNT | Trait.HELD | Trait.EXPIRES | Trait.EXPECTED,
    ),
    "no_agreement": Kind(
        "Agreement",
        {
            "": Advice(
                "{size}{with_partner} that no agreement covers",
                "Make an agreement that starts on {first_day}",
                "ledgerctl agreement propose {partner} --prices FILE --from {first_day}",
            ),
            "first_agreement": Advice(
                "{size}{with_partner} that no agreement covers",
                "Make an agreement; by default, it starts on the day of the oldest call",
                "ledgerctl agreement propose {partner} --prices FILE",
            ),
            "earlier_rates": Advice(
                "{size}{with_partner} from before the account's first day",
                "Upload the rates that applied from {first_day}",
                "ledgerctl rates change {partner} --from {first_day} --prices FILE",
            ),
        },
        fix=Fix("settlement/agreements", "Propose", is_on_chain=True),
        traits=Trait.BOUND_FOR_ACCOUNT | Trait.HELD | Trait.EXPIRES,
    ),
    "unreferenced": Kind(
        "Not billed",
        {
            "": Advice(
                "{size}{with_partner} recorded before their agreement or trunk existed",
                "Once an agreement covers them, apply the current trunks to {period}",
                "ledgerctl correction reroute {partner} {period} --reason TEXT",
            )
        },
        fix=_CORRECT,
    ),
    "dead_letters": Kind(
        "Rejected",
        {
            "": Advice(
                "{size}{with_partner} that could not be recorded (dead letters)",
                "See their causes on the start page. Discard duplicates, and correct and retry or discard the others",
                "ledgerctl dead list --spool {spool}",
            ),
            "lost_by_proxy": Advice(
                "{size}{with_partner} that a proxy has lost, as in a restart",
                "Import them from the partner's records" + _OR_CONFIRM,
                "ledgerctl sources list",
            ),
            "possible_duplicates": Advice(
                "{size}{with_partner} that could not be recorded yet (held as possible duplicates)",
                "Review them under “Rejected” on the start page. Discard duplicates, and record separate calls"
                + _IF_ZONE,
                "ledgerctl dead list --spool {spool}",
            ),
        },
        fix=Fix("", "Review"),
        traits=Trait.HELD | Trait.EXPECTED | Trait.ONE_REMEDY,
    ),
    "recorded_twice": Kind(
        "Duplicates",
        {
            "": Advice(
                "{size}{with_partner} that may have been recorded twice",
                "Withdraw the duplicates with a correction, then dismiss them under “Rejected” on the start page",
                "ledgerctl correction withdraw {partner} {period} FILE --reason TEXT",
            )
        },
        fix=_CORRECT,
        traits=Trait.IN_ACCOUNT | Trait.ONE_REMEDY,
        otherwise="with them",
    ),
    "parallel_sources": Kind(
        "Sources",
        {
            "": Advice(
                "{size} that two sources may both have recorded",
                "Undo the import that repeats them, or confirm on the Import page that they are separate calls",
                "ledgerctl sources list",
            ),
            "paired_calls": Advice(
                "{size}{with_partner} that a source has probably reported twice",
                "Withdraw the copies or undo their import, then confirm on the Import page that the other calls "
                "are separate",
                "ledgerctl sources list",
            ),
        },
        fix=_REVIEW_SOURCES,
        traits=Trait.IN_ACCOUNT,
        otherwise="with them",
        confirmation="the calls are separate",
    ),
    "remainder": Kind(
        "Remainder",
        {
            "": Advice(
                "{size}{with_partner} received but not accounted for",
                "Send the CDRs since {day} again; no call is recorded twice",
                "ledgerctl feed PLATFORM < FILE",
            ),
            "missing_chain": Advice(
                "{size}{with_partner} delivered to a chain whose directory is missing",
                "Put that directory back into chains/, or restore your latest backup. If you moved it to separate "
                "services, replace the partner's trunks with your own that are billed elsewhere. "
                "See docs/operate/backup.md, Restore",
                needs_operator=True,
            ),
            "surplus": Advice(
                "{size}{with_partner} recorded but not received by this service",
                "This is expected after a restore, or if another machine records calls too. Otherwise, check "
                "who submits them",
            ),
        },
        fix=_IMPORT,
        traits=Trait.ONE_REMEDY | Trait.FAULT,
    ),
    "no_customer": Kind(
        "No customer",
        {
            "": Advice(
                "{size} sent to {others} with no known customer",
                "Assign the trunk that they came from, for its partner or as your own (“Not a partner”). "
                + _IF_UNNAMED,
                "ledgerctl trunks propose",
            )
        },
        fix=Fix("trunks", "Assign", unknown_sides=(INCOMING,)),
        traits=Trait.HELD,
        worth_label="They cost you",
    ),
    "no_supplier": Kind(
        "No supplier",
        {
            "": Advice(
                "{size} received from {others} with no known supplier",
                "Assign the trunk that they were sent to, for its partner or as your own (“Not a partner”). "
                + _IF_UNNAMED,
                "ledgerctl trunks propose",
            )
        },
        fix=Fix("trunks", "Assign", unknown_sides=(OUTGOING,)),
        traits=Trait.HELD,
        worth_label="They are billed at",
    ),
    "number_format": Kind(
        "Number format",
        {
            "": Advice(
                "{size}{with_partner} to numbers whose country is in doubt",
                "Set the trunk's number format, and its tech prefix if it has one",
                "ledgerctl trunks propose",
            )
        },
        fix=Fix("trunks", "Answer"),
        traits=Trait.BOUND_FOR_ACCOUNT | Trait.HELD | Trait.EXPECTED,
        worth_label="In doubt: up to",
    ),
    "rate_by": Kind(
        "Ported numbers",
        {},
        fix=Fix("rates?partner={partner}", "Answer"),
        traits=Trait.IN_ACCOUNT | Trait.SEEN_BY_INVOICE_CHECK,
        otherwise="with the dialled numbers",
        override_label="Rate ported calls by the dialled number for now",
        worth_label="In doubt: up to",
    ),
    "moving": Kind(
        "Moving",
        {
            "": Advice(
                "{size} whose move to or from {partner} is incomplete",
                "Apply the current trunks to {period} again, for the partner that had these calls. " + _IF_SHIFTED,
                "ledgerctl correction reroute PARTNER {period} --reason TEXT",
            ),
            "half_moved": Advice(
                "{size} whose move to or from {partner} is incomplete",
                "Apply the current trunks to {period} for {holder} too, which has the other side of these calls",
                "ledgerctl correction reroute {holder} {period} --reason TEXT",
            ),
        },
        fix=Fix("trunks?show=earlier", "Apply"),
        traits=Trait.BOUND_FOR_ACCOUNT,
        otherwise="without them",
    ),
    "misrouted": Kind(
        "Trunks",
        {
            "": Advice(
                "{size}{with_partner} that the current trunks would bill differently",
                "Apply the trunks to earlier calls from {first_day} on, for the partner that has or had them"
                + _OR_KEEP,
                "ledgerctl correction reroute {holder} {period} --reason TEXT",
            ),
            "removed_trunk": Advice(
                "{size}{with_partner} on a trunk that has since been removed",
                "They are billed as recorded. If they are not {partner}'s, assign the trunk and apply it to "
                "earlier calls",
            ),
            "unknown_side": _UNKNOWN_SIDE,
        },
        fix=_DECIDE,
        traits=Trait.UNDECIDED | Trait.ONE_REMEDY,
        otherwise="with them as recorded",
    ),
    "unbilled_side": Kind(
        "Trunks",
        {
            "": Advice(
                "{size} on a trunk that was assigned to {partner} after they were recorded",
                "Send or import the CDRs since {day} again" + _OR_KEEP,
                "ledgerctl feed PLATFORM < FILE",
            ),
            "unknown_side": _UNKNOWN_SIDE,
        },
        fix=_IMPORT,
        traits=Trait.UNDECIDED,
    ),
    "unstored": Kind(
        "Trunks",
        {
            "": Advice(
                "{size} that counted as your own, on a trunk that now belongs to {partner}",
                "If any are {partner}'s, send or import the CDRs since {day} again. Then keep earlier calls on "
                "the Trunks page",
                "ledgerctl trunks keep",
                qualifier=UP_TO,
            ),
            "uncounted": _UNCOUNTED,
            "unknown_trunks": Advice(
                "{size} that counted as your own, under trunks that are no longer known",
                "If one of your own trunks has passed to a partner since {day}, send or import its CDRs again"
                + _THEN_KEEP,
                "ledgerctl trunks keep",
                qualifier=UP_TO,
            ),
        },
        fix=_DECIDE,
        traits=Trait.UNDECIDED | Trait.ONE_REMEDY,
    ),
    "uncomparable": Kind(
        "Trunks",
        {
            "": Advice(
                "{size}{with_partner} on a changed trunk, whose CDRs were erased, were dropped or are on a "
                "closed chain",
                "Settle any difference with a credit or debit note. Then keep earlier calls on the Trunks page"
                + _IF_DROPPED,
                "ledgerctl trunks keep",
                qualifier=UP_TO,
            ),
            "uncounted": _UNCOUNTED,
            "unknown_side": _UNKNOWN_SIDE,
        },
        fix=_DECIDE,
        traits=Trait.UNDECIDED,
        otherwise="with them as recorded",
    ),
    "incomplete": Kind(
        "Incomplete",
        {
            "": Advice(
                "{size}{with_partner} whose start or end has not arrived",
                "Wait for calls in progress to end, and resend any lost CDRs",
            )
        },
    ),
    "silent_days": Kind(
        "Sources",
        {
            "": Advice(
                "{size} from {days} (UTC), for which none have arrived",
                "Import the calls of these days" + _OR_CONFIRM,
                "ledgerctl sources list",
                qualifier=ESTIMATED,
            ),
            "missing_numbers": Advice(
                "{size} in rows whose record numbers are missing from a source",
                "Import these rows" + _OR_CONFIRM,
                "ledgerctl sources list",
                qualifier=ESTIMATED,
            ),
            "missing_files": Advice(
                "{size} in files that are missing from a numbered or dated sequence",
                "Import these files" + _OR_CONFIRM,
                "ledgerctl sources list",
                qualifier=ESTIMATED,
            ),
        },
        fix=_REVIEW_SOURCES,
        traits=Trait.SIZE_IS_ESTIMATE | Trait.NOTICE_HAS_FIX | Trait.SEEN_BY_INVOICE_CHECK,
    ),
    "unread_files": Kind(
        "Sources",
        {
            "": Advice(
                "{size} in watched files that were not read",
                "Fix or import the files" + _OR_CONFIRM,
                "ledgerctl sources list",
                qualifier=ESTIMATED,
            )
        },
        fix=_REVIEW_SOURCES,
        traits=Trait.SIZE_IS_ESTIMATE,
    ),
    "unfinished_import": Kind(
        "Sources",
        {
            "": Advice(
                "{size} of an import that has not finished",
                "Complete the import" + _OR_CONFIRM,
                "ledgerctl sources list",
                qualifier=ESTIMATED,
            )
        },
        fix=_REVIEW_SOURCES,
        traits=Trait.SIZE_IS_ESTIMATE,
    ),
    "skipped_rows": Kind(
        "Sources",
        {
            "": Advice(
                "{size} in rows that were skipped",
                "See the reason on the Import page, and import the rows or confirm that no calls are missing",
                "ledgerctl sources list",
            )
        },
        fix=_REVIEW_SOURCES,
    ),
    "misread": Kind(
        "Sources",
        {
            "": Advice(
                "{size} whose durations or charges are in doubt",
                "See the reason on the Import page, and correct the calls or confirm them",
                "ledgerctl sources list",
            ),
            "other_charges": Advice(
                "{size} for which the switch's own charges show a difference",
                "See the reason on the Import page, and correct the calls or confirm them",
                "ledgerctl sources list",
            ),
            "assumed_terms": Advice(
                "{size}{with_partner} priced by a rate deck with an open question",
                "See the question on the Import page, and upload the deck again or confirm how it was read",
                "ledgerctl sources list",
            ),
            "unread_answers": Advice(
                "an unknown number of calls{with_partner} whose rate deck may have an open question (its "
                "profile is damaged)",
                "See the Import page, and restore the partner's profile",
                "ledgerctl sources list",
            ),
        },
        fix=_REVIEW_SOURCES,
        otherwise="with them",
        worth_label="They are billed at",
        confirmation="the calls are correct",
    ),
    "undoing": Kind(
        "Sources",
        {
            "": Advice(
                "{size} of an import that is still being undone",
                "See the cause of the delay on the Import page",
                "ledgerctl sources list",
            )
        },
        fix=_REVIEW_SOURCES,
        otherwise="with them",
    ),
    "dropped_copies": Kind(
        "Sources",
        {
            "": Advice(
                "{size} whose CDRs were dropped as duplicates of an import that has been undone",
                "Import the file again or resend these CDRs" + _OR_CONFIRM,
                "ledgerctl sources list",
            )
        },
        fix=_REVIEW_SOURCES,
    ),
    "expired": Kind(
        "Expired",
        {
            "": Advice(
                "{size} that expired on unassigned trunks",
                "Assign each trunk to its partner or to {carrier} (“Not a partner”), and send the CDRs since "
                "{day} again",
                "ledgerctl feed PLATFORM < FILE",
            )
        },
        fix=_IMPORT,
    ),
    "erased": Kind(
        "Erased",
        {
            "": Advice(
                "{size}{with_partner} erased before reaching an account", "Settle them with a credit or debit note"
            )
        },
    ),
    "lost": Kind(
        "Lost",
        {
            "": Advice(
                "an unknown number of calls that were lost with a restored or deleted file",
                "Resend the CDRs that the doctor names, including those of held calls, and then confirm that",
                "ledgerctl resent",
            )
        },
    ),
    "unshifted": Kind(
        "Times",
        {
            "": Advice(
                "{size} that reached the account after its times were shifted",
                "If their times are wrong too, repeat the shift",
                "ledgerctl correction shift {partner} PERIOD --by SHIFT --reason TEXT",
            )
        },
        fix=_CORRECT,
        otherwise="with their times",
    ),
    "shortened": Kind(
        "Erased numbers",
        {
            "": Advice(
                "{size} to erased numbers, whose remaining digits cannot show whether a longer code of a later deck "
                "applies",
                "They are priced by the shorter code. Settle any difference with a credit or debit note",
            )
        },
        otherwise="with these prices",
    ),
    "unread_messages": Kind("Kafka", {}, traits=Trait.ARRIVES_BY_ITSELF),
    "expired_messages": Kind("Kafka", {}),
    "uncommitted_messages": Kind("Kafka", {}),
    "shared_group": Kind("Kafka", {}),
    "unread_source": Kind("Source", {}, fix=_REVIEW_SOURCES, traits=Trait.SEEN_BY_AGENT),
    "source_gap": Kind("Source", {}, fix=_REVIEW_SOURCES, traits=Trait.SEEN_BY_AGENT),
    "source_notice": Kind("Sources", {}, fix=_REVIEW_SOURCES),
}


def has_trait(kind: ItemKind, trait: Trait) -> bool:
    """Return whether a kind has a trait."""
    return trait in KINDS[kind].traits


def make_item(
    kind: ItemKind,
    partner: str,
    size: Size,
    first_ms: int,
    advice: Advice,
    *,
    worth: Worth | None = None,
    needs_rates: bool = False,
    percent_done: int | None = None,
) -> OpenItem:
    """Return an open item. advice: with only ``{size}``, and ``{with_partner}`` after it, left to fill in."""
    row = KINDS[kind]
    fix = _UPLOAD_RATES if needs_rates else None if advice.needs_operator else row.fix
    with_partner = f" with {partner}" if partner else ""
    is_exact = worth is not None and not worth.is_estimate
    return OpenItem(
        kind=kind,
        partner=partner,
        size=size,
        first_ms=first_ms,
        worth=worth,
        text=advice.qualifier + _fill(advice.text, str(size), with_partner),
        remedy=advice.remedy,
        command=advice.command,
        needs_rates=needs_rates,
        percent_done=percent_done,
        cause=_fill(advice.text, "calls", "") if "{size}" in advice.text else "",
        label=row.label,
        worth_label=row.worth_label if is_exact and row.worth_label else "Worth about",
        fix=fix and replace(fix, page=fix.page.format(partner=partner)),
        can_expire=Trait.EXPIRES in row.traits,
        is_undecided=Trait.UNDECIDED in row.traits or percent_done is not None,
    )


def _fill(text: str, size: str, with_partner: str) -> str:
    # The rest may be the name of a file or source, with braces of its own.
    return text.replace("{size}", size).replace("{with_partner}", with_partner)
