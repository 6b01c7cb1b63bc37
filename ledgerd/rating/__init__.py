"""What a call costs: money, periods, rate decks, and the rules for matching two records of a call."""
