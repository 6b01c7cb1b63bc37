/* Encrypts what a vault keeps of many records in one call: ledgerd.vault.record_rows has the same in Python, and says what
 * each function returns.
 *
 * OpenSSL does the work; a key that encrypts several values is set up once for them. Meanwhile other threads run. */

#define PY_SSIZE_T_CLEAN
#include <Python.h>
#include <errno.h>
#include <openssl/evp.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#define KEY 32
#define NONCE 12
#define TAG 16
#define SEALED (NONCE + TAG) /* by how much a value grows */
#define RECORD_KEY 16
#define NAME 8 /* of a subject, in a row: behind its key */
#define CONTENT_MAX 255
#define NONCES 4 /* of a record */

typedef unsigned char Byte;

typedef struct {
    const Byte *data;
    Py_ssize_t size;
} Span;

static int span_of(PyObject *value, Span *span) {
    char *data;
    if (PyBytes_AsStringAndSize(value, &data, &span->size) < 0) return -1;
    span->data = (const Byte *)data;
    return 0;
}

/* -- encryption -------------------------------------------------------------------------------------------------- */

/* Write nonce, encrypted values, one behind the other, and tag under ``key``, or the one before where that is NULL;
 * return 0 where OpenSSL fails. */
static int seal_all(EVP_CIPHER_CTX *context, const Byte *key, const Byte *nonce, const Span *values, int count,
                    const Byte *bound, int bound_size, Byte *at) {
    int done, end;
    memcpy(at, nonce, NONCE);
    at += NONCE;
    if (EVP_EncryptInit_ex(context, NULL, NULL, key, nonce) != 1 ||
        EVP_EncryptUpdate(context, NULL, &done, bound, bound_size) != 1)
        return 0;
    for (int i = 0; i < count; at += values[i++].size)
        if (EVP_EncryptUpdate(context, at, &done, values[i].data, (int)values[i].size) != 1 || done != values[i].size) return 0;
    return EVP_EncryptFinal_ex(context, at, &end) == 1 && end == 0 &&
           EVP_CIPHER_CTX_ctrl(context, EVP_CTRL_GCM_GET_TAG, TAG, at) == 1;
}

static int seal(EVP_CIPHER_CTX *context, const Byte *key, const Byte *nonce, Span value, const Byte *bound, int bound_size,
                Byte *at) {
    return seal_all(context, key, nonce, &value, 1, bound, bound_size, at);
}

static EVP_CIPHER_CTX *new_context(void) {
    EVP_CIPHER_CTX *context = EVP_CIPHER_CTX_new();
    if (context && EVP_EncryptInit_ex(context, EVP_aes_256_gcm(), NULL, NULL, NULL) == 1) return context;
    EVP_CIPHER_CTX_free(context);
    PyErr_SetString(PyExc_RuntimeError, "OpenSSL has no AES-256-GCM");
    return NULL;
}

/* -- records ----------------------------------------------------------------------------------------------------- */

enum { CALLER, CALLEE, REST, BODIES };

/* What of a record is encrypted, and where to. */
typedef struct {
    const Byte *keys[REST], *record_key, *nonces;
    Span bodies[BODIES], content; /* which goes behind the last one, and its length behind it */
    Byte *sealed[BODIES];
} Record;

static int seal_record(EVP_CIPHER_CTX *context, const Record *record, Byte *room) {
    static const char *const names[BODIES] = {"caller", "callee", "rest"};
    Byte bounds[BODIES][6 + RECORD_KEY];
    int sizes[BODIES];
    for (int i = 0; i < BODIES; i++) {
        int size = (int)strlen(names[i]);
        memcpy(bounds[i], names[i], size);
        memcpy(bounds[i] + size, record->record_key, RECORD_KEY);
        sizes[i] = size + RECORD_KEY;
    }
    Byte length = (Byte)record->content.size;
    Span rest[] = {record->bodies[REST], record->content, {&length, 1}};
    Span inner = {room, rest[0].size + rest[1].size + 1 + SEALED};
    const Byte *nonces = record->nonces;
    const Byte *const *keys = record->keys;
    const Span *bodies = record->bodies;
    return seal(context, keys[CALLEE], nonces, bodies[CALLEE], bounds[CALLEE], sizes[CALLEE], record->sealed[CALLEE]) &&
           seal_all(context, NULL, nonces + NONCE, rest, 3, bounds[REST], sizes[REST], room) &&
           seal(context, keys[CALLER], nonces + 2 * NONCE, bodies[CALLER], bounds[CALLER], sizes[CALLER],
                record->sealed[CALLER]) &&
           seal(context, NULL, nonces + 3 * NONCE, inner, bounds[REST], sizes[REST], record->sealed[REST]);
}

static PyObject *names[7]; /* of the fields of an entry that are read, in the order of the enumeration below */
enum { OWN_KEY, CONTENT, CALLER_SUBJECT, CALLEE_SUBJECT, BODY };

static PyObject *blob(const Byte *data, Py_ssize_t size) {
    return PyByteArray_FromStringAndSize((const char *)data, size);
}

