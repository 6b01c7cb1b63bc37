"""The names that carriers use for the columns of rate decks."""

import re
from collections.abc import Collection, Mapping, Sequence
from typing import Final

from ledgerd.base.tables.column_names import (
    ColumnVocabulary,
    name_patterns,
    normalize_column_name,
    parse_column_names,
    split_column_name,
)

_NO_PRICE: Final = r"fee|increment|interval|setup|connect\w*|date|minimum|code|prefix|name|surcharge"
_NO_RATE: Final = (
    rf"{_NO_PRICE}|buy\w*|next|new|effective|disconnect\w*|plan|id|group|center|class|type|change|country|area|currency|"
    r"initial|previous|prev|prior|former|old|valid|inter|intra|interstate|intrastate|indeter\w*|eea|eer|eu|europe|row|invalid|call|rounding|sms|"
    r"base (?:call )?cost"
)
_NO_PREFIX: Final = r"orig\w*|source|caller|a|tech|strip|add|prepend|name"
_NO_SECONDS: Final = r"free|rate|rates|price|cost|charge|fee|pence|cents?|buy\w*|new|date|id|decimals"
NEW_WORDS: Final = r"(?:new|revised|updated|neuer?|nouveau|nuev[oa])"
_REGION: Final = r"(?:eea|eer|eu|europe)\b"
_OUTSIDE: Final = "non|not|outside|extra|ex|out of"
_ENDING: Final = r"delet|remov|terminat|withdraw|ceas|cancel|clos(?:e|ing|ure)|deactivat|disabl|inactiv|loesch|lösch"
DELETION_NAME: Final = re.compile(rf"\b(?:{_ENDING})")
"""Finds the name of a date that is the first day without a code, and not its last day."""
_FOLLOW: Final = re.compile(r"\b(?:follow\w*|subsequent|additional|thereafter|after|folge\w*)\b")
FOLLOW_FIELDS: Final = {field: f"follow_{field}" for field in ("rate", "day", "evening", "weekend")}
"""For a field of rates, the field of the rate that replaces it after the minimum duration. Only the user names one."""
_PLAIN_ENDS: Final = """effectiveto effectiveuntil effectiveend validto validuntil validtill stopdate end enddate endson
    to todate until expiry expires expirydate expirationdate discontinuedate gueltigbis gultigbis"""
PLAIN_END_COLUMNS: Final = ColumnVocabulary("a rate deck", parse_column_names(f"valid_to: {_PLAIN_ENDS}"), (), {})
"""The names that leave no doubt that a column has end dates."""

