cimport cython

from ledger.compiled.rounding cimport divide_half_up
from ledger.compiled.views cimport CallRecordView

cdef long long PUE_MILLI_MIN, MJ_MG_PER_UG, _NO_DEVICE, _METERED

cdef class _Rules:
    cdef long long pue_max
    cdef dict power_mw_of, coefficients_of, zones_of

    @cython.locals(
        record=CallRecordView,
        method=cython.longlong,
        least_mw=cython.longlong,
        most_mw=cython.longlong,
        per_octet=cython.longlong,
        per_ms=cython.longlong,
        divisor=cython.longlong,
    )
    cpdef check(self, records)
