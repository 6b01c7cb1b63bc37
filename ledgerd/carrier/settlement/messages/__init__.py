"""What two carriers send each other, such as terms, statements and claims, and the client that sends it."""