DECK_COLUMNS: Final = ColumnVocabulary(
    "a rate deck",
    parse_column_names(
        f"""
        prefix: prefix prefixes dialcode dialcodes dialingcode diallingcode dialprefix dialingprefix code codes areacode
            areacodes citycode citycodes destinationcode destinationcodes breakout breakouts breakoutcode npanxx
            npanxxx nxx lrnprefix lrn dialpattern destinationprefix destinationprefixes digits numberingplan vorwahl
            indicatif prefixe prefijo prefisso prefixo prefiks код префикс destination dest
        country: countrycode countrycodes countrydialcode countryprefix cc npa country landesvorwahl
        destination: destination destinationname dest destinations description name zone zonename region route
            routename country countryname areaname area operator ziel zielname destino destinazione bestemming
            kierunek направление
        rate: rateperminute rate ratemin ratepermin ratesmin priceperminute pricepermin pricemin price
            currentrate currentprice rateinitial initialrate price1 rate1 firstprice firstrate firstminute
            firstintervalprice firstintervalrate initialprice sellrate sellprice costperminute costpermin costmin
            ratecost cost newrate newprice oldrate oldprice previousrate previousprice tarif tariff minutenpreis
            preis prix precio preismin preisprominute preisjeminute prixmin prixminute prixparminute preciomin
            preciominuto precioporminuto prezzo prezzominuto tarifa tariffa tarief preco cena stawka цена тариф
        fee: connectionfee setup connectfee connectioncharge connectcharge setupfee setupcharge callsetupfee
            callfee fee fees flagfall surchargepercall ratesurcharge accesscharge startfee setupcost setupprice
            basecost basecharge basefee basecallcost basecallcharge
            connectioncost connectcost connectionprice percall pricepercall costpercall ratepercall feepercall
            chargepercall fixedfee fixedcharge initialcharge verbindungsgebuehr verbindungspreis
            verbindungsentgelt fraisdeconnexion fraisdetablissement establecimiento costeestablecimiento
            ppc starttarief scatto scattoallarisposta costoallarisposta costoncall taxadeconexao tarifadeconexao
            öppningsavgift startavgift oppstartspris opkaldsafgift opłatazapołączenie establecimientodellamada
        minimum: minimums minimum minimumseconds minimumsec minimumduration minimumtime rateminimum minduration
            mintime initialincrement initialinterval initialperiod firstincrement firstinterval firstperiod
            interval1 intervalone intervalfirst initblock initialblock mininc mindur mcd minimumcallduration
            firststep firstpulse initialpulse mindestdauer durataminima duration minimal
        increment: increments increment incrementseconds incrementsec nextincrement nextinterval nextperiod
            interval2 intervaltwo intervaln subsequentincrement subsequentinterval additionalincrement
            billingincrement billingincrements billingunit billing interval intervals rounding roundrules step pulse
            billingblock inc incdur rateincrement recurringincrement chargeperiod billingcycle cycle takt
            taktung incremento palier cadence resolution тарификация 计费周期
        grace: grace gracetime graceperiod graceseconds ratenochargetime nochargetime
        included: includedseconds includedsec includeseconds includedtime inclusiveseconds inclusivetime
        decimals: roundingdecimals roundingprecision decimals decimalplaces precision
        unit: rateunit priceunit rateper priceper per unit units
        valid_from: effectivefrom effective effectivedate effectivedatetime effectivestart validfrom validity
            start effectivedateutc startdate startson from fromdate date activefrom activationdate gueltigab
            gultigab valablede
        valid_to: {_PLAIN_ENDS}
            expiration expired validthru validthrough activeto activeuntil activetill effectivetill deletion deleted
            removal removed discontinued ablaufdatum enddatum löschdatum datedefin fechafin fechadefin datafine
        from_time: effectivetime efftime starttime fromtime validfromtime activationtime time uhrzeit
        to_time: endtime expirytime expirationtime totime validtotime
        timezone: timezone tz zeitzone utcoffset gmtoffset
        surcharge: surcharge surchargeperminute surchargepermin originsurcharge toeslag aufschlag
        minimum_charge: minimumcharge mincharge minimumprice minprice minimumcallcharge mincallcharge
            minimumcost mincost minimumcallcost mincallcost minimumcallprice minimumfee minimalcallcost
        next_rate: nextrate nextprice pricen raten price2 rate2 subsequentrate subsequentprice additionalminute
            additionalminutes additionalrate nextintervalprice nextintervalrate newrate newprice futurerate
            futureprice pendingrate
        follow_rate: follow_day: follow_evening: follow_weekend:
        next_fee: nextconnectionfee newconnectionfee nextfee
        next_minimum: nextinitialincrement newinitialincrement
        next_increment: nextrecurringincrement newrecurringincrement
        status: change changes changetype ratechange action status state rejectcalls blocked forbidden enabled active
            changeindicator indicator ratechanges ratestatus codestatus codechange changestatus
            discontinued availability direction enable isenabled isactive rateenabled rateactive codeactive aktiv
            actif activo disabled disable isdisabled inactive isinactive deleted isdeleted removed expired
            isblocked barred
        origin: origin originname origingroup originzone originregion origination callerorigin source category
            network comment comments remarks note notes
        origin_prefix: originprefix originprefixes originationprefix originationprefixes origincode origincodes
            callerprefix callerprefixes sourceprefix sourceprefixes srcprefix srcprefixes anumberprefix
            anumberprefixes
        interstate: interstate inter interrate
        intrastate: intrastate intra intrarate
        indeterminate: ij ijrate indeterminate indeterminant indeter unknownjurisdiction
        day: day daytime peak peakrate dayrate standard tag
        evening: evening eveningrate offpeak offpeakrate night nightrate nacht
        weekend: weekend weekendrate wochenende
        inside: eearate rateeea eurate rateeu
        outside: noneearate rateother
        no_number: invalidnumber invalidcli nocli
        currency: currency currencycode curr ccy waehrung wahrung devise moneda valuta
        """
    ),
    (),
    {
        "prefix": name_patterns(r"\w*prefix(?:es)?\b|dial\w* codes?\b", _NO_PREFIX),
        "rate": name_patterns(
            r"(?:rates?|prices?|cost|tariff|charge|pence|cents?|ppm|per min\w*)\b|"
            r"(?:usd|eur|gbp|chf) (?:per )?(?:min|s|sec)\b",
            rf"{_NO_RATE}|rate unit|price unit",
        ),
        "next_rate": name_patterns(rf"{NEW_WORDS} (?:\w+ )?(?:rate|price|cost|tarif|preis|prix|precio)", _NO_PRICE),
        "valid_from": name_patterns(r"eff(?:ective)? (?:date|from)|valid from", r"end|to|until|old|previous|delet\w*"),
        "valid_to": name_patterns(
            rf"(?:(?:{_ENDING}|expir|discontinu)\w*|exp|del|end|stop) (?:eff\w* )?(?:date\w*|day|on|at|from)\b|"
            rf"date (?:of )?(?:{_ENDING}|expir|end\b)|valid (?:to|till|until)\b|expir(?:y|ation)$",
            r"old|prev\w*|former|current|contract|agreement|notice",
        ),
        "from_time": name_patterns(r"eff(?:ective)? time\b", r"end|zone|date"),
        "minimum": name_patterns(
            r"(?:min\w*|initial|init|first|1st) (?:\w+ )?(?:dur|time|sec|inc|interval|period|block|pulse|step|bill)",
            _NO_SECONDS,
        ),
        "increment": name_patterns(
            r"(?:incr|interval|pulse|step|takt|granular)|(?:bill|charg)\w* (?:unit|block|period)|round\w* rule",
            rf"{_NO_SECONDS}|minimum|min|initial|init|first|1st|1",
        ),
        "day": name_patterns(r"(?:day|daytime|peak)\b", rf"off|{_NO_PRICE}"),
        "evening": name_patterns(r"(?:evening|off ?peak|night)\b", _NO_PRICE),
        "weekend": name_patterns(r"weekend\b", _NO_PRICE),
        "interstate": name_patterns(r"inter(?:state)?\b", _NO_PRICE),
        "intrastate": name_patterns(r"intra(?:state)?\b", _NO_PRICE),
        "indeterminate": name_patterns(r"[iu]ndet|(?:ind|ij)\b|non ?juris", _NO_PRICE),
        "inside": name_patterns(_REGION, rf"{_OUTSIDE}|{_NO_PRICE}"),
        "outside": name_patterns(rf"(?:{_OUTSIDE}) ?(?:{_REGION})|row\b|rest of (?:the )?world", _NO_PRICE),
        "no_number": name_patterns(
            r"(?:invalid|no|without|missing|unknown) (?:valid )?(?:cli|a ?number|number|caller|origin)"
        ),
    },
    by_content=True,
    other_sheets=r"(?i)^(?!.*voice).*\b(?:sms|mms|messaging)\b",
)
_FIELD_WORDS: Final = {
    "valid_from": "effective date",
    "valid_to": "end date",
    "from_time": "effective time",
    "to_time": "end time",
    "timezone": "time zone",
    "fee": "connection fee",
}


