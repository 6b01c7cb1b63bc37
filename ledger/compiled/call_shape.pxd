cimport cython

from ledger.compiled.rounding cimport divide_half_up
from ledger.compiled.views cimport CallRecordView

cdef class _Rules:
    cdef long long slack, drift_ppm
    cdef dict packet_us_of

    @cython.locals(record=CallRecordView, packet_us=cython.longlong)
    cpdef check(self, records)
