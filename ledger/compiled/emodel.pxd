from ledger.compiled.rounding cimport divide_half_up

cdef long long R0_MILLI, R_MILLI_MAX, MOS_MICRO_MIN, MOS_MICRO_MAX, IE_MILLI_MAX, ONE_WAY_US_MAX, RANDOM_MILLI, _BILLION
cdef tuple _IDD_MILLI, _IDD_STEPS_MILLI

cdef long long idd_milli(long long one_way_us)
cdef long long burst_ratio_milli(long long lost, long long expected, long long loss_events)
cdef long long ie_eff_milli(
    long long ie_milli, long long bpl_milli, long long lost, long long expected, long long burst_milli
)
cdef long long r_milli_unclamped(
    long long ie_milli, long long bpl_milli, long long lost, long long expected, long long burst_milli, long long one_way_us
)
cpdef long long mos_micro(long long r_milli)
cdef long long mos_milli(long long r_milli)
cdef bint are_ratable(long long lost, long long expected, long long loss_events, long long one_way_us)
cdef rate(
    long long ie_milli, long long bpl_milli, long long lost, long long expected, long long loss_events, long long one_way_us
)
