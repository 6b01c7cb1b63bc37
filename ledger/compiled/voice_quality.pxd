cimport cython

from ledger.compiled cimport mos_method_rules
from ledger.compiled.views cimport CallRecordView, QualityView

cdef frozenset _ONE_OBSERVER

cdef class _Rules:
    cdef long long reading_slack_ms
    cdef dict mos_max_of, r_max_of
    cdef mos_method_rules.MethodRules method_rules

    @cython.locals(record=CallRecordView)
    cpdef check(self, records)

cdef _check_counters(QualityView quality, long long lost, long long expected)
