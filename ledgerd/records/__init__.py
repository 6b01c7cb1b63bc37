"""Makes call records from parsed calls, with their voice quality and energy, and keeps their private fields."""
