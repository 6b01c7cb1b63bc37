from ledger.compiled cimport emodel
from ledger.compiled.rounding cimport divide_half_up

cdef long long idd_milli(scale, long long one_way_us)
cdef long long ie_eff_milli(scale, long long ie_milli, long long bpl_milli, long long lost, long long expected)
cdef long long r_milli_unclamped(
    scale, long long ie_milli, long long bpl_milli, long long lost, long long expected, long long one_way_us
)
