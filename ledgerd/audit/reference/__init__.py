"""A second, independent implementation of the audit. It shares no code with the first.

``python -m ledgerd.audit.reference chain.export genesis.json``

It is written from docs/spec/protocol.md, docs/spec/rules.md and docs/spec/audit-checks.md, and imports only ``ecdsa``,
``msgpack`` and the standard library. It is slow and simple on purpose.
"""

from ledgerd.audit.reference.chain import Verdict, verify_export, verify_receipt

__all__ = ["Verdict", "verify_export", "verify_receipt"]
