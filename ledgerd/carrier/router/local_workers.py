"""The former place of ``step_size.READ_DOCUMENTS``."""

from ledgerd.carrier.router.step_size import READ_DOCUMENTS

__all__ = ["READ_DOCUMENTS"]
