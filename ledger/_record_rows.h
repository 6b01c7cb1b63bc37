/* Rows of a table of records as CSV: ledgerd.node.api.records.columns has the columns, and makes the same rows in Python. */

#ifndef RECORD_ROWS_H
#define RECORD_ROWS_H

#include <Python.h>

#include "_record_tally.h"
#include "_transaction_parts.h"

#define RECORDS_KIND 1 /* ledger.transaction.Kind.RECORDS */
#define ROW_BYTES_MAX 1024
#define STREAM_COLUMNS 13
#define NAME_LISTS 8

/* The integers of a call in the order of the columns. After those with names stands which of the lists has them. */
static const signed char columns[][2] = {
    {SERVICE, 0}, {LEG, 1}, {SETUP_MS, -1}, {ANSWER_MS, -1}, {END_MS, -1}, {SIP_CODE, -1}, {Q850_CAUSE, -1},
    {RELEASED_BY, 2}, {CODEC, -1}, {PACKETS_SENT, -1}, {PACKETS_RECEIVED, -1}, {OCTETS_SENT, -1},
    {OCTETS_RECEIVED, -1}, {METHOD, 3}, {KIND, 4}, {BAND, 5}, {MEAN_MOS_MILLI, -1}, {R_MILLI, -1},
    {MEAN_LOSS_PPM, -1}, {MEAN_JITTER_US, -1}, {MEAN_RTT_US, -1}, {ENERGY_METHOD, 6}, {BOUNDARY, 7}, {DEVICE_MJ, -1},
    {NETWORK_MJ, -1}, {SERVER_MJ, -1}, {INTENSITY, -1}, {CO2_UG, -1}};
#define COLUMNS (sizeof columns / sizeof *columns)

static char *put(char *to, const void *text, size_t size) { return (char *)memcpy(to, text, size) + size; }

static char *put_integer(char *to, uint64_t value) {
    char digits[20], *at = digits + sizeof digits;
    do *--at = (char)('0' + value % 10);
    while (value /= 10);
    return put(to, at, (size_t)(digits + sizeof digits - at));
}

static char *put_hex(char *to, const unsigned char *bytes, int size) {
    for (int i = 0; i < size; i++) {
        *to++ = "0123456789abcdef"[bytes[i] >> 4];
        *to++ = "0123456789abcdef"[bytes[i] & 15];
    }
    return to;
}

/* Write the columns from the service on; return NULL with an exception if a value has no name. */
static char *put_record(char *to, Record *record, PyObject *const *names) {
    int64_t *of = record->of;
    for (int i = METHOD; !record->has_quality && i <= MEAN_AT_MS; i++) of[i] = ABSENT;
    for (int i = ENERGY_METHOD; !record->has_energy && i <= CO2_UG; i++) of[i] = ABSENT;
    if (record->has_energy) of[SERVER_MJ] = (int64_t)divide_half_up((Wide)of[SERVER_MJ] * of[PUE_MILLI], 1000);
    for (size_t i = 0; i < COLUMNS; i++) {
        int64_t value = of[columns[i][0]];
        *to++ = ',';
        if (value != ABSENT && columns[i][1] < 0) {
            to = put_integer(to, (uint64_t)value);
        } else if (value != ABSENT) {
            PyObject *list = names[columns[i][1]];
            PyObject *name = PyTuple_Check(list) ? PyTuple_GetItem(list, value) : NULL;
            if (!name || !PyBytes_Check(name) || PyBytes_GET_SIZE(name) > NAME_BYTES_MAX) {
                if (!PyErr_Occurred()) PyErr_SetString(PyExc_ValueError, "a name is short bytes");
                return NULL;
            }
            to = put(to, PyBytes_AS_STRING(name), PyBytes_GET_SIZE(name));
        }
        if (columns[i][0] != SERVER_MJ) continue;
        *to++ = ',';
        if (record->has_energy) to = put(to, record->zone, record->zone_size);
    }
    *to++ = ',';
    if (record->link) to = put_hex(to, record->link, LINK);
    memset(to, ',', STREAM_COLUMNS);
    to[STREAM_COLUMNS] = '\n';
    return to + STREAM_COLUMNS + 1;
}

/* Write the rows of a transaction, with room for ROW_BYTES_MAX each; return where they end, and NULL where it has other
 * records than usual ones, or with an exception. */
static char *put_rows(char *to, const Plan *plan, PyObject *const *names, Reader *in, const Parts *parts,
                      const unsigned char *id, PyObject *voids, uint64_t position) {
    for (int i = 0; i < parts->count; i++) {
        size_t size;
        Record record;
        const unsigned char *item = take_item(in, &size);
        if (!item || !read_record(plan, item, size, &record)) return NULL;
        int is_void = i >> 3 < PyBytes_GET_SIZE(voids) && PyBytes_AS_STRING(voids)[i >> 3] >> (i & 7) & 1;
        to = put_integer(to, position + (uint64_t)i);
        *to++ = ',';
        to = put_hex(to, id, HASH);
        *to++ = ',';
        to = put_integer(to, (uint64_t)i);
        to = is_void ? put(to, ",false,", 7) : put(to, ",true,", 6);
        to = put(to, parts->member + 1, parts->member_size - 1);
        if (!(to = put_record(to, &record, names))) return NULL;
    }
    return in->at == in->end ? to : NULL;
}

/* Find the parts of a transaction of records whose rows can be made here. */
static int has_rows(PyObject *raw, PyObject *id, PyObject *voids, Reader *in, Parts *parts) {
    if (!PyBytes_Check(raw) || !PyBytes_Check(id) || PyBytes_GET_SIZE(id) != HASH || !PyBytes_Check(voids)) return 0;
    const unsigned char *data = (unsigned char *)PyBytes_AS_STRING(raw);
    *in = (Reader){data, data + PyBytes_GET_SIZE(raw), 0};
    return find_parts(in, parts) && parts->member[-1] == RECORDS_KIND && (*parts->member & 0xe0) == 0xa0 &&
           parts->count <= ITEMS_MAX;
}

#endif
