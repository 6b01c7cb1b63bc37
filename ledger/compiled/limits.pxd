cimport cython

from ledger.compiled cimport mos_limits
from ledger.compiled.media_limits cimport count_streams, media_max
from ledger.compiled.views cimport CallRecordView, EnergyView, LevelsView, QualityView, ReadingView, isinstance

cdef long long PACKET_OCTETS_MAX, STREAM_OCTETS_PER_MS_MAX, _METERED

cdef class _Rules:
    cdef long long slack_ms, delay_ms_max, server_mw_max
    cdef mos_limits.MosLimits mos_limits

    @cython.locals(record=CallRecordView)
    cpdef check(self, records)

cdef _check_media(CallRecordView record, long long duration_ms, bint is_stream)
cdef _check_delays(QualityView quality, long long most_ms)
cdef _check_reading_delays(str name, ReadingView reading, long long most_us)
cdef _check_levels(LevelsView levels, long long delay_ms_max)

@cython.locals(most_mj=cython.longlong)
cdef _check_energy(CallRecordView record, EnergyView energy, long long lasted_ms, long long server_mw_max)
