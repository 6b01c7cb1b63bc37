cdef long long STEP_MILLI, MOS_MILLI_MIN, MOS_MILLI_MAX, _BILLION, _R_QUARTERS_0

cdef long long _mos_x10_of(long long q)
cdef long long mos_milli(long long rtt_us, long long jitter_us, long long loss_ppm)
