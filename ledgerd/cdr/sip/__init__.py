"""From SIP messages to calls, without I/O, in the layers of RFC 3261.

``framing`` cuts streams into messages, and ``messages`` parses them. ``transactions`` pairs responses with requests,
and ``legs`` collects the transactions and dialogs of one Call-ID. These only store evidence. When a leg is over,
``routes``, ``hangups`` and ``outcomes`` decide what happened, and ``joining`` combines legs into ``calls``.
``tracker`` drives all of them, and is the entry point.
"""
