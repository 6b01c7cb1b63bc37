/* How JSON objects whose values are all text are read: ledgerd.intake.cdr.platforms.kamailio.cdr_fields says what each kind of field is.
 *
 * Included by the modules that make something of such objects; documents stay as they are, and must stay there. */

#define PY_SSIZE_T_CLEAN
#include <Python.h>
#include <limits.h>
#include <stddef.h>
#include <string.h>

#define FIELDS_MAX 144
#define DIGITS_MAX 18 /* of a number that 64 bits hold for sure */

enum { IGNORED, TEXT, NUMBER, FIGURE, DECIMAL, TIME, MOMENT };

typedef struct {
    const char *name;
    size_t size;
    int kind;
    long long scale, most; /* of numbers */
} Field;

/* Where in a document something stands. */
typedef struct {
    const char *at;
    size_t size;
    int is_escaped;
} Part;

/* The fields that a document may have. */
typedef struct {
    PyObject *named; /* what the names below belong to */
    int count;
    Field known[FIELDS_MAX];
    int sorted[FIELDS_MAX];   /* the fields in the order of their names */
    int expected[FIELDS_MAX]; /* as they came in the document before: the next one mostly has them so, too */
} Fields;

/* -- scanning ---------------------------------------------------------------------------------------------------- */

static const char *skip_space(const char *at, const char *end) {
    while (at < end && (*at == ' ' || *at == '\n' || *at == '\r' || *at == '\t')) at++;
    return at;
}

/* Return what is behind the text that begins at ``at``, with its quotes; NULL for one that is not as it is written. */
static const char *scan_text(const char *at, const char *end, Part *part) {
    if (at >= end || *at != '"') return NULL;
    const char *begin = ++at;
    part->is_escaped = 0;
    for (; at < end && *at != '"'; at++) {
        if ((unsigned char)*at < 0x20) return NULL;
        if (*at != '\\') continue;
        part->is_escaped = 1;
        if (++at >= end || (*at != '"' && *at != '\\')) return NULL;
    }
    if (at >= end) return NULL;
    part->at = begin;
    part->size = at - begin;
    return at + 1;
}

static int is_named(const Field *field, const Part *name) {
    return field->size == name->size && !memcmp(field->name, name->at, name->size);
}

/* Return which field ``name`` is, the ``place``-th of its document; -1 for none. */
static int find_field(Fields *self, const Part *name, int place) {
    if (place < self->count && is_named(&self->known[self->expected[place]], name)) return self->expected[place];
    for (int i = 0; i < self->count; i++)
        if (is_named(&self->known[i], name)) {
            if (place < self->count) self->expected[place] = i;
            return i;
        }
    return -1;
}

/* Return what is behind the ``place``-th name of a document, and which field it is; NULL for a name that is no text. */
static const char *scan_name(Fields *self, const char *at, const char *end, int place, int *field) {
    if (place < self->count) {
        const Field *expected = &self->known[*field = self->expected[place]];
        size_t size = expected->size;
        if ((size_t)(end - at) > size + 1 && *at == '"' && at[size + 1] == '"' && !memcmp(at + 1, expected->name, size))
            return at + size + 2;
    }
    Part name;
    at = scan_text(at, end, &name);
    if (!at || name.is_escaped) return NULL;
    *field = find_field(self, &name, place);
    return at;
}

/* Find the value of each field; return what is behind the object, NULL where it is no flat one of known fields, each once.
 */
static const char *scan_members(Fields *self, const char *at, const char *end, Part *values) {
    int place = 0;
    at = skip_space(at, end);
    if (at >= end || *at != '{') return NULL;
    do {
        int field;
        at = scan_name(self, skip_space(at + 1, end), end, place++, &field);
        if (!at) return NULL;
        at = skip_space(at, end);
        if (field < 0 || values[field].at || at >= end || *at != ':') return NULL;
        at = scan_text(skip_space(at + 1, end), end, &values[field]);
        if (!at) return NULL;
        at = skip_space(at, end);
    } while (at < end && *at == ',');
    return at < end && *at == '}' ? at + 1 : NULL;
}

/* -- numbers ----------------------------------------------------------------------------------------------------- */

