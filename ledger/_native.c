/* Hashes, encryption and order of many values in one call: ledger.batch_crypto has the same in Python, and says what each is.
 *
 * OpenSSL does the work. What is here saves the objects and calls that Python makes around each hash, which cost more
 * than the hash. During large batches, other threads run. */

#define PY_SSIZE_T_CLEAN
#define OPENSSL_SUPPRESS_DEPRECATED /* SHA256_* need no allocation; the newer functions take longer than a short hash. */
#include <Python.h>
#include <openssl/evp.h>
#include <openssl/sha.h>
#include <stdlib.h>
#include <string.h>

#define HASH 32
#define BLOCK 64 /* of SHA-256 */
#define KEY 32
#define NONCE 12
#define TAG 16
#define FIELDS_MAX 16
#define RECORD_KEY 16
#define LOCKED_BYTES_MAX 32768 /* hashing less is faster than passing the interpreter lock to another thread and back */

typedef struct {
    const unsigned char *data;
    Py_ssize_t size;
} Span;

/* -- reading what Python gives ----------------------------------------------------------------------------------- */

static int span_of(PyObject *value, Span *span) {
    char *data;
    if (PyBytes_AsStringAndSize(value, &data, &span->size) < 0) return -1;
    span->data = (const unsigned char *)data;
    return 0;
}

/* Return the spans of a list of bytes, to be freed; NULL with an exception. The list must stay as it is meanwhile. */
static Span *spans_of(PyObject *list) {
    Py_ssize_t count = PyList_GET_SIZE(list);
    Span *spans = PyMem_New(Span, count ? count : 1);
    if (!spans) return (Span *)PyErr_NoMemory();
    for (Py_ssize_t i = 0; i < count; i++)
        if (span_of(PyList_GET_ITEM(list, i), &spans[i]) < 0) {
            PyMem_Free(spans);
            return NULL;
        }
    return spans;
}

static PyObject *new_bytes(Py_ssize_t size) { return PyBytes_FromStringAndSize(NULL, size); }

static unsigned char *begin_of(PyObject *bytes) { return (unsigned char *)PyBytes_AS_STRING(bytes); }

/* -- hashes ------------------------------------------------------------------------------------------------------ */

static void finish(const SHA256_CTX *begun, const unsigned char *data, size_t size, unsigned char *digest) {
    SHA256_CTX context = *begun;
    SHA256_Update(&context, data, size);
    SHA256_Final(digest, &context);
}

/* Return a list of the ``size`` first bytes of each span's digest; behind ``outer`` where that is given, as in HMAC. */
static PyObject *digests(PyObject *list, const SHA256_CTX *inner, const SHA256_CTX *outer, Py_ssize_t size) {
    Py_ssize_t count = PyList_GET_SIZE(list);
    Span *spans = spans_of(list);
    if (!spans) return NULL;
    unsigned char *found = PyMem_Malloc(count ? count * HASH : 1);
    PyObject *result = found ? PyList_New(count) : PyErr_NoMemory();
    if (result) {
        Py_ssize_t work = 0;
        for (Py_ssize_t i = 0; i < count; i++) work += spans[i].size + BLOCK;
        PyThreadState *thread = work > LOCKED_BYTES_MAX ? PyEval_SaveThread() : NULL;
        for (Py_ssize_t i = 0; i < count; i++) {
            finish(inner, spans[i].data, spans[i].size, found + i * HASH);
            if (outer) finish(outer, found + i * HASH, HASH, found + i * HASH);
        }
        if (thread) PyEval_RestoreThread(thread);
        for (Py_ssize_t i = 0; i < count; i++) {
            PyObject *one = PyBytes_FromStringAndSize((char *)found + i * HASH, size);
            if (!one) {
                Py_CLEAR(result);
                break;
            }
            PyList_SET_ITEM(result, i, one);
        }
    }
    PyMem_Free(found);
    PyMem_Free(spans);
    return result;
}

static PyObject *sha256_each(PyObject *module, PyObject *arguments) {
    Py_buffer prefix;
    PyObject *list;
    Py_ssize_t size;
    if (!PyArg_ParseTuple(arguments, "y*O!n", &prefix, &PyList_Type, &list, &size)) return NULL;
    SHA256_CTX begun;
    SHA256_Init(&begun);
    SHA256_Update(&begun, prefix.buf, prefix.len);
    PyBuffer_Release(&prefix);
    if (size < 0 || size > HASH) return PyErr_Format(PyExc_ValueError, "no such length of a hash: %zd", size);
    return digests(list, &begun, NULL, size);
}

