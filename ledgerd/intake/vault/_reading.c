/* Reads many small blocks of a file in one call: ledgerd.intake.vault.scattered_reads has the same in Python. */

#define PY_SSIZE_T_CLEAN
#include <Python.h>
#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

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
    {NULL, NULL, 0, NULL},
};

static PyModuleDef_Slot slots[] = {{0, NULL}};

static struct PyModuleDef definition = {PyModuleDef_HEAD_INIT, "_reading", NULL, 0, methods, slots, NULL, NULL, NULL};

PyMODINIT_FUNC PyInit__reading(void) { return PyModuleDef_Init(&definition); }
