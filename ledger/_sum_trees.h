/* The Merkle trees of statements, for _native.c: ledgerd/carrier/billing/formats/sum_tree.py has the same in Python, and
 * says what each function does. A node is its digest, then calls, seconds and amount in 8 bytes each, big endian. */

#define SUM_NODE 56
#define SUMS 24
#define SALT 16
#define LEAF_ROOM (96 + 2 * BLOCK) /* for what a leaf hashes besides the destination, and for the padding */
#define USUAL_NAME 256

static uint64_t read_u64(const unsigned char *at) {
    return (uint64_t)at[0] << 56 | (uint64_t)at[1] << 48 | (uint64_t)at[2] << 40 | (uint64_t)at[3] << 32 |
           (uint64_t)at[4] << 24 | (uint64_t)at[5] << 16 | (uint64_t)at[6] << 8 | at[7];
}

static unsigned char *write_big_endian(unsigned char *at, uint64_t value, int size) {
    for (int i = 0; i < size; i++) at[i] = value >> 8 * (size - 1 - i);
    return at + size;
}

/* Like ``finish``, for a context that has hashed ``done`` bytes in whole blocks. The padding is written behind the data,
 * which needs room for two more blocks. That is faster than SHA256_Final. */
static void finish_in_place(const SHA256_CTX *begun, size_t done, unsigned char *data, size_t size, unsigned char *digest) {
    SHA256_CTX context = *begun;
    size_t padded = (size + 8) / BLOCK * BLOCK + BLOCK;
    memset(data + size, 0, BLOCK);
    data[size] = 0x80;
    write_big_endian(data + padded - 8, 8 * (done + size), 8);
    SHA256_Update(&context, data, padded);
    for (int i = 0; i < 8; i++) write_big_endian(digest + 4 * i, context.h[i], 4);
}

/* Write a number in MessagePack: below ``short_end`` within the byte ``fixed``, else behind ``marker`` or one of the
 * next two, in 1, 2 or 4 bytes. */
static unsigned char *write_head(unsigned char *at, uint32_t value, uint32_t short_end, int fixed, int marker) {
    if (value < short_end) return write_big_endian(at, fixed | value, 1);
    int step = (value > 0xff) + (value > 0xffff);
    *at = marker + step;
    return write_big_endian(at + 1, value, 1 << step);
}

/* Write the transaction id and the index of ``TX_ID/INDEX`` in MessagePack; return NULL if the record is invalid. */
static unsigned char *write_record(unsigned char *at, const unsigned char *record, Py_ssize_t size) {
    if (size < 2 * HASH + 2 || size > 2 * HASH + 11 || record[2 * HASH] != '/') return NULL;
    at += write_bin_head(at, HASH);
    unsigned char is_hex = 1;
    for (int i = 0; i < 2 * HASH; i++) is_hex &= ((unsigned char)(record[i] - '0') < 10) | ((unsigned char)(record[i] - 'a') < 6);
    for (int i = 0; i < HASH; i++) {
        unsigned char high = record[2 * i], low = record[2 * i + 1];
        at[i] = ((high & 15) + 9 * (high >> 6)) << 4 | ((low & 15) + 9 * (low >> 6));
    }
    uint64_t index = 0;
    for (Py_ssize_t i = 2 * HASH + 1; i < size; i++) {
        if (record[i] < '0' || record[i] > '9') return NULL;
        index = index * 10 + record[i] - '0';
    }
    return is_hex && index <= UINT32_MAX ? write_head(at + HASH, index, 0x80, 0, 0xcc) : NULL;
}

typedef struct {
    SHA256_CTX inner, outer; /* of the HMAC that draws salts and shares */
    Py_ssize_t calls;
    unsigned char *at; /* where the next leaf goes */
} SumTree;

/* Return the number of the tree to which a row belongs; -1 with an exception. */
static Py_ssize_t tree_of(PyObject *row, Py_ssize_t trees) {
    int is_row = PyTuple_Check(row) && PyTuple_GET_SIZE(row) == 5;
    Py_ssize_t tree = is_row ? PyLong_AsSsize_t(PyTuple_GET_ITEM(row, 0)) : -1;
    if (tree >= 0 && tree < trees) return tree;
    if (!PyErr_Occurred()) PyErr_SetString(PyExc_ValueError, "a row must have 5 values, and begin with a tree's number");
    return -1;
}

