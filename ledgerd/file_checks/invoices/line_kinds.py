"""The kinds of lines that an invoice has, and the words by which they are recognised."""

import re
from typing import Final

CALLS: Final = "calls"
MESSAGES: Final = "messages"
INBOUND: Final = "inbound calls"
OTHER: Final = "other charges"
OTHER_CURRENCY: Final = "other currency"
TAX: Final = "tax"
BALANCE: Final = "balance and payments"
CHARGE_KINDS: Final = (CALLS, INBOUND, MESSAGES, OTHER, TAX, BALANCE, OTHER_CURRENCY)
"""The kinds of lines whose amounts add up to the invoice's total, in the order of a report."""
TOTAL: Final = "total"
RESTATED: Final = "restated"
"""A line of a summary or an itemised list, whose amount is also in the lines that are compared."""
UNREADABLE: Final = "unreadable"


def _words(pattern: str) -> re.Pattern[str]:
    return re.compile(rf"(?<!\w)(?:{pattern})(?!\w)", re.IGNORECASE)


_TOTAL: Final = re.compile(
    r"^(?:grand|sub|sous|net|invoice|overall)?[ -]*(?:totals?|sum|summa|gesamt\w*|\w*summe|somme|totale|totaal|totalt|"
    r"subtotaal|suma|razem|celkem|toplam|yhteensä|összesen|i alt|итого|всего)\b|合计|\b(?:sub)?total:?$|"
    r"\b(?:amount|balance) (?:due|payable)\b|\bto pay\b|^(?:carried|brought) forward|^übertrag|^(?:à )?reporter\b|"
    r"^(?:netto|brutto|rechnungs|end|zahl)betrag|^net(?:to)?(?: amount)?:?$|^gross\b|^base imponible|^imponibile|"
    r"\bà payer\b|\ba pagar\b|\bzu zahlen\b|\bte betalen\b|"
    r"^(?:new|closing) balance|^(?:new|current) charges|^montant (?:ht|ttc)|^(?:amount|bedrag) (?:in|ex)cl",
    re.IGNORECASE,
)
_GRAND_TOTAL: Final = _words(
    r"grand|invoice|overall|due|payable|to pay|rechnungsbetrag|gesamtbetrag|endbetrag|zahlbetrag|zu zahlen|à payer|"
    r"a pagar|te betalen|ttc"
)
_SUBTOTAL: Final = re.compile(r"\b(?:sub|sous|zwischen|previous|last|past|overdue)", re.IGNORECASE)
_CARRIED_OVER: Final = _words(r"forward|übertrag|reporter|page")
_INFORMATION: Final = _words(
    r"limit|\w*[ck]apital\w*|average|avg|asr|acd|exchange|threshold|remaining|available|saved|version|"
    r"(?:rate|price|cost) per|per min\w*"
)
_QUANTITY: Final = _words(r"minut\w+|mins?|seconds|hours|duration|dauer|durée|duración|time|rate|no|nr|number")
_KINDS: Final = (
    (
        BALANCE,
        _words(
            r"balance|payments?|paid|prepayment|deposit|top[ -]?up|arrears|saldo\w*|vortrag|zahlung\w*|solde|paiement|"
            r"règlement|pago|pagamento|betaling|betaald|оплата"
        ),
    ),
    (
        TAX,
        _words(
            r"(?<!excl )(?<!excl\. )(?<!ex )(?<!incl )(?<!incl\. )(?<!without )"
            r"(?:vat|tax|taxes|gst|hst|mwst|ust|umsatzsteuer|mehrwertsteuer|tva|iva|btw|moms|mva|alv|dph|áfa|kdv|usf|ндс)"
        ),
    ),
    (MESSAGES, _words(r"sms|mms|rcs|messag\w+|msgs?|texts|whatsapp|segments?|\w*nachrichten|mensajes|messaggi|смс")),
    (
        INBOUND,
        _words(
            r"inbound|incoming|(?<!eea )(?<!eu )origination|received|"
            r"(?:ein|an)(?:gehend|kommend)\w*|"
            r"entrant\w*|in entrata|"
            r"inkomend\w*|inkommande|recebid\w+|recibid\w+|reçus?|ricevut\w+|przychodz\w+|входящ\w+"
        ),
    ),
    (
        OTHER,
        _words(
            r"rentals?|rent|subscriptions?|monthly(?! (?:calls?|usage|traffic))|recurring|"
            r"^(?:fixed|standing) (?:charges?|fees?|costs?)|mrc|nrc|licen[cs]es?|dids?|ddis?|channels?(?! island)|"
            r"phone numbers?|number (?:fee|charge)s?|porting|recordings?|transcriptions?|lookups?|cnam|e911|support|"
            r"installation|maintenance|storage|seats?|late fee|interest|shortfall|commitment|pcs|per month|hosted|"
            r"platform|\w*miete|grund(?:gebühr|preis)|monatlich\w*|abonnement|mensuel\w*|cuota|alquiler|mensual|"
            r"canone|huur|abonament"
        ),
    ),
)
"""The words for each kind. The first kind that matches applies, so "VAT on SMS" is tax."""
_CALL_WORDS: Final = _words(
    r"calls?|voice|minutes?|mins?|traffic|termination|outbound|outgoing|usage|telephony|destinations?|national|"
    r"international|local|mobile|fixed(?! (?:charge|fee|cost))|landlines?|zone|"
    r"\w*verbindung\w*|\w*gespräch\w*|anrufe|minuten|appels?|"
    r"communications|llamadas|tráfico|chiamate|traffico|gesprekken|chamadas|połączenia|звонки"
)
_CREDIT: Final = _words(
    r"credits?|refunds?|discounts?|rebates?|adjustments?|gutschrift\w*|rabatt|avoir|remise|descuento"
)
_REFUND: Final = _words(
    r"credits?|credited|refunds?|adjustments?|corrections?|overcharged?|\w*gutschrift\w*|\w*erstattung|korrektur|avoir|"
    r"remboursement|abono|reembolso"
)
_SURCHARGE: Final = _words(r"surcharges?|\w*(?:zu|auf)schlag|supplément|recargo|toeslag")
_STILL_TAX: Final = _words(r"(?:vat|tax|gst|mwst|ust|tva|iva|btw)[\W\d]*(?:on|auf|sur|sobre|over)|usf")
_FEE_WORDS: Final = _words(
    r"fees?|surcharges?|penalt(?:y|ies)|minimum|commit|late[ -]payments?|(?:payment|processing|handling) charges?|"
    r"\w*(?:gebühr(?:en)?|zinsen|entgelt)|frais|intérêts|pénalités?|intereses|recargo|comisión|interessi|rente"
)
_EARLIER_AMOUNT: Final = _words(
    r"previous|prior|last|earlier|opening|outstanding|unpaid|forward|received|thank|less|"
    r"^(?:balance|arrears|saldo|solde)|(?:payments?|paid) (?:of|for|from|on|to|towards)|"
    r"vortrag|erhalten|précédente?|reçu|anterior|recibido"
)
_TAX_REMARK: Final = _words(
    r"(?:no|plus|before|excluding|including|(?:exclusive|inclusive|net) of|exempt from|zzgl|inkl|ohne|hors|sin|más)"
    r"\.? (?:[0-9.,]+ ?% )?(?:vat|tax|taxes|gst|mwst|ust|tva|iva|btw)|\+ ?(?:vat|tax|gst)|"
    r"(?:vat|tax|gst)[ -](?:exempt|free|included|excluded)"
)
_NUMBERS: Final = _words(r"numbers?|rufnummern?|numéros?|números?")
_OUTBOUND: Final = _words(r"calls?|minutes?|outbound|outgoing|termination")
_FREEPHONE: Final = _words(r"toll[ -]?free|free ?(?:phone|call)|0?80[08]|uifn|itfs")
_FEE: Final = _words(
    r"(?:connect(?:ion)?|set[ -]?up|per[ -]call)[ -](?:fee|charge|cost)s?|"
    r"call (?:set[ -]?ups?|connections?)(?! (?:fee|charge|cost))|"
    r"(?:fee|charge)s? per call|flag ?falls?|verbindungsaufbau\w*|verbindungsgebühr\w*|starttarief|"
    r"(?:frais|coût) (?:de connexion|d.établissement)|mise en relation|establecimientos? de llamadas?|"
    r"scatt[oi] alla risposta"
)
_PER_CALL: Final = _words(r"calls?|flag ?falls?|verbindungsaufbau\w*|starttarief|relation|llamadas?|risposta")
_ONE_OFF: Final = _words(r"one[ -]?(?:off|time)|trunks?|lines?|circuits?|ports?|account|einmalig\w*")