static void begin_hmac(const unsigned char *key, unsigned char mask, SHA256_CTX *begun) {
    unsigned char block[BLOCK];
    for (int i = 0; i < BLOCK; i++) block[i] = (i < KEY ? key[i] : 0) ^ mask;
    SHA256_Init(begun);
    SHA256_Update(begun, block, BLOCK);
}

static PyObject *hmac_each(PyObject *module, PyObject *arguments) {
    Py_buffer key, prefix;
    PyObject *list;
    Py_ssize_t size;
    if (!PyArg_ParseTuple(arguments, "y*y*O!n", &key, &prefix, &PyList_Type, &list, &size)) return NULL;
    SHA256_CTX inner, outer;
    int is_key = key.len == KEY;
    if (is_key) {
        begin_hmac(key.buf, 0x36, &inner);
        begin_hmac(key.buf, 0x5c, &outer);
        SHA256_Update(&inner, prefix.buf, prefix.len);
    }
    PyBuffer_Release(&key);
    PyBuffer_Release(&prefix);
    if (!is_key) return PyErr_Format(PyExc_ValueError, "a key has %d bytes", KEY);
    if (size < 0 || size > HASH) return PyErr_Format(PyExc_ValueError, "no such length of a hash: %zd", size);
    return digests(list, &inner, &outer, size);
}

/* -- private parts ----------------------------------------------------------------------------------------------- */

/* Write the head of MessagePack's bin for ``size`` bytes; return its length. */
static size_t write_bin_head(unsigned char *at, size_t size) {
    if (size < 1 << 8) {
        at[0] = 0xc4, at[1] = size;
        return 2;
    }
    if (size < 1 << 16) {
        at[0] = 0xc5, at[1] = size >> 8, at[2] = size;
        return 3;
    }
    at[0] = 0xc6, at[1] = size >> 24, at[2] = size >> 16, at[3] = size >> 8, at[4] = size;
    return 5;
}

static size_t bin_head_size(size_t size) { return size < 1 << 8 ? 2 : size < 1 << 16 ? 3 : 5; }

/* What all records of a call have in common. */
typedef struct {
    int fields;
    Span heads[FIELDS_MAX];
    SHA256_CTX tag, leaf, node;
} Shape;

/* Write one field encoded, and the hash of its leaf; return the end of what was written. */
static unsigned char *write_field(const Shape *shape, int number, Span value, const unsigned char *salt,
                                  unsigned char *at, unsigned char *leaf) {
    unsigned char *begin = at;
    memcpy(at, shape->heads[number].data, shape->heads[number].size);
    at += shape->heads[number].size;
    memcpy(at, salt, HASH);
    at += HASH;
    at += write_bin_head(at, value.size);
    memcpy(at, value.data, value.size);
    at += value.size;
    unsigned char digest[HASH];
    finish(&shape->tag, begin, at - begin, digest);
    finish(&shape->leaf, digest, HASH, leaf);
    return at;
}

/* Leave the root over ``count`` hashes in the first of them: neighbours are paired, an odd last one is carried up. */
static void merkle_root(const Shape *shape, unsigned char *level, int count) {
    while (count > 1) {
        int pairs = count / 2;
        for (int i = 0; i < pairs; i++) finish(&shape->node, level + 2 * i * HASH, 2 * HASH, level + i * HASH);
        if (count % 2) memmove(level + pairs * HASH, level + (count - 1) * HASH, HASH);
        count = pairs + count % 2;
    }
}

/* Return (first field, second field, the others, commitment), each of the first three as an array of fields. */
static PyObject *private_part(const Shape *shape, PyObject *values, const unsigned char *salts) {
    if (!PyList_Check(values) || PyList_GET_SIZE(values) != shape->fields)
        return PyErr_Format(PyExc_ValueError, "a private part has %d values", shape->fields);
    Span spans[FIELDS_MAX];
    size_t sizes[3] = {1, 1, 1};
    for (int i = 0; i < shape->fields; i++) {
        if (span_of(PyList_GET_ITEM(values, i), &spans[i]) < 0) return NULL;
        sizes[i < 2 ? i : 2] += shape->heads[i].size + HASH + bin_head_size(spans[i].size) + spans[i].size;
    }
    PyObject *parts[4] = {new_bytes(sizes[0]), new_bytes(sizes[1]), new_bytes(sizes[2]), new_bytes(HASH)};
    PyObject *result = parts[0] && parts[1] && parts[2] && parts[3] ? PyTuple_New(4) : NULL;
    if (!result) {
        for (int i = 0; i < 4; i++) Py_XDECREF(parts[i]);
        return NULL;
    }
    unsigned char level[FIELDS_MAX * HASH], *at = NULL;
    for (int i = 0; i < shape->fields; i++) {
        if (i < 3) {
            at = begin_of(parts[i]);
            *at++ = 0x90 | (i < 2 ? 1 : shape->fields - 2);
        }
        at = write_field(shape, i, spans[i], salts + i * HASH, at, level + i * HASH);
    }
    merkle_root(shape, level, shape->fields);
    memcpy(begin_of(parts[3]), level, HASH);
    for (int i = 0; i < 4; i++) PyTuple_SET_ITEM(result, i, parts[i]);
    return result;
}

