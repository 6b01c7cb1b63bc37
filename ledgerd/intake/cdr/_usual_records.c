/* Makes records of Kamailio's usual CDRs: ledgerd.intake.cdr.kamailio_records says what comes out, and how it is used. Also
 * checks such CDRs when they arrive, for ledgerd.intake.cdr.platforms.kamailio.
 *
 * What is made here is what ledgerd.intake.cdr.platforms.kamailio and ledgerd.intake.cdr.builder make of the same document;
 * whatever is anyhow unusual, and all that anybody would be told of, is None and left to them. A test holds the two
 * against each other. Quantities have their unit last in the name, as there. */

#include "platforms/flat_json.h"

#define PRIVATE_FIELDS 7
#define DOCUMENT_BYTES_MAX 16384 /* as in ledgerd.intake.cdr.platforms.kamailio: longer ones are read with more care */
#define TAIL_BYTES_MAX 1024 /* of 60 numbers and the names of the tables */
#define RTP_HEADER_OCTETS 12
#define SIP_CODES 700
#define FALLING_LOSS_PPM_MAX 150000 /* as in ledger.models.rtpengine13_mos */
#define DEAD_S 15 /* as in ledgerd.intake.cdr.platforms.quality.relayed_audio */

/* Where the fields are in the tuple of fields: as in ledgerd.intake.cdr.platforms.kamailio.cdr_fields. */
enum {
    START, END, SETUP, FINAL, SIP_CODE, CSEQ,
    CALL_ID, FROM_TAG, TO_TAG, CALLER, CALLEE, REQUEST_URI, SOURCE_ADDRESS,
    REASON, BYE_FROM, CODEC_A, CODEC_B, MORE,
    PACKETS_A, PACKETS_B, OCTETS_A, OCTETS_B,
    HEARD
};
/* The same for what one observer heard, from HEARD on; first both sides together, then the caller, then the callee. */
enum { SAMPLES, MEAN, WORST = MEAN + 4, BEST = WORST + 4, WORST_AT = BEST + 4, BEST_AT, FIGURES };
enum { MOS, LOSS, JITTER, ROUND_TRIP }; /* of each reading */
enum { OBSERVERS = 3, DURATION = HEARD + OBSERVERS * FIGURES, SIP_REASON = DURATION + 2, LEG = SIP_REASON + 6 };
/* The same for what the relay knows of one side, from RELAYED on; first the caller, then the callee. */
enum { CUMULATIVE_LOSS, LAST_RTP, LAST_RTCP, ON_HOLD, RELAYED_FIGURES };
enum { RELAYED = LEG + 7, FORKED = RELAYED + 2 * RELAYED_FIGURES, NEGOTIATED };
static const int observers[OBSERVERS] = {3, 1, 2}; /* ledger.cdr.Observer */

static const char *const legs[] = {"originating", "terminating", "transit"}; /* ledger.cdr.Leg, from 1 */
enum { TERMINATING = 2, LEGS };

enum { UNKNOWN, BY_CALLER, BY_CALLEE, BY_NETWORK }; /* ledger.cdr.ReleasedBy */

#define NONE (-1) /* of figures, none of which is negative */

typedef long long Number;

/* ledger.models says what these are. */
typedef struct {
    Number device_mw, server_mw, per_octet, per_ms, divisor, pue_milli, intensity;
    Part names, table; /* encoded: what stands before the figures, and between them and the last */
} Energy;

typedef struct {
    PyObject_HEAD
    Fields fields;
    PyObject *kept; /* what all the following belongs to */
    PyObject *party_of, *callee_of, *cause_of, *codecs_of, *is_emergency_call; /* functions */
    Part by_code, order; /* who released a call that failed, by its SIP code; the order of observers with equal MOS, by leg */
    int leg, has_region, has_energy; /* the leg of calls that do not tell theirs */
    Number packets_per_ms_max, packet_octets_max, octets_max, ringing_ms_max, energy_mj_max, co2_ug_max, tolerance_ms;
    Number overlong_ms, ratable_ms, sample_ms; /* ledger.rules.record_flags */
    Energy energy;
} Maker;

typedef struct {
    int leg;
    Number setup_ms, answer_ms, end_ms, sip_code, cseq;
    Number packets[2], octets[2]; /* of the caller and of the callee */
    Number figures[OBSERVERS * FIGURES];
    Number relayed[NEGOTIATED + 1 - RELAYED];
    Number frame_octets; /* of its codec, 0 where unknown */
    const Number *heard; /* the figures that its record has, NULL for none */
} Call;

/* Find the value of each field; return 0 where the document is more than such an object, or none. */
static int scan_object(Fields *self, const char *at, const char *end, Part *values) {
    at = scan_members(self, at, end, values);
    return at && skip_space(at, end) == end;
}

/* Write the document with its fields in the order of their names and nothing between them; return the end.
 * There must be room for two bytes more than it has. */
static char *write_sorted(const Fields *self, const Part *values, char *at) {
    char *begin = at;
    for (int i = 0; i < self->count; i++) {
        int number = self->sorted[i];
        const Field *field = &self->known[number];
        if (!values[number].at) continue;
        *at = at == begin ? '{' : ',';
        at[1] = '"';
        memcpy(at + 2, field->name, field->size);
        at += 2 + field->size;
        memcpy(at, "\":\"", 3);
        memcpy(at + 3, values[number].at, values[number].size);
        at += 3 + values[number].size;
        *at++ = '"';
    }
    *at++ = '}';
    return at;
}

/* -- MessagePack ------------------------------------------------------------------------------------------------- */

static char *write_big_endian(char *at, unsigned long long value, int size) {
    for (int i = size - 1; i >= 0; i--) *at++ = (char)(value >> 8 * i);
    return at;
}

