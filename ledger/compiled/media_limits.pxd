cimport cython

from ledger.compiled.views cimport CallRecordView, isinstance

cdef long long PACKETS_PER_MS_MAX, PACKET_OCTETS_MAX, _SPARE_PACKETS, _SPARE_MS
cdef dict PACKET_US, PAYLOAD_OCTETS_MAX

cpdef (long long, long long) count_streams(CallRecordView record)

@cython.locals(packet_us=cython.longlong, packet_octets=cython.longlong)
cpdef (long long, long long) media_max(codec, long long duration_ms, long long streams=*)
