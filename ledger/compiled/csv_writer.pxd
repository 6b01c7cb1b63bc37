cimport cython

@cython.final
cdef class CsvWriter:
    cdef char *data
    cdef Py_ssize_t size, capacity

    cdef char *reserve(self, Py_ssize_t size) except NULL
    cdef int add_integer(self, long long value) except -1
    cdef int add(self, value) except -1
    cdef int add_all(self, tuple values) except -1
    cdef int end_row(self) except -1