static char *write_number(char *at, Number number) {
    if (number < 0x80) return write_big_endian(at, number, 1);
    int power = number < 1 << 8 ? 0 : number < 1 << 16 ? 1 : number < 1LL << 32 ? 2 : 3;
    *at = (char)(0xcc + power);
    return write_big_endian(at + 1, number, 1 << power);
}

static char *write_null(char *at) {
    *at = (char)0xc0;
    return at + 1;
}

static char *write_text(char *at, const char *text, size_t size) {
    if (size < 32)
        *at++ = (char)(0xa0 | size);
    else {
        int power = size < 1 << 8 ? 0 : 1; /* documents are shorter than 64 KiB */
        *at++ = (char)(0xd9 + power);
        at = write_big_endian(at, size, 1 << power);
    }
    memcpy(at, text, size);
    return at + size;
}

static char *write_part(char *at, Part part) {
    memcpy(at, part.at, part.size);
    return at + part.size;
}

/* -- the call: as ledgerd.intake.cdr.platforms.kamailio reads it ---------------------------------------------------------------- */

/* Return a number as its field has it, NONE where it is not there; -2 for another text. */
static Number figure_of(const Part *part, const Field *field) {
    if (!part->size || (field->kind == FIGURE && part->size == 2 && !memcmp(part->at, "-1", 2))) return NONE;
    Number number = number_of(part, field);
    return number < 0 || number > field->most ? -2 : number * field->scale;
}

static int is_same(const Part *one, const Part *other) {
    return one->size == other->size && !memcmp(one->at, other->at, one->size);
}

/* Take the figures from ``mos_more``, ``loss_min=0;...``, that have no field of their own; return 0 for an odd one. */
static int read_more(const Maker *self, const Part *values, Call *call) {
    const char *at = values[MORE].at, *end = at + values[MORE].size;
    if (values[MORE].is_escaped) return 0;
    while (at < end) {
        const char *stop = memchr(at, ';', end - at);
        if (!stop) stop = end;
        const char *equals = memchr(at, '=', stop - at);
        Part name = {at, (equals ? equals : stop) - at, 0};
        Part value = {equals ? equals + 1 : stop, equals ? stop - equals - 1 : 0, 0};
        for (int place = WORST; place < WORST_AT; place++) {
            int field = HEARD + place;
            /* Of both sides together, and of worst and best: loss, jitter and round trip. */
            if ((place - WORST) % 4 == MOS || !is_named(&self->fields.known[field], &name) || values[field].at) continue;
            call->figures[place] = figure_of(&value, &self->fields.known[field]);
            if (call->figures[place] < NONE) return 0;
        }
        at = stop + 1;
    }
    return 1;
}

static int is_text(const Part *part, const char *text, size_t size) {
    return part->size == size && !memcmp(part->at, text, size);
}

static int leg_of(const Maker *self, const Part *value) {
    for (int i = 0; i < LEGS; i++)
        if (value->size == strlen(legs[i]) && !memcmp(value->at, legs[i], value->size)) return i + 1;
    return self->leg;
}

/* Read times, counters and figures; return 0 where one is not as usual. */
static int read_call(const Maker *self, const Part *values, Call *call) {
    const Field *known = self->fields.known;
    call->leg = leg_of(self, &values[LEG]);
    if (!values[CALLER].at || !values[CALLEE].at) return 0;
    Number numbers[CSEQ + 1], counters[4];
    for (int i = 0; i <= CSEQ; i++)
        if ((numbers[i] = figure_of(&values[i], &known[i])) < (i == FINAL || i == CSEQ ? NONE : 0)) return 0;
    call->sip_code = numbers[SIP_CODE], call->cseq = numbers[CSEQ] == NONE ? 0 : numbers[CSEQ];
    if (!values[CALL_ID].size || !values[FROM_TAG].size || call->sip_code < 200) return 0;
    Number start_ms = numbers[START], limit_ms = start_ms;
    if (call->sip_code < 300)
        call->answer_ms = start_ms, call->end_ms = numbers[END];
    else {
        if (numbers[END] != start_ms) return 0;
        call->answer_ms = 0, call->end_ms = limit_ms = numbers[FINAL] > start_ms ? numbers[FINAL] : start_ms;
    }
    Number setup_ms = numbers[SETUP];
    if (call->end_ms < start_ms || setup_ms < limit_ms - self->ringing_ms_max || setup_ms > limit_ms + 1000) return 0;
    call->setup_ms = setup_ms < limit_ms ? setup_ms : limit_ms;
    int missing = 0;
    for (int i = 0; i < 4; i++) {
        if ((counters[i] = figure_of(&values[PACKETS_A + i], &known[PACKETS_A + i])) < NONE) return 0;
        missing += counters[i] == NONE;
    }
    if (missing % 4) return 0;
    for (int side = 0; side < 2; side++) {
        call->packets[side] = missing ? 0 : counters[side];
        call->octets[side] = missing ? 0 : counters[2 + side] - RTP_HEADER_OCTETS * counters[side];
        if (call->octets[side] < 0) return 0;
    }
    for (int i = 0; i < OBSERVERS * FIGURES; i++)
        if ((call->figures[i] = figure_of(&values[HEARD + i], &known[HEARD + i])) < NONE) return 0;
    for (int i = RELAYED; i <= NEGOTIATED; i++)
        if ((call->relayed[i - RELAYED] = figure_of(&values[i], &known[i])) < NONE) return 0;
    /* In these calls, the figures of a side may not have been found. */
    int has_relayed = values[RELAYED + LAST_RTP].at || values[RELAYED + RELAYED_FIGURES + LAST_RTP].at;
    if (has_relayed && (missing || call->relayed[FORKED - RELAYED] > 0)) return 0;
    return !values[MORE].size || read_more(self, values, call);
}

