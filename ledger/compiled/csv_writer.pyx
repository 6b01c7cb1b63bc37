# cython: overflowcheck=False
"""Writes the values of rows as CSV, without a Python object for each integer. It knows no column."""

cimport cython
from cpython.mem cimport PyMem_Free, PyMem_Realloc
from cpython.unicode cimport PyUnicode_AsUTF8AndSize
from libc.string cimport memcpy

cdef bytes DIGIT_PAIRS = b"".join([b"%02d" % number for number in range(100)])


@cython.final
cdef class CsvWriter:
    """Has the methods of ``ledgerd.node.api.records.rows.RowList``. No text may need quotes, and no integer a sign."""

    def __dealloc__(self):
        PyMem_Free(self.data)

    def to_csv(self):
        return self.data[: self.size] if self.size else b""

    cdef char *reserve(self, Py_ssize_t size) except NULL:
        """Add a field of ``size`` bytes and its comma; return where the field begins."""
        cdef Py_ssize_t end = self.size + size + 1
        cdef char *larger
        if end > self.capacity:
            larger = <char *>PyMem_Realloc(self.data, 4 * end)
            if larger == NULL:
                raise MemoryError
            self.data = larger
            self.capacity = 4 * end
        self.data[end - 1] = c","
        self.size = end
        return self.data + end - 1 - size

    cdef int add_integer(self, long long value) except -1:
        if value < 0:
            raise OverflowError("a negative integer cannot be written")
        cdef const char *pairs = DIGIT_PAIRS
        cdef unsigned long long rest = value, limit = 10
        cdef Py_ssize_t size = 1
        while rest >= limit:
            size += 1
            limit *= 10
        cdef char *field = self.reserve(size)
        while size > 1:
            size -= 2
            memcpy(field + size, pairs + 2 * (rest % 100), 2)
            rest //= 100
        if size:
            field[0] = c"0" + rest
        return 0

    cdef int add(self, value) except -1:
        cdef Py_ssize_t size
        cdef const char *text
        if value is None:
            self.reserve(0)
        elif type(value) is int:
            self.add_integer(value)
        else:
            word = "true" if value is True else "false" if value is False else value
            text = PyUnicode_AsUTF8AndSize(word, &size)
            memcpy(self.reserve(size), text, size)
        return 0

    cdef int add_all(self, tuple values) except -1:
        for value in values:
            self.add(value)
        return 0

    cdef int end_row(self) except -1:
        if self.size:
            self.data[self.size - 1] = c"\n"
        return 0