def describe_field(field: str) -> str:
    """Return a field of a deck as a noun for a sentence."""
    return _FIELD_WORDS.get(field, field.replace("_", " "))


def is_follow_name(name: str) -> bool:
    """Return whether a column's name suggests the rate after the minimum duration."""
    return _FOLLOW.search(split_column_name(name)) is not None


def closest_names(name: str, others: Collection[str]) -> list[str]:
    """Return the column names that have the most words in common with a name, and then the fewest other words."""
    words = set(split_column_name(name).split())
    others_words = {other: set(split_column_name(other).split()) for other in others}
    scores = {other: (len(words & own), -len(own - words) if words & own else 0) for other, own in others_words.items()}
    return [other for other in others if scores[other] == max(scores.values())]


def is_billable_unit(name: str) -> bool:
    """Return whether the name of the increments' column says that the rate is the price of an increment."""
    return normalize_column_name(name).startswith("billableunit")


def with_initial_columns(names: Sequence[str], given: Mapping[str, str]) -> Mapping[str, str]:
    """Return the user's columns, and those of a Yeastar deck.

    A call there costs the "Initial Cost" for its "Initial Time", and the rate for each unit that it begins after that.
    """
    by_plain_name = {normalize_column_name(name).removesuffix("s"): name for name in names}
    initial = {"fee": by_plain_name.get("initialcost", ""), "included": by_plain_name.get("initialtime", "")}
    has_layout = any(map(is_billable_unit, names)) and all(initial.values())
    is_chosen_by_user = given.keys() & initial.keys() or set(given.values()) & set(initial.values())
    return {**given, **initial} if has_layout and not is_chosen_by_user else given