static int write_call_leaves(SumTree *tree, PyObject *row, const SHA256_CTX *empty) {
    Py_ssize_t record_size, name_size;
    const unsigned char *record = (const unsigned char *)PyUnicode_AsUTF8AndSize(PyTuple_GET_ITEM(row, 1), &record_size);
    const char *name = record ? PyUnicode_AsUTF8AndSize(PyTuple_GET_ITEM(row, 2), &name_size) : NULL;
    if (!name) return -1;
    long long whole[2];
    for (int i = 0; i < 2; i++) {
        PyObject *number = PyTuple_GET_ITEM(row, 3 + i);
        if ((whole[i] = PyLong_Check(number) ? PyLong_AsLongLong(number) : -1) < 0) {
            if (!PyErr_Occurred()) PyErr_SetString(PyExc_ValueError, "seconds and amount must be integers of at least 0");
            return -1;
        }
    }
    unsigned char drawn[4 * BLOCK], usual[LEAF_ROOM + USUAL_NAME];
    unsigned char *text = name_size <= USUAL_NAME ? usual : PyMem_Malloc(LEAF_ROOM + name_size);
    if (!text) return PyErr_NoMemory(), -1;
    unsigned char *salt = text + 1 + SUMS + 3;
    unsigned char *at = name_size <= UINT32_MAX ? write_record(salt + SALT, record, record_size) : NULL;
    if (at) {
        memcpy(drawn, "call", 4);
        memcpy(drawn + 4, record, record_size);
        finish_in_place(&tree->inner, BLOCK, drawn, 4 + record_size, drawn);
        finish_in_place(&tree->outer, BLOCK, drawn, HASH, drawn);
        text[0] = 0, text[1 + SUMS] = 0x94;
        memcpy(salt - 2 + write_bin_head(salt - 2, SALT), drawn, SALT);
        at = write_head(at, name_size, 32, 0xa0, 0xd9);
        memcpy(at, name, name_size);
        uint64_t first[2];
        for (int i = 0; i < 2; i++) first[i] = read_u64(drawn + SALT + 8 * i) % ((uint64_t)whole[i] + 1);
        for (int is_first = 1; is_first >= 0; is_first--, tree->at += SUM_NODE) {
            write_big_endian(text + 1, is_first, 8);
            for (int i = 0; i < 2; i++) write_big_endian(text + 9 + 8 * i, is_first ? first[i] : whole[i] - first[i], 8);
            finish_in_place(empty, 0, text, at - text + name_size, tree->at);
            memcpy(tree->at + HASH, text + 1, SUMS);
        }
    } else {
        PyErr_SetString(PyExc_ValueError, "a record must be TX_ID/INDEX");
    }
    if (text != usual) PyMem_Free(text);
    return at ? 0 : -1;
}

static PyObject *call_leaves(PyObject *module, PyObject *arguments) {
    PyObject *keys, *rows;
    if (!PyArg_ParseTuple(arguments, "O!O!", &PyList_Type, &keys, &PyList_Type, &rows)) return NULL;
    Py_ssize_t count = PyList_GET_SIZE(keys), number;
    SumTree *trees = PyMem_Calloc(count + 1, sizeof(SumTree));
    PyObject *result = trees ? PyList_New(count) : PyErr_NoMemory();
    if (!result) goto failed;
    for (Py_ssize_t i = 0; i < PyList_GET_SIZE(rows); i++) {
        if ((number = tree_of(PyList_GET_ITEM(rows, i), count)) < 0) goto failed;
        trees[number].calls++;
    }
    for (Py_ssize_t i = 0; i < count; i++) {
        Span key;
        if (span_of(PyList_GET_ITEM(keys, i), &key) < 0) goto failed;
        if (key.size != KEY) {
            PyErr_Format(PyExc_ValueError, "a key has %d bytes", KEY);
            goto failed;
        }
        begin_hmac(key.data, 0x36, &trees[i].inner);
        begin_hmac(key.data, 0x5c, &trees[i].outer);
        PyObject *leaves = new_bytes(trees[i].calls * 2 * SUM_NODE);
        if (!leaves) goto failed;
        PyList_SET_ITEM(result, i, leaves);
        trees[i].at = begin_of(leaves);
    }
    SHA256_CTX empty;
    SHA256_Init(&empty);
    /* No Python code runs in this function, so the rows are still those that were counted. */
    for (Py_ssize_t i = 0; i < PyList_GET_SIZE(rows); i++) {
        PyObject *row = PyList_GET_ITEM(rows, i);
        if (write_call_leaves(&trees[tree_of(row, count)], row, &empty) < 0) goto failed;
    }
    PyMem_Free(trees);
    return result;
failed:
    PyMem_Free(trees);
    Py_XDECREF(result);
    return NULL;
}

