"""Who may use the service: browser sessions, single sign-on, tokens, and the record of what each user did."""
