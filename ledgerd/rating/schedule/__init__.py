"""The rate schedule: rates by partner, direction, product and prefix, each valid from and until an instant.

It knows nothing of chains. Its SQLite file stores what each deck stated, as the difference from the previous one. Decks
are combined only when a batch of calls needs their prefixes, so only recently used rates stay in memory, a correction
cannot disturb later decks, and an undo only marks an upload. ``TariffRates`` is the interface for readers, and
agreements implement it too. An account's journal names each step, which orders it among the closed periods.
"""