/* Return the number of nodes in a bytes object; -1 with an exception. */
static Py_ssize_t count_nodes(PyObject *nodes, Span *span) {
    if (span_of(nodes, span) < 0) return -1;
    if (span->size % SUM_NODE == 0 && span->size / SUM_NODE < UINT32_MAX) return span->size / SUM_NODE;
    PyErr_Format(PyExc_ValueError, "a node has %d bytes", SUM_NODE);
    return -1;
}

/* Digests are spread evenly: each is put near its place by its first bytes, and insertion does the rest. */
static PyObject *sort_nodes(PyObject *module, PyObject *nodes) {
    Span given;
    Py_ssize_t count = count_nodes(nodes, &given);
    if (count < 0) return NULL;
    uint32_t *places = PyMem_Calloc(count + 2, sizeof(uint32_t));
    PyObject *result = places ? new_bytes(given.size) : PyErr_NoMemory();
    if (result && count) {
        unsigned char *sorted = begin_of(result), moved[SUM_NODE];
        const unsigned char *end = given.data + given.size;
        Py_BEGIN_ALLOW_THREADS
        uint64_t low = UINT64_MAX, high = 0;
        for (const unsigned char *at = given.data; at < end; at += SUM_NODE) {
            uint64_t prefix = read_u64(at);
            low = prefix < low ? prefix : low, high = prefix > high ? prefix : high;
        }
        int shift = 0;
        while ((high - low) >> shift > (uint64_t)count) shift++;
        for (const unsigned char *at = given.data; at < end; at += SUM_NODE) places[((read_u64(at) - low) >> shift) + 1]++;
        for (Py_ssize_t i = 0; i < count; i++) places[i + 1] += places[i];
        for (const unsigned char *at = given.data; at < end; at += SUM_NODE)
            memcpy(sorted + (size_t)places[(read_u64(at) - low) >> shift]++ * SUM_NODE, at, SUM_NODE);
        for (unsigned char *next = sorted + SUM_NODE; next < sorted + given.size; next += SUM_NODE) {
            if (read_u64(next - SUM_NODE) < read_u64(next)) continue;
            unsigned char *at = next;
            memcpy(moved, next, SUM_NODE);
            for (; at > sorted && memcmp(at - SUM_NODE, moved, SUM_NODE) > 0; at -= SUM_NODE) memcpy(at, at - SUM_NODE, SUM_NODE);
            memcpy(at, moved, SUM_NODE);
        }
        Py_END_ALLOW_THREADS
    }
    PyMem_Free(places);
    return result;
}

/* Write the root above at least one node; return whether a sum overflows. */
static int write_sum_root(const SHA256_CTX *empty, const unsigned char *nodes, size_t count, unsigned char *root) {
    if (count == 1) {
        memcpy(root, nodes, SUM_NODE);
        return 0;
    }
    size_t left = 1;
    while (2 * left < count) left *= 2;
    unsigned char text[1 + 2 * SUM_NODE + 2 * BLOCK];
    text[0] = 1;
    int overflows = write_sum_root(empty, nodes, left, text + 1);
    overflows |= write_sum_root(empty, nodes + left * SUM_NODE, count - left, text + 1 + SUM_NODE);
    finish_in_place(empty, 0, text, 1 + 2 * SUM_NODE, root);
    for (int at = HASH; at < SUM_NODE; at += 8) {
        uint64_t first = read_u64(text + 1 + at), sum = first + read_u64(text + 1 + SUM_NODE + at);
        overflows |= sum < first;
        write_big_endian(root + at, sum, 8);
    }
    return overflows;
}

static PyObject *sum_root(PyObject *module, PyObject *nodes) {
    Span given;
    Py_ssize_t count = count_nodes(nodes, &given);
    if (count < 0) return NULL;
    unsigned char root[SUM_NODE] = {0};
    int overflows;
    SHA256_CTX empty;
    SHA256_Init(&empty);
    Py_BEGIN_ALLOW_THREADS
    overflows = count && write_sum_root(&empty, given.data, count, root);
    Py_END_ALLOW_THREADS
    if (overflows) return PyErr_Format(PyExc_OverflowError, "a sum does not fit into 8 bytes");
    return PyBytes_FromStringAndSize((char *)root, SUM_NODE);
}