/* Return the row of an entry, with room for what is encrypted; ``record`` says what that is, and has no key for none. */
static PyObject *row_of(PyObject *entry, PyObject *keys, PyObject *period, PyObject *place, Record *record) {
    PyObject *fields[7] = {NULL}, *row = PyTuple_New(10);
    Span spans[7];
    record->record_key = NULL;
    int is_good = row && PyTuple_Check(place) && PyTuple_GET_SIZE(place) == 2;
    for (int i = 0; is_good && i < 7; i++) {
        fields[i] = PyObject_GetAttr(entry, names[i]);
        is_good = fields[i] && span_of(fields[i], &spans[i]) == 0;
        /* The entry has it, and stays where it is. */
        Py_XDECREF(fields[i]);
    }
    if (!is_good) goto failed;
    int is_private = spans[BODY + REST].size > 0;
    /* What the row has in the clear. */
    Span clear[] = {spans[OWN_KEY], {NULL, 0}, {NULL, 0}, {NULL, 0}};
    if (!is_private) clear[CONTENT] = spans[CONTENT];
    for (int i = 0; is_private && i < REST; i++) {
        PyObject *key = PyDict_GetItemWithError(keys, fields[CALLER_SUBJECT + i]);
        Span span;
        if (!key) {
            if (!PyErr_Occurred()) PyErr_SetString(PyExc_KeyError, "a subject without a key");
            goto failed;
        }
        if (span_of(key, &span) < 0) goto failed;
        if (span.size != KEY + NAME || spans[OWN_KEY].size != RECORD_KEY || spans[BODY + REST].size > INT_MAX / 2 ||
            spans[CONTENT].size > CONTENT_MAX)
            goto failed;
        record->keys[i] = span.data;
        clear[CALLER_SUBJECT + i] = (Span){span.data + KEY, NAME};
    }
    static const int at[] = {0, 1, 3, 4};
    for (int i = 0; i <= CALLEE_SUBJECT; i++) {
        PyObject *value = blob(clear[i].data, clear[i].size);
        if (!value) goto failed;
        PyTuple_SET_ITEM(row, at[i], value);
    }
    PyTuple_SET_ITEM(row, 2, Py_NewRef(period));
    for (int i = 0; i < 2; i++) PyTuple_SET_ITEM(row, 8 + i, Py_NewRef(PyTuple_GET_ITEM(place, i)));
    for (int i = 0; i < BODIES; i++) {
        Span body = spans[BODY + i];
        Py_ssize_t size = body.size + (i == REST ? spans[CONTENT].size + 1 + 2 * SEALED : SEALED);
        PyObject *sealed = is_private ? blob(NULL, size) : Py_NewRef(Py_None);
        if (!sealed) goto failed;
        PyTuple_SET_ITEM(row, 5 + i, sealed);
        record->bodies[i] = body;
        record->sealed[i] = is_private ? (Byte *)PyByteArray_AS_STRING(sealed) : NULL;
    }
    record->content = spans[CONTENT];
    if (is_private) record->record_key = spans[OWN_KEY].data;
    return row;
failed:
    if (!PyErr_Occurred()) PyErr_SetString(PyExc_ValueError, "not an entry of a vault");
    Py_XDECREF(row);
    return NULL;
}

static PyObject *seal_rows(PyObject *module, PyObject *arguments) {
    PyObject *entries, *keys, *period, *places;
    Py_buffer nonces;
    if (!PyArg_ParseTuple(arguments, "O!O!UO!y*", &PyList_Type, &entries, &PyDict_Type, &keys, &period, &PyList_Type,
                          &places, &nonces))
        return NULL;
    Py_ssize_t count = PyList_GET_SIZE(entries), longest = 0;
    Record *records = PyMem_New(Record, count ? count : 1);
    Byte *room = NULL;
    EVP_CIPHER_CTX *context = NULL;
    PyObject *rows = NULL;
    if (PyList_GET_SIZE(places) != count || nonces.len != count * NONCES * NONCE) {
        PyErr_SetString(PyExc_ValueError, "as many places, and four nonces for each");
        goto end;
    }
    if (!records) {
        PyErr_NoMemory();
        goto end;
    }
    if (!(context = new_context()) || !(rows = PyList_New(count))) goto end;
    for (Py_ssize_t i = 0; i < count; i++) {
        PyObject *row = row_of(PyList_GET_ITEM(entries, i), keys, period, PyList_GET_ITEM(places, i), &records[i]);
        if (!row) {
            Py_CLEAR(rows);
            goto end;
        }
        PyList_SET_ITEM(rows, i, row);
        records[i].nonces = (Byte *)nonces.buf + i * NONCES * NONCE;
        if (records[i].bodies[REST].size > longest) longest = records[i].bodies[REST].size;
    }
    int is_good = (room = PyMem_Malloc(longest + CONTENT_MAX + 1 + SEALED)) != NULL;
    Py_BEGIN_ALLOW_THREADS
    for (Py_ssize_t i = 0; is_good && i < count; i++)
        if (records[i].record_key) is_good = seal_record(context, &records[i], room);
    Py_END_ALLOW_THREADS
    if (!is_good) {
        PyErr_SetString(PyExc_RuntimeError, "OpenSSL cannot encrypt with AES-256-GCM");
        Py_CLEAR(rows);
    }
end:
    EVP_CIPHER_CTX_free(context);
    PyMem_Free(room);
    PyMem_Free(records);
    PyBuffer_Release(&nonces);
    return rows;
}