static PyObject *private_parts(PyObject *module, PyObject *arguments) {
    PyObject *heads, *records;
    Py_buffer tag, salts;
    if (!PyArg_ParseTuple(arguments, "O!y*O!y*", &PyList_Type, &heads, &tag, &PyList_Type, &records, &salts))
        return NULL;
    Shape shape = {.fields = (int)PyList_GET_SIZE(heads)};
    PyObject *result = NULL;
    Py_ssize_t count = PyList_GET_SIZE(records);
    if (PyList_GET_SIZE(heads) < 3 || PyList_GET_SIZE(heads) > FIELDS_MAX || salts.len != count * shape.fields * HASH) {
        PyErr_SetString(PyExc_ValueError, "a salt of 32 bytes for each of 3 to 16 fields");
        goto end;
    }
    for (int i = 0; i < shape.fields; i++)
        if (span_of(PyList_GET_ITEM(heads, i), &shape.heads[i]) < 0) goto end;
    SHA256_Init(&shape.tag);
    SHA256_Update(&shape.tag, tag.buf, tag.len);
    SHA256_Init(&shape.leaf);
    SHA256_Update(&shape.leaf, "\x00", 1);
    SHA256_Init(&shape.node);
    SHA256_Update(&shape.node, "\x01", 1);
    result = PyList_New(count);
    for (Py_ssize_t i = 0; result && i < count; i++) {
        const unsigned char *own = (const unsigned char *)salts.buf + i * shape.fields * HASH;
        PyObject *part = private_part(&shape, PyList_GET_ITEM(records, i), own);
        if (part)
            PyList_SET_ITEM(result, i, part);
        else
            Py_CLEAR(result);
    }
end:
    PyBuffer_Release(&tag);
    PyBuffer_Release(&salts);
    return result;
}

/* -- encryption -------------------------------------------------------------------------------------------------- */

/* Write nonce, encrypted data and tag; return 0 where OpenSSL fails. */
static int seal(EVP_CIPHER_CTX *context, const unsigned char *key, const unsigned char *nonce, Span data, Span bound,
                unsigned char *at) {
    int done, end;
    memcpy(at, nonce, NONCE);
    return EVP_EncryptInit_ex(context, NULL, NULL, key, nonce) == 1 &&
           EVP_EncryptUpdate(context, NULL, &done, bound.data, (int)bound.size) == 1 &&
           EVP_EncryptUpdate(context, at + NONCE, &done, data.data, (int)data.size) == 1 && done == data.size &&
           EVP_EncryptFinal_ex(context, at + NONCE + done, &end) == 1 && end == 0 &&
           EVP_CIPHER_CTX_ctrl(context, EVP_CTRL_GCM_GET_TAG, TAG, at + NONCE + done) == 1;
}

