cimport cython

from ledger.compiled.views cimport CallRecordView, LevelsView

cdef class _Rules:
    cdef long long level_max_dbm0, duration_slack_ms

    @cython.locals(record=CallRecordView)
    cpdef check(self, records)

cdef _check_bursts(LevelsView levels, long long longest_ms)
cdef _check_buffer(LevelsView levels)