/* Tell whether the stated duration of an answered call contradicts its times, which needs a warning. */
static int contradicts_duration(const Maker *self, const Part *duration, const Call *call) {
    if (!call->answer_ms || !duration->size) return 0;
    const char *point = memchr(duration->at, '.', duration->size);
    size_t size = point ? (size_t)(point - duration->at) : duration->size;
    Number seconds = size <= 10 ? digits_of(duration->at, size) : NONE;
    return seconds < 0 || llabs(1000 * seconds - (call->end_ms - call->answer_ms)) > self->tolerance_ms;
}

/* Return who ended the call. Texts with equal escapes are equal. */
static int released_by(const Maker *self, const Part *values, const Call *call) {
    const Part *bye_from = &values[BYE_FROM], *to_tag = &values[TO_TAG];
    if (bye_from->size) {
        if (is_same(bye_from, &values[FROM_TAG])) return BY_CALLER;
        if (is_text(bye_from, "proxy", 5)) return BY_NETWORK;
        return !to_tag->size || is_same(bye_from, to_tag) ? BY_CALLEE : UNKNOWN;
    }
    return call->answer_ms ? BY_NETWORK : self->by_code.at[call->sip_code];
}

/* -- the record: as builder and quality make it ------------------------------------------------------------------ */

/* Tell whether one side can have sent this. */
static int is_possible(const Maker *self, const Call *call, int side) {
    Number packets = call->packets[side], octets = call->octets[side];
    Number most = self->packets_per_ms_max * (call->end_ms - call->setup_ms + 1000);
    return packets <= most && octets <= self->octets_max &&
           octets <= self->packet_octets_max * (packets ? packets : most);
}

/* Return the row of the codec, 0 for none; NONE where there is something to tell. ``rows``: see usual_records. */
static Number codec_of(Call *call, const char *rows, size_t size) {
    /* Row, octets of a packet, its time in microseconds, and the most octets that it can have. */
    Number each[4], chosen[4] = {NONE}, most = 0;
    for (size_t at = 0; at + sizeof(each) <= size; at += sizeof(each)) {
        memcpy(each, rows + at, sizeof(each));
        int fits = 0;
        for (int side = 0; side < 2; side++) {
            Number packets = call->packets[side];
            fits |= packets && each[1] && (call->octets[side] + packets / 2) / packets == each[1];
        }
        if (!at || fits) memcpy(chosen, each, sizeof(each));
        if (fits) break;
    }
    if (chosen[0] == NONE) return NONE;
    call->frame_octets = chosen[1];
    for (int side = 0; side < 2; side++)
        if (call->packets[side] > most) most = call->packets[side];
    Number packet_us = chosen[2], ms = call->end_ms - call->setup_ms;
    Number possible = packet_us ? (ms * 1000 + packet_us - 1) / packet_us : 0;
    if (!packet_us) return chosen[0];
    /* ledger.models.media_limits.media_max */
    Number most_octets = 2 * (possible + 2) * chosen[3];
    if (call->octets[0] > most_octets || call->octets[1] > most_octets) return NONE;
    return most > possible + 2 + possible * 200 / 1000000 ? NONE : chosen[0];
}

/* Return MOS in thousandths by the formula of rtpengine 10: ledger.models.rtpengine10_mos. */
static Number mos_milli(const Number *reading) {
    Number effective_ms = reading[ROUND_TRIP] / 1000 + 2 * (reading[JITTER] / 1000) + 10;
    Number q = 372800 - (effective_ms < 160 ? 100 * effective_ms : 400 * (effective_ms - 120)) - reading[LOSS];
    if (q <= 0) return 1000;
    Number tenths = (64000000000000000 + 560000000000 * q + 7 * q * (q - 240000) * (400000 - q)) / 6400000000000000;
    return tenths < 10 ? 1000 : 100 * tenths;
}

static int is_whole(const Number *reading) {
    return reading[LOSS] != NONE && reading[JITTER] != NONE && reading[ROUND_TRIP] != NONE;
}

/* Tell whether there is all of what somebody heard but what rtpengine may lack, and nothing of it is too much. */
static int is_heard(const Number *heard, Number duration_ms) {
    Number most_us = duration_ms < 9000 ? 1000 * duration_ms + 1000000 : 10000000;
    if (heard[SAMPLES] == NONE || heard[WORST_AT] == NONE || heard[BEST_AT] == NONE) return 0;
    for (int place = MEAN; place <= BEST; place += 4) {
        const Number *reading = heard + place;
        if (reading[MOS] < 1000 || reading[ROUND_TRIP] == NONE) return 0;
        if (reading[ROUND_TRIP] > most_us || reading[JITTER] > most_us) return 0;
    }
    return 1;
}

/* Tell whether the chain's rules hold for what one side heard, by the formula of rtpengine 10. */
static int holds(const Number *heard, int observer, Number duration_ms) {
    const Number *mean = heard + MEAN, *worst = heard + WORST, *best = heard + BEST;
    Number samples_max = (duration_ms / 1000 + 1) * (observer == 3 ? 2 : 1);
    if (!is_whole(mean) || !is_whole(worst) || !is_whole(best) || heard[SAMPLES] > samples_max) return 0;
    if (worst[MOS] > mean[MOS] || mean[MOS] > best[MOS] || best[MOS] > 4400) return 0;
    /* ledger.rules.limits, a little stricter: ten seconds of delay cost 2.1. */
    Number delay = mean[ROUND_TRIP] > mean[JITTER] ? mean[ROUND_TRIP] : mean[JITTER];
    if (mean[MOS] > 1050 + 3400 * (1000000 - mean[LOSS]) / 1000000 || mean[MOS] > 4449 - 2100 * delay / 10000000) return 0;
    if (worst[MOS] > 1000 && mean[MOS] > mos_milli(mean) + 400) return 0;
    return llabs(worst[MOS] - mos_milli(worst)) <= 100 && llabs(best[MOS] - mos_milli(best)) <= 100;
}