static PyObject *seal_each(PyObject *module, PyObject *arguments) {
    PyObject *lists[3];
    Py_buffer nonces;
    if (!PyArg_ParseTuple(arguments, "O!y*O!O!", &PyList_Type, &lists[0], &nonces, &PyList_Type, &lists[1],
                          &PyList_Type, &lists[2]))
        return NULL;
    Py_ssize_t count = PyList_GET_SIZE(lists[0]);
    Span *spans[3] = {NULL, NULL, NULL}, *keys, *datas, *bounds;
    PyObject *result = NULL;
    unsigned char **out = PyMem_New(unsigned char *, count ? count : 1);
    EVP_CIPHER_CTX *context = EVP_CIPHER_CTX_new();
    if (!out || !context) {
        PyErr_NoMemory();
        goto end;
    }
    if (PyList_GET_SIZE(lists[1]) != count || PyList_GET_SIZE(lists[2]) != count || nonces.len != count * NONCE) {
        PyErr_SetString(PyExc_ValueError, "as many keys, nonces, values and bounds");
        goto end;
    }
    for (int i = 0; i < 3; i++)
        if (!(spans[i] = spans_of(lists[i]))) goto end;
    keys = spans[0], datas = spans[1], bounds = spans[2];
    if (!(result = PyList_New(count))) goto end;
    for (Py_ssize_t i = 0; i < count; i++) {
        if (keys[i].size != KEY || datas[i].size > INT_MAX / 2 || bounds[i].size > INT_MAX / 2) {
            PyErr_Format(PyExc_ValueError, "a key has %d bytes, a value at most a gigabyte", KEY);
            Py_CLEAR(result);
            goto end;
        }
        PyObject *one = new_bytes(NONCE + datas[i].size + TAG);
        if (!one) {
            Py_CLEAR(result);
            goto end;
        }
        PyList_SET_ITEM(result, i, one);
        out[i] = begin_of(one);
    }
    int is_good;
    Py_BEGIN_ALLOW_THREADS
    is_good = EVP_EncryptInit_ex(context, EVP_aes_256_gcm(), NULL, NULL, NULL) == 1;
    for (Py_ssize_t i = 0; is_good && i < count; i++)
        is_good = seal(context, keys[i].data, (unsigned char *)nonces.buf + i * NONCE, datas[i], bounds[i], out[i]);
    Py_END_ALLOW_THREADS
    if (!is_good) {
        PyErr_SetString(PyExc_RuntimeError, "OpenSSL cannot encrypt with AES-256-GCM");
        Py_CLEAR(result);
    }
end:
    EVP_CIPHER_CTX_free(context);
    for (int i = 0; i < 3; i++) PyMem_Free(spans[i]);
    PyMem_Free(out);
    PyBuffer_Release(&nonces);
    return result;
}

/* Write the data of what ``seal`` wrote; return 0 unless it is authentic. */
static int unseal(EVP_CIPHER_CTX *context, const unsigned char *key, Span sealed, Span bound, unsigned char *at) {
    int size = (int)sealed.size - NONCE - TAG, done, end;
    return size >= 0 && EVP_DecryptInit_ex(context, NULL, NULL, key, sealed.data) == 1 &&
           EVP_DecryptUpdate(context, NULL, &done, bound.data, (int)bound.size) == 1 &&
           EVP_DecryptUpdate(context, at, &done, sealed.data + NONCE, size) == 1 && done == size &&
           EVP_CIPHER_CTX_ctrl(context, EVP_CTRL_GCM_SET_TAG, TAG, (void *)(sealed.data + NONCE + size)) == 1 &&
           EVP_DecryptFinal_ex(context, at + size, &end) == 1;
}

/* Meant for short values, so it keeps the interpreter lock. */
static PyObject *unseal_each(PyObject *module, PyObject *arguments) {
    PyObject *keys, *values, *bounds;
    if (!PyArg_ParseTuple(arguments, "O!O!O!", &PyList_Type, &keys, &PyList_Type, &values, &PyList_Type, &bounds))
        return NULL;
    Py_ssize_t count = PyList_GET_SIZE(keys);
    if (PyList_GET_SIZE(values) != count || PyList_GET_SIZE(bounds) != count)
        return PyErr_Format(PyExc_ValueError, "keys, values and bounds must have the same length");
    EVP_CIPHER_CTX *context = EVP_CIPHER_CTX_new();
    PyObject *result = context && EVP_DecryptInit_ex(context, EVP_aes_256_gcm(), NULL, NULL, NULL) == 1
                           ? PyList_New(count)
                           : PyErr_Format(PyExc_RuntimeError, "OpenSSL cannot decrypt with AES-256-GCM");
    for (Py_ssize_t i = 0; result && i < count; i++) {
        Span key, sealed, bound;
        PyObject *data = NULL;
        if (span_of(PyList_GET_ITEM(keys, i), &key) == 0 && span_of(PyList_GET_ITEM(values, i), &sealed) == 0 &&
            span_of(PyList_GET_ITEM(bounds, i), &bound) == 0) {
            if (key.size != KEY || sealed.size > INT_MAX / 2 || bound.size > INT_MAX / 2)
                PyErr_Format(PyExc_ValueError, "a key has %d bytes, a value at most a gigabyte", KEY);
            else
                data = new_bytes(Py_MAX(sealed.size - NONCE - TAG, 0));
        }
        if (!data) {
            Py_CLEAR(result);
            break;
        }
        if (!unseal(context, key.data, sealed, bound, begin_of(data))) Py_SETREF(data, Py_NewRef(Py_None));
        PyList_SET_ITEM(result, i, data);
    }
    EVP_CIPHER_CTX_free(context);
    return result;
}

