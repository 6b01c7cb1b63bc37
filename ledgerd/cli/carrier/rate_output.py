"""Prints the preview of a rate deck, and the rates of a number."""

from collections.abc import Sequence

import msgspec

from ledgerd.base.runtime.count_format import format_count
from ledgerd.base.tables.time_columns import format_utc
from ledgerd.carrier.backoffice.partners.rate_drafts import DraftRates
from ledgerd.carrier.backoffice.partners.service.rate_review.number_rates import NumberRates
from ledgerd.carrier.backoffice.partners.service.rate_review.preview import build_preview
from ledgerd.carrier.backoffice.partners.service.rate_review.traffic import TRAFFIC_DAYS, RecentTraffic
from ledgerd.carrier.backoffice.partners.service.rate_review.views import DeckPreview
from ledgerd.carrier.billing.terms.rate_views import RateView
from ledgerd.carrier.installation.directory import Carrier
from ledgerd.cli.common.output import print_line, print_rows
from ledgerd.rating.decks.deck_questions import describe_answers
from ledgerd.rating.schedule.rates import OUTGOING, Tariff
from ledgerd.remote import ApiFault, Client

CHANGES_PRINTED_MAX = 20
_KINDS = {"new": "new", "increase": "dearer", "decrease": "cheaper", "removed": "removed", "blocked": "blocked"}


def show_previews(drafts: Sequence[DraftRates], carrier: Carrier | None) -> list[str]:
    """Print the previews of decks, and return the warnings to confirm. carrier: None for a new partner."""
    warnings = []
    for draft in drafts:
        preview = build_preview(draft, _fetch_traffic(carrier, draft.upload.tariff) if carrier else RecentTraffic())
        _print_reading(preview)
        _print_changes(preview)
        for question in draft.deck.price_list.questions:
            print_line(f"Question: {question.reading}. {describe_answers([question])}")
        if draft.mode_question:
            print_line(f"Question: {draft.mode_question}. Use --amend or --replace")
        for warning in preview.warnings:
            print_line(f"Warning: {warning}")
        print_line("")
        guesses = {draft.other_partner, *draft.deck.price_list.warnings}
        warnings += [text for text in preview.warnings if text not in guesses]
    return warnings


def _fetch_traffic(carrier: Carrier, tariff: Tariff) -> RecentTraffic:
    path = f"/v1/partners/{tariff.partner}/traffic?direction={tariff.direction}&product={tariff.product}"
    try:
        return msgspec.convert(Client(carrier.api_url, carrier.read_admin_token()).get(path), RecentTraffic)
    except ApiFault:
        return RecentTraffic(is_known=False)


def _print_reading(preview: DeckPreview) -> None:
    print_line(f"{preview.file}: {'amendment' if preview.mode == 'amend' else 'full deck'} from {preview.start}")
    for column in preview.columns:
        print_line(f"  Column {column.text.removeprefix('column ')}: {column.meaning or 'not used'}")
    for note in preview.notes:
        print_line(f'  Note "{note.text}": {note.meaning or "no effect"}')
    for remark in preview.remarks:
        print_line(f"  {remark}")
    print_line("")
    samples = [
        {
            "sample call": f"+{call.prefix} {call.destination}",
            "row": call.row,
            "rate": _format_rate(call.rate),
            "seconds": call.seconds,
            "old charge": call.before,
            "new charge": call.after,
        }
        for call in preview.samples
    ]
    print_rows(samples, empty="This deck prices no calls.")


def _print_changes(preview: DeckPreview) -> None:
    changes = preview.changes
    cost = preview.cost
    rows = [
        {
            "code": f"+{change.prefix} {change.destination}",
            "change": _KINDS[change.kind] + ", short notice" * change.is_short_notice,
            "from": change.start,
            "old": _format_rate(change.old),
            "new": _format_rate(change.new),
            "effect": change.effect,
        }
        for change in changes.listed[:CHANGES_PRINTED_MAX]
    ]
    counts = ", ".join(f"{count:,} {_KINDS[kind]}" for kind, count in changes.counts.items())
    shown = f" (showing {len(rows)}, largest effect first)" * (len(rows) < sum(changes.counts.values()))
    print_line("")
    print_line(f"Changes: {counts}{shown}")
    print_rows(rows)
    if changes.postponed_from:
        print_line(f"The file has changes from {changes.postponed_from}, but nothing changes before the day in --from.")
    if changes.short_notice:
        period = f"the {changes.notice_days}-day notice period, counted from {changes.notice_start}"
        print_line(f"{format_count(changes.short_notice, 'increase')} would take effect within {period}.")
    if cost.calls:
        calls = f"{format_count(cost.calls, 'call')} in the last {TRAFFIC_DAYS} days"
        unpriced = f"; {cost.unpriced:,} would have no rate" * bool(cost.unpriced)
        print_line(f"{calls} would have cost {cost.after} instead of {cost.before} {preview.currency}{unpriced}.")


def print_number_rates(result: NumberRates) -> None:
    """Print a table with a number's rates."""
    rows = [
        {
            "partner": f"{entry.partner} {entry.product}".strip(),
            "role": "supplier" if entry.direction == OUTGOING else "customer",
            "code": entry.prefix and f"+{entry.prefix} {entry.destination}",
            "rate": _format_rate(entry.rate),
            "currency": entry.currency,
            "from (UTC)": entry.from_ms and format_utc(entry.from_ms)[:16].replace("T", " "),
            "until": entry.until_ms and format_utc(entry.until_ms)[:16].replace("T", " "),
            "source": entry.file and f"upload {entry.upload}, {entry.file}, row {entry.row}",
        }
        for entry in result.rates
    ]
    print_rows(rows, empty="No partner has rates.")
    if result.missing_chains:
        print_line(f"These chains are not running, so their rates are missing: {', '.join(result.missing_chains)}.")


def _format_rate(view: RateView | None) -> str:
    return "none" if view is None else f"{view.rate} {view.terms}".strip()
