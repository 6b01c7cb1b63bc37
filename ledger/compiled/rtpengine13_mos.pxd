from ledger.compiled cimport emodel, emodel_wide
from ledger.compiled.rounding cimport divide_half_up

cdef long long MOS_MILLI_MAX, FULLBAND_MOS_MILLI_MAX, OPUS_IE_MILLI, OPUS_BPL_MILLI
cdef long long _PPM_PER_PERCENT, _LOSS_PERCENT_MAX, _STEEP_US

cdef long long _toward_zero(long long numerator, long long denominator)
cdef long long _mos_x10_of(long long r_e5)
cdef long long _r_e5(long long rtt_us, long long jitter_us, long long loss_ppm)
cdef long long mos_x10(long long rtt_us, long long jitter_us, long long loss_ppm)
cdef long long r_milli_fullband(long long rtt_us, long long jitter_us, long long loss_ppm)
cdef long long mos_x10_fullband(long long rtt_us, long long jitter_us, long long loss_ppm)
cdef long long mos_milli(long long rtt_us, long long jitter_us, long long loss_ppm, bint fullband=*)