/* -- files: see ledgerd.vault.scattered_reads -------------------------------------------------------------------- */

#define GAP_MAX 4096  /* blocks this close are read together, which touches no further page */
#define RUN_MAX 32768 /* bytes that are read together */

struct Read {
    long long number;
    char *into;
    ssize_t size;
    Py_ssize_t position; /* in the result */
};

static int compare_reads(const void *one, const void *other) {
    long long first = ((const struct Read *)one)->number, second = ((const struct Read *)other)->number;
    return (first > second) - (first < second);
}

/* Read blocks, which must be sorted by number, and set their sizes; return 0 or the error number. */
static int read_sorted(int handle, Py_ssize_t size, struct Read *reads, Py_ssize_t count) {
    char run[RUN_MAX];
    for (Py_ssize_t first = 0, end; first < count; first = end) {
        long long offset = reads[first].number * size, length = size;
        for (end = first + 1; end < count; end++) {
            long long start = reads[end].number * size - offset;
            if (start - length >= GAP_MAX || start + size > RUN_MAX) break;
            length = start + size;
        }
        char *into = end - first > 1 ? run : reads[first].into;
        long long filled = 0;
        while (filled < length) {
            ssize_t done = pread(handle, into + filled, length - filled, offset + filled);
            if (done < 0 && errno != EINTR) return errno;
            if (done == 0) break;
            if (done > 0) filled += done;
        }
        for (Py_ssize_t i = first; i < end; i++) {
            long long start = reads[i].number * size - offset;
            reads[i].size = start + size <= filled ? size : 0;
            if (into == run) memcpy(reads[i].into, run + start, reads[i].size);
        }
    }
    return 0;
}

static PyObject *read_each(PyObject *module, PyObject *arguments) {
    int handle, failure = 0;
    Py_ssize_t size;
    PyObject *numbers;
    if (!PyArg_ParseTuple(arguments, "inO!", &handle, &size, &PyList_Type, &numbers)) return NULL;
    if (size < 1) return PyErr_Format(PyExc_ValueError, "size must be positive");
    Py_ssize_t count = PyList_GET_SIZE(numbers);
    struct Read *reads = PyMem_New(struct Read, count ? count : 1);
    PyObject *blocks = reads ? PyList_New(count) : PyErr_NoMemory();
    for (Py_ssize_t i = 0; blocks && i < count; i++) {
        long long number = PyLong_AsLongLong(PyList_GET_ITEM(numbers, i));
        if (!PyErr_Occurred() && (number < 0 || number >= LLONG_MAX / size))
            PyErr_SetString(PyExc_ValueError, "block number out of range");
        PyObject *block = PyErr_Occurred() ? NULL : PyBytes_FromStringAndSize(NULL, size);
        if (!block) {
            Py_CLEAR(blocks);
            break;
        }
        PyList_SET_ITEM(blocks, i, block);
        reads[i] = (struct Read){number, PyBytes_AS_STRING(block), 0, i};
    }
    if (!blocks) goto end;
    Py_BEGIN_ALLOW_THREADS
    qsort(reads, count, sizeof *reads, compare_reads);
    failure = read_sorted(handle, size, reads, count);
    Py_END_ALLOW_THREADS
    if (failure) {
        errno = failure;
        PyErr_SetFromErrno(PyExc_OSError);
        Py_CLEAR(blocks);
    }
    for (Py_ssize_t i = 0; blocks && i < count; i++)
        if (reads[i].size != size) PyList_SetItem(blocks, reads[i].position, PyBytes_FromStringAndSize("", 0));
end:
    PyMem_Free(reads);
    return blocks;
}

/* -- the module -------------------------------------------------------------------------------------------------- */

static PyMethodDef methods[] = {
    {"read_each", read_each, METH_VARARGS, NULL},
    {"seal_rows", seal_rows, METH_VARARGS, NULL},
    {NULL, NULL, 0, NULL},
};

static int fill_module(PyObject *module) {
    static const char *const texts[] = {"record_key", "content", "caller_subject", "callee_subject", "caller", "callee", "rest"};
    for (int i = 0; i < 7; i++)
        if (!names[i] && !(names[i] = PyUnicode_InternFromString(texts[i]))) return -1;
    return 0;
}

static PyModuleDef_Slot slots[] = {{Py_mod_exec, fill_module}, {0, NULL}};

static struct PyModuleDef definition = {PyModuleDef_HEAD_INIT, "_sealing", NULL, 0, methods, slots, NULL, NULL, NULL};

PyMODINIT_FUNC PyInit__sealing(void) { return PyModuleDef_Init(&definition); }