static char *write_reading(char *at, const Number *reading, Number at_ms) {
    *at++ = (char)0x95;
    at = write_number(at, reading[MOS]);
    at = write_number(at, reading[ROUND_TRIP]);
    at = write_number(at, reading[JITTER]);
    at = write_number(at, reading[LOSS]);
    return write_number(at, at_ms);
}

/* Return whether a mean reading sorts before another: as rank_worst_first in ledgerd.intake.cdr.platforms.quality.side_quality. */
static int is_worse(const Number *mean, const Number *other) {
    int is_heavy_loss = mean[LOSS] > FALLING_LOSS_PPM_MAX;
    return is_heavy_loss != (other[LOSS] > FALLING_LOSS_PPM_MAX) ? is_heavy_loss : mean[MOS] < other[MOS];
}

/* Tell whether ledgerd.intake.cdr.platforms.quality.relayed_audio may rate what one side heard lower than the relay did:
 * its cumulative loss exceeds the mean of its reports, or the other side fell silent. That module has the exceptions. */
static int may_have_missed_audio(const Call *call, int side) {
    const Number *listener = call->relayed + side * RELAYED_FIGURES, *sender = call->relayed + !side * RELAYED_FIGURES;
    const Number *mean = call->figures + (1 + side) * FIGURES + MEAN;
    Number lost = listener[CUMULATIVE_LOSS], packets = call->packets[!side];
    Number reported_ppm = mean[MOS] == NONE || mean[LOSS] == NONE ? 0 : mean[LOSS];
    if (lost > 0 && 100 * lost / (lost + packets) * 10000 > reported_ppm) return 1;
    if (sender[LAST_RTP] == NONE || sender[ON_HOLD] || listener[ON_HOLD]) return 0;
    if (!packets) return call->packets[side] || listener[LAST_RTCP] != NONE;
    Number end_s = listener[LAST_RTP] > listener[LAST_RTCP] ? listener[LAST_RTP] : listener[LAST_RTCP];
    return sender[LAST_RTCP] != NONE && end_s - sender[LAST_RTP] >= DEAD_S && end_s - sender[LAST_RTCP] >= DEAD_S;
}

/* Write the quality, or null where nobody measured any; NULL where it is to be looked at more closely. */
static char *write_quality(const Maker *self, char *at, Call *call) {
    Number duration_ms = call->end_ms - call->setup_ms;
    const Number *lowest = NULL;
    if (call->answer_ms && (may_have_missed_audio(call, 0) || may_have_missed_audio(call, 1))) return NULL;
    for (int i = 0; i < OBSERVERS; i++) {
        const Number *heard = call->figures + i * FIGURES, *worst = heard + WORST;
        if (heard[MEAN + MOS] == NONE) continue;
        if (!is_heard(heard, duration_ms)) return NULL;
        if (is_whole(worst) && (!lowest || worst[MOS] < lowest[MOS])) lowest = worst;
    }
    const Number *heard = NULL;
    int observer = 0;
    for (int rank = 0; rank < OBSERVERS; rank++) {
        int each = self->order.at[OBSERVERS * (call->leg - 1) + rank];
        const Number *figures = call->figures + each * FIGURES;
        if (figures[MEAN + MOS] == NONE || (heard && !is_worse(figures + MEAN, heard + MEAN))) continue;
        heard = figures, observer = each;
    }
    if (!heard) return write_null(at);
    /* By which formula all of it is, the worst reading of all tells. */
    if (!lowest || mos_milli(lowest) != lowest[MOS] || !holds(heard, observers[observer], duration_ms)) return NULL;
    call->heard = heard;
    const Number begin[] = {4, 1, 2, observers[observer], heard[SAMPLES]};
    *at++ = (char)0x9e;
    for (int i = 0; i < 5; i++) at = write_number(at, begin[i]);
    at = write_null(write_null(at)); /* R and one-way delay */
    for (int i = 0; i < 4; i++) at = write_number(at, 0); /* packets as a receiver counts them */
    at = write_reading(at, heard + MEAN, 0);
    at = write_reading(at, heard + WORST, heard[WORST_AT] < duration_ms ? heard[WORST_AT] : duration_ms);
    return write_reading(at, heard + BEST, heard[BEST_AT] < duration_ms ? heard[BEST_AT] : duration_ms);
}

/* Tell whether anything about the record may be suspicious: as ledger.rules.record_flags does at first. */
static int may_have_flags(const Maker *self, const Call *call) {
    const Number *packets = call->packets, *octets = call->octets, *heard = call->heard, frame = call->frame_octets;
    if (call->end_ms - call->setup_ms > self->overlong_ms || call->end_ms % 1000 == 0) return 1;
    if (!call->answer_ms)
        return packets[0] || packets[1] || octets[0] || octets[1] || heard || call->sip_code < 300;
    if (call->sip_code >= 300 || !packets[0] || !packets[1]) return 1;
    if (frame && (octets[0] != packets[0] * frame || octets[1] != packets[1] * frame)) return 1;
    Number talked_ms = call->end_ms - call->answer_ms;
    return heard && (talked_ms < self->ratable_ms || heard[SAMPLES] < talked_ms / self->sample_ms);
}

static __int128 divide_half_up(__int128 numerator, Number denominator) {
    return (numerator + (denominator >> 1)) / denominator;
}