/* -- record keys -------------------------------------------------------------------------------------------------- */

static int compare_keys(const void *one, const void *other) { return memcmp(one, other, RECORD_KEY); }

/* Sort ``count`` keys into ``sorted``: first by their first byte. They are hashes, so that leaves little for the rest. */
static void sort_keys(const unsigned char *keys, size_t count, unsigned char *sorted) {
    size_t ends[256] = {0}, at = 0;
    for (size_t i = 0; i < count; i++) ends[keys[i * RECORD_KEY]]++;
    for (int first = 0; first < 256; first++) {
        size_t size = ends[first];
        ends[first] = at;
        at += size;
    }
    for (size_t i = 0; i < count; i++) {
        const unsigned char *key = keys + i * RECORD_KEY;
        memcpy(sorted + ends[key[0]]++ * RECORD_KEY, key, RECORD_KEY);
    }
    at = 0;
    for (int first = 0; first < 256; first++) {
        if (ends[first] - at > 1) qsort(sorted + at * RECORD_KEY, ends[first] - at, RECORD_KEY, compare_keys);
        at = ends[first];
    }
}

static PyObject *sorted_row(PyObject *module, PyObject *set) {
    PyObject *list = PySequence_List(set);
    if (!list) return NULL;
    Py_ssize_t count = PyList_GET_SIZE(list);
    unsigned char *keys = PyMem_Malloc(count ? count * RECORD_KEY : 1);
    PyObject *row = keys ? new_bytes(count * RECORD_KEY) : PyErr_NoMemory();
    for (Py_ssize_t i = 0; row && i < count; i++) {
        Span key;
        int is_bytes = span_of(PyList_GET_ITEM(list, i), &key) == 0;
        if (is_bytes && key.size == RECORD_KEY) {
            memcpy(keys + i * RECORD_KEY, key.data, RECORD_KEY);
            continue;
        }
        if (is_bytes) PyErr_Format(PyExc_ValueError, "a record key has %d bytes", RECORD_KEY);
        Py_CLEAR(row);
    }
    if (row) sort_keys(keys, count, begin_of(row));
    PyMem_Free(keys);
    Py_DECREF(list);
    return row;
}

static PyObject *mark_cells(PyObject *module, PyObject *arguments) {
    Py_buffer cells, masks;
    PyObject *keys, *key;
    if (!PyArg_ParseTuple(arguments, "w*y*O", &cells, &masks, &keys)) return NULL;
    PyObject *iterator = cells.len > 0 && masks.len == 256
                             ? PyObject_GetIter(keys)
                             : PyErr_Format(PyExc_ValueError, "a filter has at least one cell, and 256 masks");
    while (iterator && (key = PyIter_Next(iterator))) {
        Py_hash_t hash = PyObject_Hash(key);
        Py_DECREF(key);
        if (hash == -1) break;
        /* As in Python, where a remainder is never negative. */
        Py_ssize_t cell = hash % cells.len;
        unsigned char mask = ((const unsigned char *)masks.buf)[(uint64_t)(int64_t)hash >> 56];
        ((unsigned char *)cells.buf)[cell < 0 ? cell + cells.len : cell] |= mask;
    }
    Py_XDECREF(iterator);
    PyBuffer_Release(&cells);
    PyBuffer_Release(&masks);
    return PyErr_Occurred() ? NULL : Py_NewRef(Py_None);
}

#include "_sum_trees.h"

/* -- the module -------------------------------------------------------------------------------------------------- */

static PyMethodDef methods[] = {
    {"sha256_each", sha256_each, METH_VARARGS, NULL},
    {"hmac_each", hmac_each, METH_VARARGS, NULL},
    {"private_parts", private_parts, METH_VARARGS, NULL},
    {"seal_each", seal_each, METH_VARARGS, NULL},
    {"unseal_each", unseal_each, METH_VARARGS, NULL},
    {"sorted_row", sorted_row, METH_O, NULL},
    {"mark_cells", mark_cells, METH_VARARGS, NULL},
    {"call_leaves", call_leaves, METH_VARARGS, NULL},
    {"sort_nodes", sort_nodes, METH_O, NULL},
    {"sum_root", sum_root, METH_O, NULL},
    {NULL, NULL, 0, NULL},
};

static struct PyModuleDef definition = {PyModuleDef_HEAD_INIT, "_native", NULL, 0, methods, NULL, NULL, NULL, NULL};

PyMODINIT_FUNC PyInit__native(void) { return PyModuleDef_Init(&definition); }