def names_connection_fee(text: str) -> bool:
    """Return whether a line may be for a fee on each call, and not for connecting a line or a number."""
    return bool(_FEE.search(text)) and not _ONE_OFF.search(text) and not names_numbers(text)


def is_fee_per_call(text: str) -> bool:
    """Return whether the name of a connection fee says that it is for calls."""
    return bool(_PER_CALL.search(text))


def without_fee_words(name: str) -> str:
    """Return the destination in the name of a connection fee."""
    return _FEE.sub("", name).strip(" ,:-()")


def is_total(name: str) -> bool:
    """Return whether a line's name says that it adds up other lines."""
    return bool(_TOTAL.search(name))


def is_grand_total(name: str) -> bool:
    """Return whether the name of a total says that it is that of the whole invoice."""
    return bool(_GRAND_TOTAL.search(name)) and not is_subtotal(name)


def is_subtotal(name: str) -> bool:
    """Return whether the name of a total says that it covers only some of the lines."""
    return bool(_SUBTOTAL.search(name) or is_carried_over(name) or mentions_calls(name))


def is_carried_over(name: str) -> bool:
    """Return whether a total is that of a table that continues on another page."""
    return bool(_CARRIED_OVER.search(name))


def is_information(name: str, *, has_currency: bool) -> bool:
    """Return whether a figure outside the tables is no charge, but e.g. a credit limit or a number of minutes."""
    return bool(_INFORMATION.search(name) or (not has_currency and _QUANTITY.search(name)))


