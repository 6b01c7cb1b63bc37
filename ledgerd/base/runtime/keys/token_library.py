"""Loads a PKCS #11 module, and initialises it again without stopping the process's other threads.

python-pkcs11 keeps the interpreter's lock during ``C_Finalize``, in which a module may wait for a network. ctypes
releases the lock, so that call and the following ``C_Initialize`` bypass python-pkcs11, which never notices them.
"""

import ctypes
from typing import Any, Final

import pkcs11

from ledger.errors import ConfigError

_ALREADY_INITIALISED: Final = 0x191
_Function: Final = ctypes.CFUNCTYPE(ctypes.c_ulong, ctypes.c_void_p)


class _FunctionList(ctypes.Structure):
    """The beginning of ``CK_FUNCTION_LIST``."""

    _fields_ = (("version", ctypes.c_ubyte * 2), ("initialize", _Function), ("finalize", _Function))


class TokenLibrary:
    """A module's shared library. Only one thread may use it."""

    def __init__(self, path: str) -> None:
        self._path = path
        self._binding: Any = None
        self._is_finalised = False

    def slots(self) -> list[Any]:
        """Return the slots that have a token. Raises ConfigError or PKCS11Error."""
        try:
            if self._binding is None:
                self._binding = pkcs11.lib(self._path)
            elif self._is_finalised:
                self._initialise()
        except (pkcs11.PKCS11Error, RuntimeError, OSError) as error:
            reason = str(error) or type(error).__name__
            raise ConfigError(f"cannot load the PKCS#11 module: {reason}", where=self._path) from None
        return list(self._binding.get_slots(token_present=True))

    def finalise(self) -> None:
        """End all sessions. The next call of ``slots`` initialises the module again."""
        if self._binding is not None and not self._is_finalised:
            self._is_finalised = True
            self._functions().finalize(None)

    def _initialise(self) -> None:
        # A module whose C_Finalize has failed is still initialised.
        if (status := self._functions().initialize(None)) not in {0, _ALREADY_INITIALISED}:
            raise OSError(f"C_Initialize has returned {status:#x}")
        self._is_finalised = False

    def _functions(self) -> _FunctionList:
        # This is the only function that every module exports by name.
        functions = ctypes.POINTER(_FunctionList)()
        ctypes.CDLL(self._path).C_GetFunctionList(ctypes.byref(functions))
        return functions.contents