/* Write energy and CO2, or null without a profile; NULL where they are more than a record can hold. */
static char *write_energy(const Maker *self, char *at, const Call *call) {
    if (!self->has_energy) return write_null(at);
    const Energy *energy = &self->energy;
    __int128 talk_ms = call->answer_ms ? call->end_ms - call->answer_ms : 0, octets = call->octets[0] + call->octets[1];
    __int128 device_mj = divide_half_up(energy->device_mw * talk_ms, 1000);
    __int128 network_mj = divide_half_up(energy->per_octet * octets + energy->per_ms * talk_ms, energy->divisor);
    __int128 server_mj = divide_half_up(energy->server_mw * talk_ms, 1000);
    Number most = self->energy_mj_max;
    if (device_mj > most || network_mj > most || server_mj > most) return NULL;
    __int128 total_mj = device_mj + network_mj + (server_mj * energy->pue_milli + 500) / 1000;
    __int128 co2_ug = divide_half_up(total_mj * energy->intensity, 3600000);
    if (co2_ug > self->co2_ug_max) return NULL;
    at = write_part(at, energy->names);
    at = write_number(at, (Number)device_mj);
    at = write_number(at, (Number)network_mj);
    at = write_number(at, (Number)server_mj);
    at = write_part(at, energy->table);
    return write_number(at, (Number)co2_ug);
}

/* -- texts that Python knows the meaning of ---------------------------------------------------------------------- */

/* Return the text of a value, which is ASCII, in ``room`` or where it stands. */
static Part plain(const Part *part, char *room) {
    if (!part->is_escaped) return *part;
    char *to = room;
    for (size_t i = 0; i < part->size; i++) *to++ = part->at[i] == '\\' ? part->at[++i] : part->at[i];
    return (Part){room, to - room, 0};
}

static PyObject *text_of(const Part *part) { return PyUnicode_FromStringAndSize(part->at, part->size); }

static PyObject *ask(PyObject *function, const Part *text) {
    PyObject *argument = text_of(text), *answer = argument ? PyObject_CallOneArg(function, argument) : NULL;
    Py_XDECREF(argument);
    return answer;
}

/* Return where the number in a SIP or tel URI begins, with its plus, and its length; 0 for what is to be looked at. */
static size_t number_in(const Part *uri, const char **number) {
    const char *at = uri->at, *end = at + uri->size;
    static const char *const schemes[] = {"sip:", "sips:", "tel:"};
    for (int i = 0; i < 3; i++) {
        size_t size = strlen(schemes[i]);
        if (uri->size > size && !memcmp(at, schemes[i], size)) {
            at += size;
            break;
        }
    }
    *number = at;
    if (at >= end || *at++ != '+' || at >= end || *at == '0') return 0;
    while (at < end && *at >= '0' && *at <= '9') at++;
    size_t size = at - *number;
    if (size < 8 || size > 16) return 0;
    if (at < end && *at == '@')
        while (at < end && *at != ';' && *at != '?') at++;
    static const char parameter[] = ";user=phone";
    size_t rest = end - at;
    return !rest || (rest == sizeof(parameter) - 1 && !memcmp(at, parameter, rest)) ? size : 0;
}

/* Return the user of a SIP or tel URI, without the scheme. */
static Part user_of(const Part *uri) {
    const char *at = uri->at, *end = at + uri->size, *colon = memchr(at, ':', uri->size < 5 ? uri->size : 5);
    if (colon) at = colon + 1;
    const char *stop = at;
    while (stop < end && *stop != '@' && *stop != ';') stop++;
    return (Part){at, stop - at, 0};
}

/* Tell whether a Request-URI may have another number than To: ledgerd.intake.cdr.numbers.find_callee decides. */
static int is_sent_elsewhere(const Part *to, const Part *request_uri) {
    Part asked = user_of(to), sent = user_of(request_uri);
    if (is_same(&asked, &sent)) return 0;
    int digits = 0;
    for (size_t i = 0; i < sent.size; i++) digits += sent.at[i] >= '0' && sent.at[i] <= '9';
    return digits >= 7;
}

/* Return a caller or callee in the one spelling that the vault has. */
static PyObject *party_in(const Maker *self, const Part *uri) {
    const char *number;
    size_t size = number_in(uri, &number);
    if (size) return PyBytes_FromStringAndSize(number, size);
    PyObject *party = ask(self->party_of, uri), *encoded = party ? PyUnicode_AsUTF8String(party) : NULL;
    Py_XDECREF(party);
    return encoded;
}

/* Return the callee, by To and the Request-URI, in the one spelling that the vault has. */
static PyObject *callee_in(const Maker *self, const Part *to, const Part *request_uri) {
    if (!is_sent_elsewhere(to, request_uri)) return party_in(self, to);
    PyObject *party = PyObject_CallFunction(self->callee_of, "s#s#", to->at, (Py_ssize_t)to->size, request_uri->at,
                                            (Py_ssize_t)request_uri->size);
    PyObject *encoded = party ? PyUnicode_AsUTF8String(party) : NULL;
    Py_XDECREF(party);
    return encoded;
}

/* Tell whether a call went to an emergency service; -1 with an exception. */
static int is_emergency_call(const Maker *self, const Part *callee, const Part *request_uri) {
    size_t short_end = strlen("sips:") + 6 + 1; /* by here the host begins where a short number was called */
    int is_sip = callee->size > 4 && !memcmp(callee->at, "sip:", 4);
    int is_asked_sip = !request_uri->size || (request_uri->size > 4 && !memcmp(request_uri->at, "sip:", 4));
    size_t begin = callee->size < short_end ? callee->size : short_end;
    if (is_sip && is_asked_sip && (!self->has_region || !memchr(callee->at, '@', begin))) return 0;
    PyObject *texts[2] = {text_of(callee), text_of(request_uri)}, *answer = NULL;
    if (texts[0] && texts[1]) answer = PyObject_CallFunctionObjArgs(self->is_emergency_call, texts[0], texts[1], NULL);
    int is_so = answer ? PyObject_IsTrue(answer) : -1;
    Py_XDECREF(texts[0]);
    Py_XDECREF(texts[1]);
    Py_XDECREF(answer);
    return is_so;
}

