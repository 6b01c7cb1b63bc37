"""The long-running programs: each reads its options, opens files and ports, runs, and closes everything at its end."""
