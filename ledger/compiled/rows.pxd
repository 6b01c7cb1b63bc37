cimport cython

from ledger.compiled.csv_writer cimport CsvWriter
from ledger.compiled.rounding cimport divide_half_up
from ledger.compiled.views cimport CallRecordView, EnergyView, QualityView, isinstance

cdef dict _SERVICE, _LEG, _RELEASED_BY, _METHOD, _KIND, _BAND, _ENERGY_METHOD, _BOUNDARY
cdef tuple _NO_QUALITY, _NO_ENERGY, _NO_STREAM
cdef bytes USER_RECORD_PREFIX

@cython.locals(record=CallRecordView, index=cython.longlong)
cpdef add_rows(CsvWriter rows, records, long long first, tx_id, member_id, bytes void_bitmap, long long position)

cdef _add_quality(CsvWriter rows, QualityView quality)
cdef _add_energy(CsvWriter rows, EnergyView energy)
