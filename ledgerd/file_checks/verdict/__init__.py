"""What the checks share: the user's choices, priced assumptions, the reconciliation and the report's layout."""
