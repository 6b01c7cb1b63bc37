"""The names that carriers use for the columns of rate decks and invoices."""

from __future__ import annotations

from typing import Final

from ledgerd.settlement.file_formats.headerless_files import guess_price_columns
from ledgerd.tables.column_names import ColumnVocabulary, name_patterns, parse_column_names

_NO_TALK: Final = (
    r"ring\w*|wait\w*|pdd|post dial|delay|queue|ivr|to answer|progress\w*|answersec|hold duration|mute|setup|price|"
    r"cost|rate|minimum|increment"
)


_NO_PRICE: Final = r"fee|increment|interval|setup|connect\w*|date|minimum|code|prefix|name|surcharge"
_NO_RATE: Final = (
    rf"{_NO_PRICE}|buy\w*|next|new|effective|disconnect\w*|plan|id|group|center|class|type|change|country|area|currency|"
    r"initial|previous|old|inter|intra|interstate|intrastate|indeter\w*|eea|eer|eu|europe|row|invalid|call"
)
_NO_PREFIX: Final = r"orig\w*|source|caller|a|tech|strip|add|prepend|name"
_REGION: Final = r"(?:eea|eer|eu|europe)\b"
_OUTSIDE: Final = "non|not|outside|extra|ex|out of"

PRICE_COLUMNS: Final = ColumnVocabulary(
    "a price list",
    parse_column_names(
        """
        prefix: prefix prefixes dialcode dialcodes dialingcode dialprefix dialingprefix code codes areacode
            areacodes citycode citycodes destinationcode destinationcodes breakout breakouts breakoutcode npanxx
            npanxxx nxx lrnprefix dialpattern destinationprefix destinationprefixes digits vorwahl indicatif
            prefijo prefisso destination dest
        country: countrycode countrycodes countrydialcode cc npa country landesvorwahl
        destination: destination destinationname dest destinations description name zone zonename region route
            routename country countryname areaname area operator ziel zielname destino
        rate: rateperminute rate ratemin ratepermin ratesmin priceperminute pricepermin pricemin price
            currentrate currentprice rateinitial initialrate sellrate sellprice costperminute costpermin costmin
            ratecost cost newrate newprice oldrate oldprice previousrate previousprice tarif tariff minutenpreis
            preis prix precio preismin preisprominute preisjeminute prixmin prixminute prixparminute preciomin
            preciominuto precioporminuto prezzo prezzominuto
        fee: connectionfee setup connectfee connectioncharge connectcharge setupfee setupcharge callsetupfee
            callfee fee fees flagfall surchargepercall ratesurcharge accesscharge startfee setupcost setupprice
            connectioncost connectcost connectionprice percall pricepercall costpercall ratepercall feepercall
            chargepercall fixedfee fixedcharge initialcharge verbindungsgebuehr verbindungspreis
            verbindungsentgelt fraisdeconnexion fraisdetablissement establecimiento costeestablecimiento
        minimum: minimums minimum minimumseconds minimumsec minimumduration minimumtime rateminimum minduration
            mintime initialincrement initialinterval initialperiod firstincrement firstinterval firstperiod
            interval1 intervalone intervalfirst initblock initialblock mininc mindur
        increment: increments increment incrementseconds incrementsec nextincrement nextinterval nextperiod
            interval2 intervaltwo intervaln subsequentincrement subsequentinterval additionalincrement
            billingincrement billingincrements billingunit billing interval intervals rounding step pulse
            billingblock inc incdur rateincrement recurringincrement chargeperiod billingcycle cycle takt
            taktung
        valid_from: effectivefrom effective effectivedate effectivedatetime effectivestart validfrom validity
            start effectivedateutc startdate startson from fromdate date activefrom activationdate gueltigab
            gultigab valablede
        valid_to: effectiveto effectiveuntil effectiveend validto validuntil validtill stopdate end enddate
            endson to todate until expiry expires expirydate expirationdate discontinuedate gueltigbis gultigbis
        surcharge: surcharge surchargeperminute surchargepermin originsurcharge toeslag aufschlag
        minimum_charge: minimumcharge mincharge minimumprice minprice minimumcallcharge mincallcharge
        next_rate: nextrate nextprice newrate newprice futurerate futureprice pendingrate
        next_fee: nextconnectionfee newconnectionfee nextfee
        next_minimum: nextinitialincrement newinitialincrement
        next_increment: nextrecurringincrement newrecurringincrement
        status: change changes changetype ratechange action status state rejectcalls blocked enabled active
            availability
        origin: origin originname origingroup originzone originregion origination callerorigin source category
            network comment comments remarks note notes
        origin_prefix: originprefix originprefixes originationprefix originationprefixes origincode origincodes
            callerprefix callerprefixes sourceprefix anumberprefix
        interstate: interstate inter
        intrastate: intrastate intra
        indeterminate: ij ijrate indeterminate indeterminant indeter unknownjurisdiction
        day: day daytime peak peakrate dayrate standard tag
        evening: evening eveningrate offpeak offpeakrate night nightrate nacht
        weekend: weekend weekendrate wochenende
        inside: eearate rateeea eurate rateeu
        outside: noneearate rateother
        no_number: invalidnumber invalidcli nocli
        currency: currency currencycode curr ccy waehrung wahrung devise moneda
        """
    ),
    (("prefix",), ("rate", "interstate", "day", "inside")),
    {
        "prefix": name_patterns(r"\w*prefix(?:es)?\b|dial\w* codes?\b", _NO_PREFIX),
        "rate": name_patterns(
            r"(?:rate|price|cost|tariff|charge|pence|cents?|ppm|per min\w*)\b|"
            r"(?:usd|eur|gbp|chf) (?:per )?(?:min|s|sec)\b",
            _NO_RATE,
        ),
        "day": name_patterns(r"(?:day|daytime|peak)\b", rf"off|{_NO_PRICE}"),
        "evening": name_patterns(r"(?:evening|off ?peak|night)\b", _NO_PRICE),
        "weekend": name_patterns(r"weekend\b", _NO_PRICE),
        "interstate": name_patterns(r"inter(?:state)?\b", _NO_PRICE),
        "intrastate": name_patterns(r"intra(?:state)?\b", _NO_PRICE),
        "indeterminate": name_patterns(r"indeter", _NO_PRICE),
        "inside": name_patterns(_REGION, rf"{_OUTSIDE}|{_NO_PRICE}"),
        "outside": name_patterns(rf"(?:{_OUTSIDE}) ?(?:{_REGION})|row\b|rest of (?:the )?world", _NO_PRICE),
        "no_number": name_patterns(
            r"(?:invalid|no|without|missing|unknown) (?:valid )?(?:cli|a ?number|number|caller|origin)"
        ),
    },
    name_columns=guess_price_columns,
)

