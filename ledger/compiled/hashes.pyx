"""Calls OpenSSL's SHA-256 for many values, without a Python object for each hash's state."""

cdef extern from "openssl/evp.h":
    ctypedef struct EVP_MD
    ctypedef struct EVP_MD_CTX
    EVP_MD *EVP_MD_fetch(void *library, const char *algorithm, const char *properties)
    EVP_MD_CTX *EVP_MD_CTX_new()
    void EVP_MD_CTX_free(EVP_MD_CTX *context)
    int EVP_DigestInit_ex2(EVP_MD_CTX *context, const EVP_MD *algorithm, const void *parameters)
    int EVP_DigestUpdate(EVP_MD_CTX *context, const void *data, size_t size)
    int EVP_DigestFinal_ex(EVP_MD_CTX *context, unsigned char *digest, unsigned int *size)

cdef enum:
    DIGEST_BYTES = 32

cdef EVP_MD *SHA256 = EVP_MD_fetch(NULL, "SHA256", NULL)
if SHA256 == NULL:
    raise ImportError("OpenSSL has no SHA-256")


def sha256_each(bytes prefix not None, values, Py_ssize_t size):
    """See ``ledger.batch_crypto.sha256_each``."""
    cdef unsigned char digest[DIGEST_BYTES]
    cdef bytes data
    if not 0 <= size <= DIGEST_BYTES:
        raise ValueError(f"a hash has {DIGEST_BYTES:d} bytes")
    cdef EVP_MD_CTX *context = EVP_MD_CTX_new()
    if context == NULL:
        raise MemoryError
    digests = []
    try:
        for value in values:
            data = value if type(value) is bytes else bytes(memoryview(value))
            if not (
                EVP_DigestInit_ex2(context, SHA256, NULL)
                and EVP_DigestUpdate(context, <const char *>prefix, len(prefix))
                and EVP_DigestUpdate(context, <const char *>data, len(data))
                and EVP_DigestFinal_ex(context, digest, NULL)
            ):
                raise MemoryError
            digests.append(digest[:size])
    finally:
        EVP_MD_CTX_free(context)
    return digests
