cimport cython

from ledger.compiled cimport emodel, rtpengine10_mos, rtpengine13_mos
from ledger.compiled.views cimport QualityView, ReadingView

cdef long long _PPM, LATEST_COST_MILLI, _CONVERSATIONAL, _FULLBAND, _FREESWITCH, _RTPENGINE_10, _SIMPLIFIED
cdef frozenset _EXACT, _REPORTED, _RTPENGINE
cdef dict _TOP_MILLI

cdef long long mos_lost_to_delay_milli(long long one_way_us)

@cython.locals(top_milli=cython.longlong)
cdef long long best_possible_mos_milli(
    QualityView quality, ReadingView reading, long long loss_ppm, long long delay_us_max, long long one_way_us=*
)

cdef class MosLimits:
    cdef long long spare_milli, freeswitch_spare_milli, mean_spare_milli, delay_us_max

    cdef check(self, QualityView quality)
    cdef _check_reading(self, QualityView quality, str name, ReadingView reading, long long spare_milli)

cdef _check_mean(QualityView quality, long long spare_milli)