INVOICE_COLUMNS: Final = ColumnVocabulary(
    "an invoice",
    parse_column_names(
        """
        destination: destination destinationname dest destinations codename description descriptionofservice
            service servicedescription item product details detail calltype traffic route routename zone
            zonename network region area country countryname name category type ziel zielname beschreibung
            leistung bezeichnung destino descripcion concepto designation libelle descrizione направление 目的地 地区
        prefix: prefix prefixes dstprefix destinationprefix destinationprefixes code codes dialcode dialcodes
            dialingcode areacode areacodes destinationcode breakout vorwahl indicatif prefijo prefisso
        calls: calls callscount callcount totalcalls numberofcalls noofcalls nrofcalls nocalls nbcalls qtycalls
            billedcalls successfulcalls successfulcallscount answeredcalls completedcalls connectedcalls anrufe
            anzahlanrufe anzahl gesprache verbindungen appels nombreappels llamadas chiamate count звонки 通话次数
        talk: billedminutes billedmins billedmin billedduration billedtime billedseconds billableminutes
            billabletime billingduration billingtime chargedminutes chargedtime chargedduration
            chargeableminutes chargeabletime ratedminutes totalbilledminutes totalminutes totalmins minutes mins
            min minuten minutos minuti totalduration duration callsduration callduration dauer duree duracion
            durata totaltime time seconds totalseconds secs sec usage volume quantity qty menge quantite
            cantidad 计费时长
        amount: amountexclvat amountexvat amountexcltax amountwithouttax amountwithoutvat netamount net netto
            nettobetrag pricewithouttax chargeexvat totalexvat totalexclvat totalexcltax lineamount linetotal
            amount totalamount totalcharge totalcharges totalcost totalprice charge charges cost total subtotal
            sum value revenue betrag gesamt summe montant montantht importe importo kosten prix preis price
            сумма стоимость 费用 金额
        rate: rate rateperminute ratemin ratepermin priceperminute pricepermin pricemin costperminute costpermin
            unitprice unitcost unitrate averagerate avgrate price cost tariff tarif minutenpreis preis
            einzelpreis prixunitaire preciounitario prezzounitario цена 费率
        valid_from: from fromdate datefrom start startdate periodstart periodfrom begin validfrom ratefrom
            effectivefrom effective effectivedate von desde
        valid_to: to todate dateto until end enddate periodend periodto validto validuntil rateto effectiveto
            bis hasta
        currency: currency currencycode curr ccy waehrung wahrung devise moneda valuta
        """
    ),
    (("destination", "prefix"), ("amount",)),
    {
        "destination": name_patterns(r"dest\w*|description", "prefix|codes?|id|currency"),
        "calls": name_patterns(r"(?:number|no|nr|count|total) (?:of )?calls\b|calls count", "failed|charge|cost"),
        "talk": name_patterns(
            r"\w*minutes|\w*mins?\b|\w*duration|\w*seconds|\w*secs?\b|talk|(?:call|billed|charged) time",
            _NO_TALK + "|average|avg|acd|per|a|free",
        ),
        "amount": name_patterns(
            r"(?:amount|charges?|cost|total|price|net)\b",
            r"incl\w*|gross|with vat|with tax|(?<!excl )(?<!ex )(?<!without )(?:vat|tax)|per|a|unit|rate|average|"
            r"avg|\w*minutes?|mins?|seconds?|duration|time|calls?|previous|discount",
        ),
        "rate": name_patterns(
            r"(?:rate|price|cost|charge|tariff)\b", r"total|date|plan|exchange|tax|vat|amount|id|group|call|from|to"
        ),
    },
    prefers_known_columns=True,
)