/* -- one document ------------------------------------------------------------------------------------------------ */

static int is_ascii(const char *text, size_t size) {
    unsigned char all = 0;
    for (size_t i = 0; i < size; i++) all |= (unsigned char)text[i];
    return all < 0x80;
}

/* Tell whether all is ASCII, and no value stands for one that is not there or was no text. What a failure is called in
 * words, nobody reads here. */
static int is_plain(const Maker *self, const char *document, size_t size, const Part *values) {
    if (!is_ascii(document, size)) return 0;
    for (int i = 0; i < self->fields.count; i++) {
        const Part *value = &values[i];
        if (is_text(value, "<null>", 6) || is_text(value, "(null)", 6)) return 0;
        if (i != SIP_REASON && is_text(value, "NON-UTF8", 8)) return 0;
    }
    return 1;
}

/* Write what stands behind the commitments; NULL, mostly without an exception, where something is unusual. */
static char *write_tail(const Maker *self, char *at, const Part *values, const Part *texts, Call *call) {
    const Part *named = texts[CODEC_A].size ? &texts[CODEC_A] : &texts[CODEC_B];
    const char *slash = memchr(named->at, '/', named->size);
    Part name = {named->at, slash ? (size_t)(slash - named->at) : named->size, 0};
    Number codec = 0;
    if (name.size) {
        PyObject *rows = ask(self->codecs_of, &name);
        if (!rows || !PyBytes_Check(rows)) return Py_XDECREF(rows), NULL;
        codec = codec_of(call, PyBytes_AS_STRING(rows), PyBytes_GET_SIZE(rows));
        Py_DECREF(rows);
        if (codec == NONE) return NULL;
    }
    PyObject *cause = ask(self->cause_of, &texts[REASON]);
    Number q850_cause = cause ? PyLong_AsLongLong(cause) : NONE;
    Py_XDECREF(cause);
    if (q850_cause < 0) return NULL;
    int sent = call->leg == TERMINATING, received = !sent;
    const Number fields[] = {
        call->setup_ms, call->answer_ms, call->end_ms, call->sip_code, q850_cause, released_by(self, values, call), codec,
        call->packets[sent], call->packets[received], call->octets[sent], call->octets[received],
    };
    for (size_t i = 0; i < sizeof(fields) / sizeof(*fields); i++) at = write_number(at, fields[i]);
    at = write_quality(self, at, call);
    return at ? write_energy(self, write_null(at), call) : NULL; /* without levels */
}

/* Return the private fields in their order: caller, callee, Call-ID, tags, address, and the document sorted.
 * parties: a tuple of caller and callee; those that are not empty are taken instead of the document's. */
static PyObject *private_values(const Maker *self, const Part *values, const Part *texts, size_t size, PyObject *parties) {
    PyObject *found = PyList_New(PRIVATE_FIELDS), *raw = PyBytes_FromStringAndSize(NULL, size + 2);
    if (!found || !raw) goto failed;
    char *begin = PyBytes_AS_STRING(raw);
    if (_PyBytes_Resize(&raw, write_sorted(&self->fields, values, begin) - begin) < 0) goto failed;
    PyList_SET_ITEM(found, PRIVATE_FIELDS - 1, raw);
    static const int order[] = {CALLER, CALLEE, CALL_ID, FROM_TAG, TO_TAG, SOURCE_ADDRESS};
    for (int i = 0; i < PRIVATE_FIELDS - 1; i++) {
        const Part *text = &texts[order[i]];
        PyObject *given = parties && i < 2 ? PyTuple_GET_ITEM(parties, i) : NULL;
        if (given && !PyUnicode_GET_LENGTH(given)) given = NULL;
        PyObject *one = given                ? PyUnicode_AsUTF8String(given)
                        : order[i] == CALLER ? party_in(self, text)
                        : order[i] == CALLEE ? callee_in(self, text, &texts[REQUEST_URI])
                                             : PyBytes_FromStringAndSize(text->at, text->size);
        if (!one) return Py_DECREF(found), NULL;
        PyList_SET_ITEM(found, i, one);
    }
    return found;
failed:
    Py_XDECREF(found);
    Py_XDECREF(raw);
    return NULL;
}

/* Return what a document becomes; NULL, with or without an exception, where it is to be read another way. */
static PyObject *make_one(Maker *self, const char *document, size_t size, PyObject *parties, char *room) {
    Part values[FIELDS_MAX], texts[MORE];
    memset(values, 0, sizeof(Part) * self->fields.count);
    Call call = {0};
    if (size > DOCUMENT_BYTES_MAX || !scan_object(&self->fields, document, document + size, values)) return NULL;
    if (!is_plain(self, document, size, values)) return NULL;
    if (!read_call(self, values, &call) || !is_possible(self, &call, 0) || !is_possible(self, &call, 1)) return NULL;
    for (int i = CALL_ID; i < MORE; i++) {
        texts[i] = values[i].at ? plain(&values[i], room) : (Part){"", 0, 0};
        if (values[i].is_escaped) room += texts[i].size;
    }
    int is_without_bye = call.answer_ms && values[BYE_FROM].at && !values[BYE_FROM].size;
    if (is_without_bye || contradicts_duration(self, &values[DURATION], &call)) return NULL;
    if (is_emergency_call(self, &texts[CALLEE], &texts[REQUEST_URI])) return NULL;
    char tail[TAIL_BYTES_MAX], *end = write_tail(self, tail, values, texts, &call);
    if (!end) return NULL;
    *room = (char)0x93;
    char *identity = write_text(room + 1, texts[CALL_ID].at, texts[CALL_ID].size);
    identity = write_number(write_text(identity, texts[FROM_TAG].at, texts[FROM_TAG].size), call.cseq);
    PyObject *own = private_values(self, values, texts, size, parties);
    if (!own) return NULL;
    return Py_BuildValue("Ny#LiNy#", own, room, (Py_ssize_t)(identity - room), call.setup_ms, call.leg,
                         PyBool_FromLong(may_have_flags(self, &call)), tail, (Py_ssize_t)(end - tail));
}

