"""The terms, rates and corrections that decide the prices of an account's calls."""
