cpdef long long divide_half_up(long long numerator, long long denominator)