/* -- the type ---------------------------------------------------------------------------------------------------- */

static int are_pairs_of_texts(PyObject *list) {
    for (Py_ssize_t i = 0; i < PyList_GET_SIZE(list); i++) {
        PyObject *pair = PyList_GET_ITEM(list, i);
        if (!PyTuple_Check(pair) || PyTuple_GET_SIZE(pair) != 2) return 0;
        if (!PyUnicode_Check(PyTuple_GET_ITEM(pair, 0)) || !PyUnicode_Check(PyTuple_GET_ITEM(pair, 1))) return 0;
    }
    return 1;
}

static PyObject *make_each(Maker *self, PyObject *arguments) {
    PyObject *documents, *parties = NULL;
    if (!PyArg_ParseTuple(arguments, "O|O!", &documents, &PyList_Type, &parties)) return NULL;
    if (parties && !are_pairs_of_texts(parties)) return PyErr_Format(PyExc_TypeError, "parties must be pairs of strings");
    if (!PyList_Check(documents)) return PyErr_Format(PyExc_TypeError, "a list of documents is needed");
    Py_ssize_t count = PyList_GET_SIZE(documents), most = 0;
    for (Py_ssize_t i = 0; i < count; i++) {
        PyObject *document = PyList_GET_ITEM(documents, i);
        if (!PyBytes_Check(document)) return PyErr_Format(PyExc_TypeError, "a document is bytes");
        if (PyBytes_GET_SIZE(document) > most) most = PyBytes_GET_SIZE(document);
    }
    PyObject *found = PyList_New(count);
    char *room = PyMem_Malloc(2 * most + 32); /* texts without escapes, and behind them what the call is known by */
    if (!room) PyErr_NoMemory();
    for (Py_ssize_t i = 0; found && room && i < count; i++) {
        PyObject *document = PyList_GET_ITEM(documents, i);
        PyObject *pair = parties && i < PyList_GET_SIZE(parties) ? PyList_GET_ITEM(parties, i) : NULL;
        PyObject *made = make_one(self, PyBytes_AS_STRING(document), PyBytes_GET_SIZE(document), pair, room);
        if (!made) {
            /* Text that cannot be encoded; running out of memory is no reason to go on. */
            if (PyErr_Occurred() && !PyErr_ExceptionMatches(PyExc_ValueError)) {
                Py_CLEAR(found);
                break;
            }
            PyErr_Clear();
            made = Py_NewRef(Py_None);
        }
        PyList_SET_ITEM(found, i, made);
    }
    if (!room) Py_CLEAR(found);
    PyMem_Free(room);
    return found;
}

static int begin_maker(Maker *self, PyObject *arguments, PyObject *keywords) {
    PyObject *fields, *energy;
    Py_ssize_t sizes[4] = {0};
    Energy *own = &self->energy;
    if (!PyArg_ParseTuple(arguments, "O!(OOOOO)y#y#ip(LLLLLLL)(LLL)O!", &PyTuple_Type, &fields, &self->party_of,
                          &self->callee_of, &self->cause_of,
                          &self->codecs_of, &self->is_emergency_call, &self->by_code.at, &sizes[0], &self->order.at, &sizes[1],
                          &self->leg, &self->has_region, &self->packets_per_ms_max, &self->packet_octets_max,
                          &self->octets_max, &self->ringing_ms_max, &self->energy_mj_max, &self->co2_ug_max, &self->tolerance_ms,
                          &self->overlong_ms, &self->ratable_ms, &self->sample_ms, &PyTuple_Type, &energy))
        return -1;
    Py_XSETREF(self->kept, Py_NewRef(arguments));
    self->has_energy = PyTuple_GET_SIZE(energy) > 0;
    if (self->has_energy &&
        !PyArg_ParseTuple(energy, "LLLLLLLy#y#", &own->device_mw, &own->server_mw, &own->per_octet, &own->per_ms,
                          &own->divisor, &own->pue_milli, &own->intensity, &own->names.at, &sizes[2], &own->table.at,
                          &sizes[3]))
        return -1;
    own->names.size = sizes[2], own->table.size = sizes[3];
    if (sizes[0] != SIP_CODES || sizes[1] != LEGS * OBSERVERS || sizes[2] + sizes[3] > TAIL_BYTES_MAX / 4 ||
        self->sample_ms < 1 || self->leg < 1 || self->leg > LEGS || PyTuple_GET_SIZE(fields) <= NEGOTIATED) {
        PyErr_SetString(PyExc_ValueError, "not what usual_records gives");
        return -1;
    }
    return begin_fields(&self->fields, fields);
}

static void free_maker(Maker *self) {
    PyTypeObject *type = Py_TYPE(self);
    Py_XDECREF(self->fields.named);
    Py_XDECREF(self->kept);
    type->tp_free(self);
    Py_DECREF(type);
}

