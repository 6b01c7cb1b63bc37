# cython: overflowcheck=False
"""Reads canonical MessagePack into views: records whose integers compiled code reads without Python's objects.

This file knows no field and no rule; ``ledger.view_generator`` generates that part from ``ledger.cdr``.
"""

cimport cython
from cpython.type cimport PyType_Check, PyType_IsSubtype
from libc.limits cimport LLONG_MIN
from libc.string cimport memcmp

import re

from ledger import cdr


class Unreadable(Exception):
    """The record is invalid, or only ``ledger.cdr.read_records`` can read it."""


@cython.no_gc
cdef class View:
    """Behaves like the instance of ``viewed_type`` that has the same encoding."""

    cdef viewed_type(self):
        return View

    @property
    def __class__(self):
        return self.viewed_type()

    def __eq__(self, other):
        if other.__class__ is not self.__class__:
            return False
        for name in self.__class__.__struct_fields__:
            if getattr(self, name) != getattr(other, name):
                return False
        return True


cdef bint isinstance(View view, kind) except -1:
    """Has the result of the built-in function for one class, in a tenth of its time."""
    if view is None or not PyType_Check(kind):
        raise TypeError("expected a view and a class")
    viewed_type = view.viewed_type()
    return PyType_IsSubtype(<type>viewed_type, <type>kind)


cdef struct Reader:
    const unsigned char *at
    const unsigned char *end


cdef inline const unsigned char *take(Reader *reader, Py_ssize_t size) except NULL:
    if reader.end - reader.at < size:
        raise Unreadable
    reader.at += size
    return reader.at - size


cdef inline int expect(Reader *reader, const char *header, Py_ssize_t size) except -1:
    if memcmp(take(reader, size), header, size):
        raise Unreadable
    return 0


cdef inline bint skip_null(Reader *reader) noexcept:
    if reader.at == reader.end or reader.at[0] != 0xC0:
        return False
    reader.at += 1
    return True


cdef inline long long take_unsigned(Reader *reader, int size, unsigned long long least) noexcept:
    """Return the number in the ``size`` bytes behind a type byte; LLONG_MIN if it is below ``least`` or cut off."""
    cdef unsigned long long value = 0
    cdef int index
    if reader.end - reader.at <= size:
        return LLONG_MIN
    for index in range(1, size + 1):
        value = (value << 8) | reader.at[index]
    reader.at += size + 1
    return <long long>value if value >= least and not value >> 63 else LLONG_MIN


cdef inline long long take_integer(Reader *reader) noexcept:
    """Return the next value if it is an integer from -128 up in its shortest form; else LLONG_MIN."""
    cdef long long value
    if reader.at == reader.end:
        return LLONG_MIN
    cdef unsigned char first = reader.at[0]
    if first < 0x80 or first >= 0xE0:
        reader.at += 1
        return <signed char>first
    if first == 0xCD:
        return take_unsigned(reader, 2, 0x100)
    if first == 0xCE:
        return take_unsigned(reader, 4, 0x1_0000)
    if first == 0xCF:
        return take_unsigned(reader, 8, 0x1_0000_0000ULL)
    if first == 0xCC:
        return take_unsigned(reader, 1, 0x80)
    if first == 0xD0:
        value = take_unsigned(reader, 1, 0x80)
        return value - 0x100 if 0x80 <= value < 0xE0 else LLONG_MIN
    return LLONG_MIN


cdef inline long long read_integer(Reader *reader, long long least, long long most) except? -1:
    cdef long long value = take_integer(reader)
    if value == LLONG_MIN or not least <= value <= most:
        raise Unreadable
    return value


cdef tuple members_by_value(enumeration):
    members = {member.value: member for member in enumeration}
    return tuple([members.get(value) for value in range(max(members) + 1)])


cdef inline object read_member(Reader *reader, tuple members):
    member = members[read_integer(reader, 0, len(members) - 1)]
    if member is None:
        raise Unreadable
    return member


cdef inline bytes read_bytes(Reader *reader, Py_ssize_t size):
    cdef const unsigned char *header = take(reader, 2)
    if header[0] != 0xC4 or header[1] != size:
        raise Unreadable
    return take(reader, size)[:size]


cdef enum:
    KNOWN_TEXTS_MAX = 4096


@cython.final
cdef class ValidTexts:
    """The values of a text field that were found valid: matching the pattern takes longer than all else in a record."""

    cdef object search
    cdef Py_ssize_t length_max
    cdef dict known
    cdef bytes last_encoded
    cdef str last

    def __init__(self, pattern, length_max):
        self.search = re.compile(pattern).search
        self.length_max = length_max
        self.known = {}
        self.last_encoded = b""

    cdef str decode(self, bytes encoded):
        text = self.known.get(encoded)
        if text is None:
            text = encoded.decode("latin-1")
            if not text.isascii() or len(text) > self.length_max or not self.search(text):
                raise Unreadable
            if len(self.known) < KNOWN_TEXTS_MAX:
                self.known[encoded] = text
        return text


cdef str read_text(Reader *reader, ValidTexts texts):
    """Read a text of 1 to 31 characters."""
    cdef Py_ssize_t size = <Py_ssize_t>take(reader, 1)[0] - 0xA0
    if not 0 < size < 32:
        raise Unreadable
    cdef const unsigned char *data = take(reader, size)
    if size != len(texts.last_encoded) or memcmp(data, <const char *>texts.last_encoded, size):
        encoded = data[:size]
        # Another thread may run during the match, but not between the two assignments.
        text = texts.decode(encoded)
        texts.last = text
        texts.last_encoded = encoded
    return texts.last


include "view_readers.pxi"

cdef Py_ssize_t VERSION_AT = cdr.VERSION_AT


def read_views(items, long long version):
    """Return what ``ledger.cdr.read_records`` returns, as views. Raises Unreadable, or as that function does."""
    cdef Reader reader
    cdef bytes item
    views = []
    for item in items:
        if len(item) <= VERSION_AT:
            raise Unreadable
        reader.at = item
        reader.end = reader.at + len(item)
        views.append(read_record(&reader, reader.at[VERSION_AT], version))
        if reader.at != reader.end:
            raise Unreadable
    cdr.check_quality_methods(views, version, where="")
    return views