/* Return the number that some digits are, -1 for anything else. */
static long long digits_of(const char *at, size_t size) {
    long long number = 0;
    if (!size || size > DIGITS_MAX) return -1;
    for (size_t i = 0; i < size; i++) {
        if (at[i] < '0' || at[i] > '9') return -1;
        number = number * 10 + (at[i] - '0');
    }
    return number;
}

/* Return the milliseconds of ten digits of seconds, a point and up to nine digits more; -1 for anything else. */
static long long moment_of(const char *at, size_t size) {
    if (size < 10 || (at[0] != '1' && at[0] != '2')) return -1;
    long long seconds = digits_of(at, 10), ms = 0;
    if (seconds < 0 || size == 10) return seconds < 0 ? -1 : seconds * 1000;
    if (at[10] != '.' || size > 20 || digits_of(at + 11, size - 11) < 0) return -1;
    for (size_t i = 11; i < 14; i++) ms = ms * 10 + (i < size ? at[i] - '0' : 0);
    return seconds * 1000 + ms;
}

/* Return the thousandths of digits with up to three more behind a point; -1 for anything else. */
static long long thousandths_of(const char *at, size_t size) {
    const char *point = memchr(at, '.', size);
    size_t whole = point ? (size_t)(point - at) : size, more = point ? size - whole - 1 : 0;
    long long number = digits_of(at, whole), part = point ? digits_of(point + 1, more) : 0;
    if (number < 0 || part < 0 || whole > DIGITS_MAX - 3 || more > 3) return -1;
    for (; more < 3; more++) part *= 10;
    return number * 1000 + part;
}

/* Return the milliseconds of minutes, a colon and two digits of seconds; -1 for anything else. */
static long long span_of(const char *at, size_t size) {
    if (size < 4 || at[size - 3] != ':' || at[size - 2] > '5') return -1;
    long long minutes = size <= 8 ? digits_of(at, size - 3) : -1, seconds = digits_of(at + size - 2, 2);
    return minutes < 0 || seconds < 0 ? -1 : (minutes * 60 + seconds) * 1000;
}

static long long number_of(const Part *part, const Field *field) {
    const char *at = part->at;
    switch (field->kind) {
        case DECIMAL:
            return thousandths_of(at, part->size);
        case TIME:
            return moment_of(at, part->size);
        case MOMENT:
            return span_of(at, part->size);
        default:
            return digits_of(at, part->size);
    }
}

/* -- what the fields are ----------------------------------------------------------------------------------------- */

static int by_name(const Field *left, const Field *right) {
    size_t shorter = left->size < right->size ? left->size : right->size;
    int order = memcmp(left->name, right->name, shorter);
    return order ? order : (left->size > right->size) - (left->size < right->size);
}

/* Take in a tuple of ``kamailio_fields.Field``; return -1 with an exception for what is none. */
static int begin_fields(Fields *self, PyObject *fields) {
    if (PyTuple_GET_SIZE(fields) > FIELDS_MAX) {
        PyErr_Format(PyExc_ValueError, "at most %d fields", FIELDS_MAX);
        return -1;
    }
    Py_XSETREF(self->named, Py_NewRef(fields));
    self->count = 0;
    for (int i = 0; i < PyTuple_GET_SIZE(fields); i++) {
        Field *field = &self->known[i];
        Py_ssize_t size;
        PyObject *name;
        if (!PyArg_ParseTuple(PyTuple_GET_ITEM(fields, i), "UiLL", &name, &field->kind, &field->scale, &field->most))
            return -1;
        if (!(field->name = PyUnicode_AsUTF8AndSize(name, &size))) return -1;
        field->size = size;
        if (field->scale > 1 && field->most > LLONG_MAX / field->scale) field->most = LLONG_MAX / field->scale;
        self->expected[i] = i;
        int place = i;
        while (place && by_name(&self->known[self->sorted[place - 1]], field) > 0) {
            self->sorted[place] = self->sorted[place - 1];
            place--;
        }
        self->sorted[place] = i;
    }
    self->count = (int)PyTuple_GET_SIZE(fields);
    return 0;
}
