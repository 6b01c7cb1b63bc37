"""Shows rates to people: the preview of a deck before it counts, and the rates of a number."""