def kind_by_words(text: str, *, is_debit: bool = False) -> str:
    """Return the kind that the words of a line or heading state, other than calls and totals; empty if none.

    is_debit: the line has a positive amount, so it may be a charge even though it mentions a payment or tax.
    """
    kind = next((kind for kind, words in _KINDS if words.search(text)), "")
    if is_debit and kind in {BALANCE, TAX} and _is_new_charge(text):
        return OTHER
    return OTHER if kind == TAX and _SURCHARGE.search(text) and not _STILL_TAX.search(text) else kind


def _is_new_charge(text: str) -> bool:
    """Return whether a line is a charge like "Late payment fee", "Rental in arrears" or "Rental (VAT exempt)".

    The earlier words decide: "Interest on previous balance" is one, but "Previous balance with interest" is not.
    """
    words = dict(_KINDS)
    text = _TAX_REMARK.sub("", text)
    if words[TAX].search(text):
        return False
    charges = [match.start() for pattern in (_FEE_WORDS, words[OTHER]) if (match := pattern.search(text))]
    earlier = _EARLIER_AMOUNT.search(text)
    return bool(charges) and (earlier is None or min(charges) < earlier.start())


def mentions_calls(text: str) -> bool:
    """Return whether a text has a word for calls or their destinations."""
    return bool(_CALL_WORDS.search(text))


def names_numbers(text: str) -> bool:
    """Return whether a line is for telephone numbers, as ``Local numbers`` is, and not for calls to them."""
    return bool(_NUMBERS.search(text)) and not _OUTBOUND.search(text)


def may_be_inbound(text: str) -> bool:
    """Return whether a line is for freephone calls, for which the called party usually pays."""
    return bool(_FREEPHONE.search(text)) and not re.search("outbound|outgoing|termination", text, re.IGNORECASE)


def mentions_credit(text: str) -> bool:
    """Return whether a text has a word for a credit or a discount."""
    return bool(_CREDIT.search(text))


def mentions_refund(text: str) -> bool:
    """Return whether a text has a word for a credit that, unlike a discount, may correct an earlier invoice."""
    return bool(_REFUND.search(text))


def names_outbound_calls(text: str) -> bool:
    """Return whether a text has a word for calls themselves, and not only one for their destinations."""
    return bool(_OUTBOUND.search(text))
