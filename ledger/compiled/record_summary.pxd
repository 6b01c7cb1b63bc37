cimport cython

from ledger.compiled.rounding cimport divide_half_up
from ledger.compiled.views cimport CallRecordView

cdef long long EDGE_MS, MINUTE_MS, INT_MAX

@cython.locals(record=CallRecordView)
cpdef summarise(member_id, records)

@cython.locals(record=CallRecordView, calls=list)
cdef record_keys(member_id, records)

@cython.locals(record=CallRecordView, groups=dict, group=tuple)
cdef _group_by_minute(keys, records)

@cython.locals(record=CallRecordView, mos=dict, found=list)
cdef totals_of(records)
