"""The names that suppliers use for the columns of invoices."""

from typing import Final

from ledgerd.base.tables.column_names import ColumnVocabulary, name_patterns, parse_column_names

_NO_TALK: Final = (
    r"ring\w*|wait\w*|pdd|post dial|delay|queue|ivr|to answer|progress\w*|answersec|hold duration|mute|setup|price|"
    r"cost|rate|minimum|increment"
)


INVOICE_COLUMNS: Final = ColumnVocabulary(
    "an invoice",
    parse_column_names(
        """
        destination: destination destinationname dest destinations codename description descriptionofservice
            service servicedescription item product details detail calltype traffic route routename zone
            zonename network region area country countryname name category type ziel zielname beschreibung
            omschrijving bestemming destinazione descricao kierunek leistung bezeichnung
            destino descripcion concepto designation libelle descrizione направление 目的地 地区
        prefix: prefix prefixes dstprefix destinationprefix destinationprefixes code codes dialcode dialcodes
            dialingcode areacode areacodes destinationcode breakout vorwahl indicatif prefijo prefisso
        number: caller callerid callernumber callingnumber cli ani extension ext anumber callednumber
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
            bedrag belopp kwota valor сумма стоимость 费用 金额
        rate: rate rateperminute ratemin ratepermin priceperminute pricepermin pricemin costperminute costpermin
            unitprice unitcost unitrate averagerate avgrate price cost tariff tarif minutenpreis preis
            einzelpreis preismin prixunitaire preciounitario prezzounitario цена 费率
        valid_from: date day calldate period datum from
            fromdate datefrom start startdate periodstart periodfrom begin validfrom
            ratefrom effectivefrom effective effectivedate von desde
        valid_to: to todate dateto until end enddate periodend periodto validto validuntil rateto effectiveto
            bis hasta
        currency: currency currencycode curr ccy waehrung wahrung devise moneda valuta
        """
    ),
    (),
    {
        "destination": name_patterns(r"dest\w*|description", "prefix|codes?|id|currency"),
        "calls": name_patterns(
            r"(?:number|no|nr|count|total) (?:of )?calls\b|calls count|"
            r"(?:n\w{0,5}|cant\w*|qtde?|anzahl|aantal) (?:de |di |d )?"
            r"(?:llamadas|chamadas|chiamate|appels|anrufe|gesprekken)\b",
            "failed|charge|cost",
        ),
        "talk": name_patterns(
            r"\w*minutes|\w*mins?\b|\w*duration|\w*seconds|\w*secs?\b|talk|(?:call|billed|charged) time",
            _NO_TALK + "|average|avg|acd|per|a|free",
        ),
        "amount": name_patterns(
            r"(?:amount|charges?|cost|total|price|net)\b",
            r"incl\w*|gross|with vat|with tax|(?<!excl )(?<!ex )(?<!without )(?:vat|tax)|per|a|unit|rate|average|"
            r"avg|\w*minutes?|mins?|seconds?|duration|time|calls?|previous|last|prior|discount",
        ),
        "rate": name_patterns(
            r"(?:rate|price|cost|charge|tariff)\b", r"total|date|plan|exchange|tax|vat|amount|id|group|call|from|to"
        ),
    },
)
