cimport cython

from ledger.compiled cimport emodel, rtpengine10_mos, rtpengine13_mos
from ledger.compiled.rounding cimport divide_half_up
from ledger.compiled.views cimport CallRecordView, QualityView, ReadingView

cdef long long _FULLBAND, _FREESWITCH, _RTPENGINE_10, _RTPENGINE_13

cdef class _EmodelRules:
    cdef object model, band, rate
    cdef dict impairments

    cdef check(self, CallRecordView record, QualityView quality)

cdef class MethodRules:
    cdef long long loss_slack_ppm, rtpengine_step_milli, rtpengine_slack_milli, freeswitch_slack_milli
    cdef dict emodel_rules_of

    @cython.locals(method=cython.longlong, emodel_rules=_EmodelRules)
    cdef check(self, CallRecordView record, QualityView quality)
    cdef _check_rtpengine(self, CallRecordView record, QualityView quality)
    cdef _check_freeswitch(self, CallRecordView record, QualityView quality)

cdef long long _rtpengine_mos_milli(QualityView quality, ReadingView reading)
cdef long long _rtpengine_mos_milli_max(QualityView quality)
cdef bint _is_mos_of_r(QualityView quality, long long slack_milli)
cdef _check_received(CallRecordView record, QualityView quality)
cdef _check_loss(QualityView quality, long long slack_ppm)