static PyMethodDef maker_methods[] = {{"make", (PyCFunction)make_each, METH_VARARGS, NULL}, {NULL, NULL, 0, NULL}};

static PyType_Slot maker_slots[] = {
    {Py_tp_new, PyType_GenericNew},
    {Py_tp_init, begin_maker},
    {Py_tp_dealloc, free_maker},
    {Py_tp_methods, maker_methods},
    {0, NULL},
};

static PyType_Spec maker_spec = {"ledgerd.intake.cdr._usual_records.CallDrafter", sizeof(Maker), 0, Py_TPFLAGS_DEFAULT,
                                 maker_slots};

/* -- checking a document before it is stored --------------------------------------------------------------------- */

typedef struct {
    PyObject_HEAD
    Fields fields;
} Checker;

static int is_set(const Part *value) {
    return value->size && !is_text(value, "<null>", 6) && !is_text(value, "(null)", 6);
}

/* Tell whether a document is valid and ordinary: KamailioAdapter.check accepts it without reading all of it. */
static int is_ordinary(Checker *self, const char *document, size_t size) {
    Part values[FIELDS_MAX];
    memset(values, 0, sizeof(Part) * self->fields.count);
    if (!size || size > DOCUMENT_BYTES_MAX || document[0] != '{' || document[size - 1] != '}') return 0;
    if (!is_ascii(document, size) || !scan_object(&self->fields, document, document + size, values)) return 0;
    if (!is_set(&values[CALL_ID]) || !is_set(&values[FROM_TAG]) || !values[CALLER].size || !values[CALLEE].size) return 0;
    const Part *start = &values[START], *end = &values[END], *code = &values[SIP_CODE];
    if (moment_of(start->at, start->size) < 0 || moment_of(end->at, end->size) < 0) return 0;
    int order = memcmp(start->at, end->at, start->size < end->size ? start->size : end->size);
    if (order > 0 || (!order && start->size > end->size)) return 0;
    return !code->size || (code->size == 3 && code->at[0] >= '1' && code->at[0] <= '6' && digits_of(code->at, 3) > 0);
}

static PyObject *check_one(Checker *self, PyObject *document) {
    char *text;
    Py_ssize_t size;
    if (PyBytes_AsStringAndSize(document, &text, &size) < 0) return NULL;
    return PyBool_FromLong(is_ordinary(self, text, size));
}

/* Return the documents of an array if all are ordinary, else None. One with a brace in a text is not found here. */
static PyObject *split_array(Checker *self, PyObject *body) {
    char *text;
    Py_ssize_t size;
    if (PyBytes_AsStringAndSize(body, &text, &size) < 0) return NULL;
    const char *end = text + size, *at = skip_space(text, end);
    if (at == end || *at != '[') Py_RETURN_NONE;
    PyObject *documents = PyList_New(0);
    if (!documents) return NULL;
    do {
        const char *begin = skip_space(at + 1, end), *brace = memchr(begin, '}', end - begin);
        if (!brace || !is_ordinary(self, begin, brace + 1 - begin)) goto unusual;
        PyObject *document = PyBytes_FromStringAndSize(begin, brace + 1 - begin);
        int status = document ? PyList_Append(documents, document) : -1;
        Py_XDECREF(document);
        if (status < 0) return Py_DECREF(documents), NULL;
        at = skip_space(brace + 1, end);
    } while (at < end && *at == ',');
    if (at < end && *at == ']' && skip_space(at + 1, end) == end) return documents;
unusual:
    Py_DECREF(documents);
    Py_RETURN_NONE;
}

static int begin_checker(Checker *self, PyObject *arguments, PyObject *keywords) {
    PyObject *fields;
    if (!PyArg_ParseTuple(arguments, "O!", &PyTuple_Type, &fields)) return -1;
    if (PyTuple_GET_SIZE(fields) > LEG) return begin_fields(&self->fields, fields);
    PyErr_SetString(PyExc_ValueError, "not the fields of a CDR");
    return -1;
}

static void free_checker(Checker *self) {
    PyTypeObject *type = Py_TYPE(self);
    Py_XDECREF(self->fields.named);
    type->tp_free(self);
    Py_DECREF(type);
}

static PyMethodDef checker_methods[] = {
    {"is_ordinary", (PyCFunction)check_one, METH_O, NULL},
    {"split_array", (PyCFunction)split_array, METH_O, NULL},
    {NULL, NULL, 0, NULL},
};

static PyType_Slot checker_slots[] = {
    {Py_tp_new, PyType_GenericNew},
    {Py_tp_init, begin_checker},
    {Py_tp_dealloc, free_checker},
    {Py_tp_methods, checker_methods},
    {0, NULL},
};

static PyType_Spec checker_spec = {"ledgerd.intake.cdr._usual_records.PostChecker", sizeof(Checker), 0, Py_TPFLAGS_DEFAULT,
                                   checker_slots};

/* -- the module -------------------------------------------------------------------------------------------------- */

static int add_type(PyObject *module, const char *name, PyType_Spec *spec) {
    PyObject *type = PyType_FromSpec(spec);
    int status = type ? PyModule_AddObjectRef(module, name, type) : -1;
    Py_XDECREF(type);
    return status;
}

static int fill_module(PyObject *module) {
    return add_type(module, "CallDrafter", &maker_spec) < 0 ? -1 : add_type(module, "PostChecker", &checker_spec);
}

static PyModuleDef_Slot slots[] = {{Py_mod_exec, fill_module}, {0, NULL}};

static struct PyModuleDef definition = {PyModuleDef_HEAD_INIT, "_usual_records", NULL, 0, NULL, slots, NULL, NULL, NULL};

PyMODINIT_FUNC PyInit__usual_records(void) { return PyModuleDef_Init(&definition); }
